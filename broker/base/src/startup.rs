//! The reason why a starting node waits, as `/readyz` and the log report it, or does not start.

use std::time::{Duration, Instant};

use meridian_raft::{BindError, OpenError, OpenGroupError};
use meridian_settings::Mistake;
use parking_lot::Mutex;

use crate::runtime;

/// How long a node tries to reach other nodes before it counts them as not started.
pub const REACH_TIMEOUT: Duration = Duration::from_secs(5);

/// See the module. Nothing is waited for at first.
#[derive(Debug)]
pub struct Startup {
    begun: Instant,
    waits_for: Mutex<Option<StartupWait>>,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// A group.
    #[error(transparent)]
    Group(#[from] OpenGroupError),
    /// The transport to other nodes.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A file beside the store. The error names it.
    #[error(transparent)]
    File(#[from] std::io::Error),
    /// A node without a cluster has lost its data.
    #[error(
        "{reason}: mount the volume of the data directory, or restore a backup; only to begin without these data: \
         `meridian cluster found`"
    )]
    LostData {
        /// The evidence.
        reason: String,
    },
    /// The cluster of the node was replaced, so the process has to start again in another role.
    #[error("the cluster of this node was replaced: start the node again")]
    Replaced,
    /// No node of the cluster took this one in.
    #[error("the cluster refused this node: {reason}")]
    NotAdmitted {
        /// The answer of that node.
        reason: String,
    },
    /// The configuration does not fit the data.
    #[error("{0}")]
    Configuration(Mistake),
    /// A group found no leader.
    #[error("this node was not elected leader of {group} within {waited_s} s")]
    NoLeader {
        /// The group.
        group: String,
        /// How long the node waited.
        waited_s: u64,
    },
}

#[derive(Debug)]
struct StartupWait {
    reason: String,
    next_step: &'static str,
    lacks_nodes: bool,
}

impl Default for Startup {
    fn default() -> Self {
        Startup {
            begun: runtime::now(),
            waits_for: Mutex::default(),
        }
    }
}

impl Startup {
    /// The start waits for `reason`. Logged whenever the reason changes. `lacks_nodes`: it cannot
    /// go on before other nodes are started.
    pub fn wait(&self, reason: String, next_step: &'static str, lacks_nodes: bool) {
        let mut known = self.waits_for.lock();
        if known.as_ref().is_none_or(|known| known.reason != reason) {
            tracing::warn!(reason, next_step, "Waiting to start");
        }
        *known = Some(StartupWait {
            reason,
            next_step,
            lacks_nodes,
        });
    }

    /// The start continues.
    pub fn go_on(&self) {
        *self.waits_for.lock() = None;
    }

    /// Whether the start has been unable for a while to go on before other nodes are started.
    #[must_use]
    pub fn lacks_nodes(&self) -> bool {
        let waits_for = self.waits_for.lock();
        runtime::since(self.begun) >= REACH_TIMEOUT
            && waits_for.as_ref().is_some_and(|waits| waits.lacks_nodes)
    }

    /// The answer to all other requests until then.
    #[must_use]
    pub fn to_detail(&self) -> String {
        match &*self.waits_for.lock() {
            None => "this node is starting: try again soon".to_owned(),
            Some(StartupWait {
                reason, next_step, ..
            }) => {
                format!("this node is waiting: {reason}; {next_step}")
            }
        }
    }

    /// The body of `/readyz` until the node has started.
    #[must_use]
    pub fn to_text(&self) -> String {
        match &*self.waits_for.lock() {
            None => "starting\n".to_owned(),
            Some(StartupWait {
                reason, next_step, ..
            }) => format!("starting: {reason}\n{next_step}\n"),
        }
    }
}
