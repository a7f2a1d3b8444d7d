//! The campaigns. Each injects one kind of fault in rounds, and reports which conditions held.

mod careless;
mod clocks;
mod damage;
mod disk;
mod flows;
mod light_nodes;
mod members;
mod one_node;
mod one_way;
mod partition;
mod positions;
mod power;
mod region;
mod restore;
mod rolling;
mod sessions;
mod sinks;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::cluster::{LIGHT_NODES, Roles, Setup};
use crate::history::Published;
use crate::report::Report;
use crate::shim::Shim;

/// The fault that is injected. The promises that it tests are in brackets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Campaign {
    /// No fault, for comparison with the others
    Nothing,
    /// kill -9 of the leader, and a restart (P1, P4, P7, P9)
    KillLeader,
    /// kill -9 of a node that does not lead (P1, P4, P7, P9)
    KillFollower,
    /// SIGSTOP of the leader for some seconds (P5, P7, P9)
    PauseLeader,
    /// The kernel kills the leader, because its memory is too small (P29)
    OutOfMemory,
    /// kill -9 of all nodes at once (P2, P14)
    KillAll,
    /// A power cut on all nodes at once: bytes and names that were not synced are gone (P3, R1)
    PowerCut,
    /// A power cut on one node while another is paused (P3, R1)
    PowerCutOne,
    /// A power cut with durability.fsync off. It must lose messages, or the other campaigns prove
    /// nothing (R1)
    PowerCutControl,
    /// One sync or write of the log fails (P19, R2)
    FailingDisk,
    /// A full disk on the leader, or on all nodes, then free again (P20)
    FullDisk,
    /// Each sync on the leader takes 500 ms longer (P21)
    SlowDisk,
    /// Cut links: leader alone, follower alone, halves, bridge, one way (P5, P6, P7)
    Partition,
    /// A firewall before the leader that is closed for one other node, or for both (P5, P7)
    OneWay,
    /// Wrong wall clocks on one node (P18, P16)
    Clocks,
    /// Bits flipped and files cut on one node (P22)
    Damage,
    /// Nodes join, are drained and leave, while others are killed, or are lost with their disk and
    /// evicted (P23, P24)
    Members,
    /// Operator mistakes: empty disks, wrong files, nodes of other clusters, starts and stops in
    /// the wrong order (P23, P24)
    Careless,
    /// Nodes join, are drained and leave, while links of another node or their own are cut (P24)
    MembersPartition,
    /// SIGTERM and a restart of one node after the other, with `--other-program` to that version
    /// and back (P25, P33)
    Rolling,
    /// kill -9 or SIGTERM of the node that serves thousands of clients with persistent sessions
    /// (P14, P30)
    Sessions,
    /// Thousands of QoS 2 handshakes, subscriptions, retained messages and wills, while connections
    /// are cut and leaders are killed (P8, P15, P16, P17)
    Flows,
    /// Devices cross a fence, and their last positions are read at all nodes, while the leader is
    /// killed or paused, or transfers leadership (P10, P12)
    Positions,
    /// The site that serves is lost, the other one is promoted, and the first one runs again
    /// (P34, P35)
    Region,
    /// The same without a command: a witness agrees. The region is killed or paused (P34, P35)
    Takeover,
    /// All nodes are lost with their disks, and the cluster is restored from a bucket (P37)
    Restore,
    /// Kafka and PostgreSQL are killed, paused and cut off, and leaders are killed meanwhile (P27)
    Sinks,
    /// No node stores all shards. The sources of the clients' node are killed and paused, and
    /// replicas move (P1, P7, P10, P12, P24)
    LightNodes,
    /// The same, and the sources are cut off (P6, P7, P10, P12)
    LightNodesPartition,
}

/// Options of a campaign.
#[derive(Debug, Clone)]
pub struct Options {
    /// The program under test.
    pub program: PathBuf,
    /// Another version of the program, for upgrades and downgrades.
    pub other_program: Option<PathBuf>,
    /// Number of rounds.
    pub rounds: u32,
    /// Publications a second.
    pub rate: u32,
    /// Persistent sessions of the campaign `sessions`.
    pub clients: u32,
    /// How long a destination of sinks is away.
    pub away: Duration,
    /// Pause before the next node is restarted.
    pub between: Duration,
    /// Seed of all random choices.
    pub seed: u64,
    /// Whether times are recorded, but not judged.
    pub lenient: bool,
    /// Whether the cluster consists of light nodes.
    pub light: bool,
}

impl Options {
    fn setup<'a>(&'a self, nodes: usize, shim: Option<&'a Shim>) -> Setup<'a> {
        let (nodes, roles) = match self.light {
            true => (LIGHT_NODES, Roles::Light),
            false => (nodes, Roles::Full),
        };
        Setup {
            program: &self.program,
            nodes,
            roles,
            fsync: true,
            shim,
            network: None,
            volume_bytes: None,
            limits_memory: false,
            more: String::new(),
        }
    }
}

impl Campaign {
    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// The name of its report. `make chaos` has the same names.
    #[must_use]
    pub fn report_name(self, options: &Options) -> String {
        self.name() + if options.light { "-light" } else { "" }
    }

    /// Whether it can run with [`Options::light`].
    #[must_use]
    pub fn takes_light(self) -> bool {
        matches!(
            self,
            Campaign::Flows | Campaign::Sessions | Campaign::Sinks | Campaign::Restore
        )
    }

