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

/// Replaces the store of one node.
pub trait NodeStandIn: Send + Sync {
    /// Same as [`crate::Storage::cluster_id`].
    fn cluster_id(&self) -> Option<ClusterId>;

    /// Same as [`crate::Storage::set_cluster_id`].
    fn set_cluster_id(&self, id: ClusterId);

    /// Whether the nodes change the members and the leaders of their groups, as real ones do.
    fn changes_members(&self) -> bool;

    /// Same as [`crate::Storage::has_group`].
    fn has_group(&self, name: &str) -> bool;

    /// Same as [`crate::Storage::has_dropped`].
    fn has_dropped(&self, name: &str) -> bool;

    /// The state of a group for readers, whichever replica the node has in this run.
    fn state(&self, name: &str) -> Arc<dyn StateStandIn>;

    /// Calls [`AnyMachine::restore`], and gives the vacant `group` a replica with
    /// [`AnyGroup::open_simulated`].
    fn open_replica<'a>(
        &'a self,
        group: &'a AnyGroup,
        machine: Box<dyn AnyMachine>,
        transport: &'a Transport,
        init: GroupInit,
    ) -> BoxFuture<'a, Result<(), OpenGroupError>>;
}
