//! Interfaces through which a simulation replaces the store, the groups and the transport. The code
//! above them runs unchanged, in one thread and from one seed.
//!
//! `broker ─► Group, Transport, StateReader ─► **stand-ins**`. A stand-in must guarantee the same
//! as the real part, and no more; the crate `simulation` describes these guarantees. Used only by
//! the simulation.

use std::sync::Arc;
use std::time::Duration;

use crate::database::cluster_id::ClusterId;
pub use crate::group::stand_in::GroupStandIn;
pub use crate::state_machine::{AnyMachine, AnyReply};
pub use crate::storage::stand_in::{StateStandIn, WritesStandIn};
pub use crate::transport::stand_in::TransportStandIn;

/// Opens the groups of one node.
pub trait NodeStandIn: Send + Sync {
    /// Duration of opening a group, which includes reading its log. Other tasks run meanwhile.
    fn opening_takes(&self) -> Duration;

    /// Same as [`crate::Storage::cluster_id`].
    fn cluster_id(&self) -> Option<ClusterId>;

    /// Same as [`crate::Storage::set_cluster_id`].
    fn set_cluster_id(&self, id: ClusterId);

    /// Opens a group with its log. Calls [`AnyMachine::restore`] before it returns.
    fn open_group(
        &self,
        name: &str,
        machine: Box<dyn AnyMachine>,
    ) -> (Arc<dyn GroupStandIn>, Arc<dyn StateStandIn>);
}