    /// The promises that it tests, taken from its own description.
    fn proves(self) -> String {
        let help = self
            .to_possible_value()
            .and_then(|value| value.get_help().map(ToString::to_string));
        let rows = help
            .as_deref()
            .and_then(|help| help.rsplit_once('(')?.1.strip_suffix(')'));
        rows.unwrap_or("nothing").to_owned()
    }

    /// Whether it needs a network or mounted volumes of its own.
    #[must_use]
    pub fn needs_namespaces(self) -> bool {
        matches!(
            self,
            Campaign::Partition
                | Campaign::OneWay
                | Campaign::FullDisk
                | Campaign::MembersPartition
                | Campaign::LightNodesPartition
        )
    }

    /// Default number of rounds.
    #[must_use]
    pub fn rounds(self) -> u32 {
        match self {
            Campaign::PowerCutControl => 1,
            Campaign::Sessions | Campaign::LightNodesPartition => 3,
            Campaign::LightNodes => 9,
            Campaign::Rolling | Campaign::OneWay => 4,
            Campaign::Nothing | Campaign::SlowDisk | Campaign::Restore => 5,
            Campaign::Careless => careless::ROUNDS,
            // 10,000 flows of each kind.
            Campaign::Flows => 10,
            // Each fault of each destination twice.
            Campaign::Sinks => 12,
            _ => 20,
        }
    }

    /// Runs the campaign. If it could not be completed, the report says so.
    pub async fn run(self, options: &Options) -> Report {
        let head = [
            ("rounds", u64::from(options.rounds)),
            ("rate", u64::from(options.rate)),
            ("clients", u64::from(options.clients)),
            ("away_s", options.away.as_secs()),
            ("between_s", options.between.as_secs()),
            ("seed", options.seed),
        ];
        let name = self.report_name(options);
        let mut report = Report::new(&name, &self.proves(), &head, !options.lenient);
        let ended = self.carry_out(options, &mut report).await;
        if let Err(why) = ended {
            report.fail(why);
        }
        report
    }

    async fn carry_out(self, options: &Options, report: &mut Report) -> Result<(), String> {
        use one_node::{Fault, Role};
        use power::Cut;
        use region::Decider;
        match self {
            Campaign::Nothing => one_node::run(options, report, Fault::Nothing, Role::Leader).await,
            Campaign::KillLeader => one_node::run(options, report, Fault::Kill, Role::Leader).await,
            Campaign::KillFollower => {
                one_node::run(options, report, Fault::Kill, Role::Follower).await
            }
            Campaign::PauseLeader => {
                one_node::run(options, report, Fault::Pause, Role::Leader).await
            }
            Campaign::OutOfMemory => {
                one_node::run(options, report, Fault::Starve, Role::Leader).await
            }
            Campaign::KillAll => power::run(options, report, Cut::No).await,
            Campaign::PowerCut => power::run(options, report, Cut::All).await,
            Campaign::PowerCutOne => power::run(options, report, Cut::One).await,
            Campaign::PowerCutControl => power::control(options, report).await,
            Campaign::FailingDisk => disk::failing::run(options, report).await,
            Campaign::FullDisk => disk::full::run(options, report).await,
            Campaign::SlowDisk => disk::slow::run(options, report).await,
            Campaign::Partition => partition::run(options, report).await,
            Campaign::OneWay => one_way::run(options, report).await,
            Campaign::Clocks => clocks::run(options, report).await,
            Campaign::Damage => damage::run(options, report).await,
            Campaign::Members => members::run(options, report, &members::SCENARIOS).await,
            Campaign::Careless => careless::run(options, report).await,
            Campaign::MembersPartition => {
                members::run(options, report, &members::LINK_SCENARIOS).await
            }
            Campaign::Rolling => rolling::run(options, report).await,
            Campaign::Sessions => sessions::run(options, report).await,
            Campaign::Flows => flows::run(options, report).await,
            Campaign::Positions => positions::run(options, report).await,
            Campaign::Region => region::run(options, report, Decider::Operator).await,
            Campaign::Takeover => region::run(options, report, Decider::Witness).await,
            Campaign::Restore => restore::run(options, report).await,
            Campaign::Sinks => sinks::run(options, report).await,
            Campaign::LightNodes => light_nodes::run(options, report, &light_nodes::FAULTS).await,
            Campaign::LightNodesPartition => {
                light_nodes::run(options, report, &light_nodes::LINK_FAULTS).await
            }
        }
    }
}

/// Ends a round: records its result, and prints it as progress.
#[allow(clippy::print_stderr, reason = "a command line speaks to people")]
fn finish_round(report: &mut Report, what: String) {
    report.round(what);
    if let Some((round, what)) = report.last_round() {
        eprintln!("round {round}: {what}");
    }
}

/// Fails a campaign with too few acknowledgements, because it has tested nothing.
fn require_acknowledged(report: &mut Report, options: &Options, published: &[Published]) {
    let acknowledged: usize = published
        .iter()
        .map(|published| published.acknowledgements().len())
        .sum();
    report.at_least(
        "acknowledged in total",
        acknowledged as u64,
        u64::from(options.rounds) * 100,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_campaign_names_what_it_proves() {
        for campaign in Campaign::value_variants() {
            let rows = campaign.proves();
            let is_row = |row: &str| row.starts_with(['P', 'R']) && row[1..].parse::<u32>().is_ok();
            let named = rows.split(", ").all(is_row);
            assert!(
                named || *campaign == Campaign::Nothing,
                "{campaign:?}: {rows}"
            );
        }
    }
}
