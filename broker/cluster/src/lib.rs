//! This node among the others: messages between nodes, members and leaders.
//!
//! Raft's own messages travel beneath, in `raft`. Here are the requests between brokers: an entry
//! for a log that another node leads, fixes for the leader to judge, and messages that are in no
//! log.

// Most public fields are handles whose type says all, so a comment could only repeat their name.
#![allow(missing_docs)]

mod accepted;
mod activity;
mod admission;
mod balance;
mod balanced;
mod bootstrap;
mod calls;
mod clients;
pub mod copies;
mod day_sources;
mod dead_letters;
pub mod duty;
mod exports;
mod forks;
mod founding;
mod groups;
mod identity;
mod identity_file;
mod kept_out;
mod lease;
mod leaving;
mod links;
mod load;
mod lost_connections;
mod lost_directory;
mod member;
mod members;
mod meta_log;
mod missing_section;
mod new_regions;
mod no_room;
mod node_report;
mod node_status;
mod not_ready;
mod options;
mod other_nodes;
mod passwords;
mod placement_rule;
mod presence;
mod readiness;
mod reads;
mod region_moves;
mod region_questions;
mod region_removal;
mod region_routing;
mod region_steps;
mod region_voters;
mod regions;
mod removal;
mod replaced;
mod replacement;
mod replica_moves;
mod replica_release;
mod reports;
mod requests;
mod role_change;
mod room;
mod sealing;
mod seeds;
mod session_search;
mod settings;
mod shard_recovery;
mod shard_reports;
mod silence;
mod sink_topics;
mod standby;
mod status;
pub mod stored_audit;
mod succession;
mod successors;
mod survey;
pub mod table;
mod takeover;
mod unreachable;
mod verify;
mod vitals;
mod witness;

pub use accepted::accept_node;
pub use activity::{ACTIVITY_INTERVAL, ACTIVITY_SAMPLES_MAX, ActivityMeter};
pub use balance::{ClusterLoad, cluster_load, run as run_balance};
pub use bootstrap::{FirstStart, JoiningNode, bootstrap_or_join, founding_marker, role_on_disk};
pub use calls::Calls;
pub use clients::{BacklogReport, NodeClients};
pub use day_sources::note_eviction;
pub use exports::run as run_exports;
pub use forks::ForkedGroup;
pub use founding::{Founding, SeedAnswer};
pub use identity::adopt_identity;
pub use identity_file::{IdentityFile, IdentityRecord};
pub use kept_out::absent_nodes;
pub use lease::{run as run_lease, watch_lease};
pub use links::run as run_links;
pub use load::LeaderLoad;
pub use lost_directory::run as run_lost_directory;
pub use member::{Member, MemberOptions};
pub use members::run as run_members;
pub use meta_log::MetaLog;
pub use missing_section::{missing_section, missing_section_in};
pub use new_regions::{find_new_regions, run as run_new_regions, set_configured_regions};
pub use no_room::without_room;
pub use node_report::{
    DiskLevel, DiskReport, GroupReport, NodeReport, OneWayReport, RaftReport, ReplicaReport,
};
pub use node_status::{NodeStatus, WaitReport};
pub use not_ready::{NotReady, disk_full};
pub use options::{BalanceOptions, ClusterOptions, WitnessOptions};
pub use passwords::{HashOfUser, PasswordExchange, PasswordFetcher};
pub use placement_rule::{Voting, voters};
pub use presence::{end_drain, run_presence};
pub use readiness::{QUORUM_TIMEOUT, run as run_readiness, run_kept_out};
pub use reads::{ReplicaPosition, leader_silence_ms, read_position};
pub use region_moves::run as run_region_moves;
pub use region_questions::has_sealed;
pub use region_removal::{NotRemoved, remove_region};
pub use region_routing::run as run_regions;
pub use removal::run as run_removal;
pub use replaced::{Replaced, move_data_aside};
pub use replacement::Replacement;
pub use reports::run as run_vitals;
pub use requests::{
    ActivityCall, ClientsCall, ReportCall, SlowClientsCall, StatusCall, SubscriptionsCall,
};
pub use role_change::{RoleRefusal, change_copies, check_role};
pub use seeds::run as run_seeds;
pub use session_search::{is_session_of, session_has_text, subscriptions_in_page};
pub use settings::adopt_settings;
pub use shard_recovery::{ReplicaSurvey, ShardRecovery, ShardRecoveryError, recovery_folder};
pub use sink_topics::adopt_sink_topics;
pub use standby::{NotPromoted, Restart, promotion_marker, run as run_standby};
pub use status::{ask_status, own_report, replica_report};
pub use succession::Succession;
pub use successors::hand_over_leads;
pub use survey::{Beginning, Survey};
pub use takeover::run as run_takeover;
pub use verify::{FINGERPRINT_TIMEOUT, ReplicaComparison, compare_replicas, run as run_verify};
pub use vitals::Vitals;
pub use witness::start_witness;
