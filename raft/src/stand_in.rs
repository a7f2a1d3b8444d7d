//! Interfaces through which a simulation replaces tokio, the disks and the connections. The code
//! above them, with openraft, runs unchanged, in one thread and from one seed.
//!
//! `broker ─► Group, openraft, Transport, StateReader ─► **stand-ins**`. A stand-in must guarantee
//! the same as the real part, and no more; the crate `simulation` describes these guarantees. Used
//! only by the simulation and by tests.

use std::sync::Arc;

use futures::future::BoxFuture;

use crate::database::cluster_id::ClusterId;
pub use crate::group::stand_in::GroupStandIn;
use crate::group::{AnyGroup, OpenGroupError};
pub use crate::replica::stand_in::{LogChange, LogMarks, ReplicaStandIn, StatePosition};
pub use crate::runtime::stand_in::{RuntimeStandIn, set_runtime};
pub use crate::state_machine::{AnyMachine, AnyReply};
use crate::storage::GroupInit;
pub use crate::storage::stand_in::{StateStandIn, WritesStandIn};
use crate::transport::Transport;
pub use crate::transport::stand_in::TransportStandIn;

/// An open group, and its state for readers.
pub type SimulatedGroup = (AnyGroup, Arc<dyn StateStandIn>);

/// Replaces the store of one node.
pub trait NodeStandIn: Send + Sync {
    /// Same as [`crate::Storage::cluster_id`].
    fn cluster_id(&self) -> Option<ClusterId>;

    /// Same as [`crate::Storage::set_cluster_id`].
    fn set_cluster_id(&self, id: ClusterId);

    /// Calls [`AnyMachine::restore`], and opens a group with [`AnyGroup::open_simulated`].
    fn open_group<'a>(
        &'a self,
        name: &'a str,
        machine: Box<dyn AnyMachine>,
        transport: &'a Transport,
        init: GroupInit,
    ) -> BoxFuture<'a, Result<SimulatedGroup, OpenGroupError>>;
}
