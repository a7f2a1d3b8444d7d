//! This node among the others: messages between nodes, members and leaders.
//!
//! Raft's own messages travel beneath, in `raft`. Here are the requests between brokers: an entry
//! for a log that another node leads, fixes for the leader to judge, and messages that are in no
//! log.

// Most public fields are handles whose type says all, so a comment could only repeat their name.
#![allow(missing_docs)]

mod accepted;
mod admission;
mod bootstrap;
mod calls;
mod changes;
mod clients;
mod dead_letters;
mod exports;
mod forks;
mod founding;
mod identity;
mod identity_file;
mod kept_out;
mod lease;
mod leaving;
mod links;
mod lost_directory;
mod member;
mod members;
mod membership;
mod missing_section;
mod new_regions;
mod readiness;
mod reads;
mod region_moves;
mod region_removal;
mod regions;
mod removal;
mod replaced;
mod replacement;
mod seeds;
mod settings;
mod silence;
mod sink_topics;
mod standby;
mod succession;
mod survey;
mod takeover;
mod unreachable;
mod verify;
mod vitals;
mod witness;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use meridian_raft::TransportTls;

use meridian_base::secret::Secret;

pub use bootstrap::founding_marker;
pub use bootstrap::{FirstStart, Newcomer, bootstrap_or_join, role_on_disk};
pub use calls::Calls;
pub use exports::run as run_exports;
pub use forks::ForkedGroup;
pub use founding::{Founding, SeedAnswer};
pub use identity::adopt_identity;
pub use identity_file::{IdentityFile, Remembered};
pub use lease::WitnessOptions;
pub use lease::{run as run_lease, watch_lease};
pub use links::{Links, run as run_links};
pub use lost_directory::run as run_lost_directory;
pub use member::MAJORITY_MAX;
pub use member::Member;
pub use members::run as run_members;
pub use members::{Voting, voters};
pub use membership::run_presence;
pub use missing_section::missing_section;
pub use new_regions::{ConfiguredRegions, run as run_new_regions};
pub use readiness::run as run_readiness;
pub use readiness::{NotReady, disk_full};
pub use reads::PositionRead;
pub use region_moves::run as run_region_moves;
pub use region_removal::NotRemoved;
pub use regions::run as run_regions;
pub use removal::{Membership, run as run_removal};
pub use replaced::{Replaced, move_data_aside};
pub use replacement::Replacement;
pub use seeds::run as run_seeds;
pub use standby::{NotPromoted, Restart, promotion_marker};
pub use standby::{Standby, run as run_standby};
pub use succession::Succession;
pub use survey::{Beginning, Survey};
pub use takeover::run as run_takeover;
pub use verify::Comparison;
pub use verify::run as run_verify;
pub use vitals::{Vitals, run as run_vitals};
pub use witness::start_witness;

/// `[cluster]`: how this node finds the others.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The cluster's name: nodes of another one are refused.
    pub name: String,
    /// The address on which this node listens for the others.
    pub bind: SocketAddr,
    /// The address at which other nodes reach this one, `host:port`.
    pub advertise: String,
    /// Nodes to ask when joining, `host:port`.
    pub seeds: Vec<String>,
    /// The token that nodes must send to be admitted, if one is set.
    pub join_token: Option<Secret<String>>,
    /// Whether this node founds the cluster, if its data directory is empty and no other node is in
    /// a cluster.
    pub bootstrap: bool,
    /// How often the copies of the groups are compared, if at all.
    pub verify_every: Option<Duration>,
    /// Certificate, key and authority, PEM.
    pub tls: Option<(PathBuf, PathBuf, PathBuf)>,
    /// The witness with whose consent the region that stands by takes over, if there is one.
    pub witness: Option<WitnessOptions>,
}

impl ClusterOptions {
    /// The certificates for the connections between nodes.
    #[must_use]
    pub fn transport_tls(&self) -> Option<TransportTls> {
        let tls = self.tls.clone();
        tls.map(|(cert, key, ca)| TransportTls { cert, key, ca })
    }

    /// Returns the token that this node sends to be admitted; empty for none.
    fn join_token_text(&self) -> String {
        let token = self.join_token.as_ref();
        token
            .map(|token| token.expose().clone())
            .unwrap_or_default()
    }

    /// The seeds without this node.
    pub fn others(&self) -> impl Iterator<Item = &str> {
        let seeds = self.seeds.iter().map(String::as_str);
        seeds.filter(|seed| *seed != self.advertise)
    }
}
