//! The reasons why a node cannot serve clients, each with the next step.
//!
//! `/readyz`, `cluster status`, the metrics and the log all take their text from this file.

use std::time::Duration;

use meridian_base::problems::Remedy;

use super::forks::ForkedGroup;
use super::unreachable::ONE_WAY_STEP;

/// The next step if there is no leader, and no node refuses this one.
pub(super) const NO_MAJORITY: &str = "start the nodes that are down, or repair the network to them: a majority is \
                                      needed (docs/operating/troubleshooting.md, \"No majority\")";

/// The reason why a node is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotReady {
    /// The node was removed from the cluster.
    Removed,
    /// This node and others have applied different entries, because one side has served on older
    /// copies of its disks.
    Forked {
        /// The groups that cannot serve here.
        groups: Vec<ForkedGroup>,
    },
    /// The data directory was deleted, moved or replaced while the node runs.
    DataLost,
    /// The node is leaving the cluster.
    Leaving,
    /// An operator drains it.
    Draining,
    /// The disk is so full that the log accepts no entries.
    DiskFull {
        /// Free on the volume of the data directory, bytes.
        free: u64,
        /// Bytes that should be free there.
        min_free: u64,
    },
    /// Another region serves the clients, and this node stands by.
    Standby {
        /// How far the node is behind; `None` if it has not caught up since its start.
        lag: Option<Duration>,
    },
    /// Nodes that this one needs are running, and they refuse each other.
    Refused {
        /// The certificates, addresses or names that are wrong.
        reasons: Vec<String>,
        /// The next step for the first of them.
        next_step: &'static str,
    },
    /// The links to nodes that this one needs work in one direction only.
    OneWay {
        /// The links, in words.
        links: Vec<String>,
    },
    /// Groups that cannot serve here, of which at least one has no leader with a majority.
    NoLeader {
        /// Their names.
        groups: Vec<String>,
    },
    /// Groups whose replicas on this node have stopped after an internal error.
    Failed {
        /// Their names.
        groups: Vec<String>,
    },
    /// Shards that have a leader, and whose logs this node still applies.
    CatchingUp {
        /// Their names.
        shards: Vec<String>,
    },
}

impl NotReady {
    /// Every [`NotReady::code`], for the metric.
    pub const CODES: [&str; 10] = [
        "removed",
        "newest_data",
        "data_lost",
        "leaving",
        "draining",
        "disk_full",
        "standby",
        "refused",
        "one_way",
        "no_leader",
    ];

    /// Names the reason for programs.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            NotReady::Removed => "removed",
            NotReady::Forked { .. } => "newest_data",
            NotReady::DataLost => "data_lost",
            NotReady::Leaving => "leaving",
            NotReady::Draining => "draining",
            NotReady::DiskFull { .. } => "disk_full",
            NotReady::Standby { .. } => "standby",
            NotReady::Refused { .. } => "refused",
            NotReady::OneWay { .. } => "one_way",
            // Alerts of operators expect one code for all of them.
            NotReady::NoLeader { .. } | NotReady::Failed { .. } | NotReady::CatchingUp { .. } => {
                "no_leader"
            }
        }
    }

    /// The reason, for people.
    #[must_use]
    pub fn reason(&self) -> String {
        match self {
            NotReady::Removed => "removed from the cluster".to_owned(),
            NotReady::Forked { groups } => {
                let groups: Vec<String> = groups.iter().map(ForkedGroup::to_string).collect();
                format!(
                    "the nodes have different data, because one side has served on older disks ({})",
                    groups.join("; ")
                )
            }
            NotReady::DataLost => "the data directory was deleted or replaced".to_owned(),
            NotReady::Leaving => "leaving".to_owned(),
            NotReady::Draining => "draining".to_owned(),
            NotReady::DiskFull { free, min_free } => disk_full(*free, *min_free),
            NotReady::Standby { lag: None } => {
                "standby: has not caught up with the site that serves clients".to_owned()
            }
            NotReady::Standby { lag: Some(lag) } => format!(
                "standby: {:.1} s behind the site that serves clients",
                lag.as_secs_f64()
            ),
            NotReady::Refused { reasons, .. } => format!("refused: {}", reasons.join("; ")),
            NotReady::OneWay { links } => links.join("; "),
            NotReady::NoLeader { groups } => format!("no leader: {}", groups.join(" ")),
            NotReady::Failed { groups } => format!("the replica has failed: {}", groups.join(" ")),
            NotReady::CatchingUp { shards } => format!("catching up: {}", shards.join(" ")),
        }
    }

    /// The next step for an operator.
    #[must_use]
    pub fn next_step(&self) -> &'static str {
        match self {
            NotReady::Removed => {
                "stop this node; to use its machine again, start it with a new number and an empty data directory"
            }
            NotReady::Forked { .. } => {
                "keep its data directory, and choose one side; the entries that only the other side has are then lost \
                 (docs/operating/troubleshooting.md, \"Nodes on older disks\")"
            }
            NotReady::DataLost => {
                "do not stop this node, and make a backup now: `meridian backup create`. If the other nodes have all \
                 data, it ends by itself. Otherwise, stop all nodes after the backup, and restore it"
            }
            NotReady::Leaving => {
                "wait until `meridian cluster status` on another node does not list this one, then stop it"
            }
            NotReady::Draining => "to use it again, run `meridian cluster undrain`",
            NotReady::DiskFull { .. } => "free space on the volume of its data directory",
            NotReady::Standby { .. } => {
                "to let the region of this node serve clients, run `meridian cluster promote`"
            }
            NotReady::Refused { next_step, .. } => next_step,
            NotReady::OneWay { .. } => ONE_WAY_STEP,
            NotReady::NoLeader { .. } => NO_MAJORITY,
            NotReady::Failed { .. } => {
                "restart this node, and report the panic in its log as a defect"
            }
            NotReady::CatchingUp { .. } => {
                "wait: the other nodes serve these shards, and this node applies the entries that it has missed"
            }
        }
    }

    /// The reason with its next step, for the API.
    #[must_use]
    pub fn remedy(&self) -> Remedy {
        Remedy {
            code: self.code().to_owned(),
            reason: self.reason(),
            next_step: self.next_step().to_owned(),
        }
    }
}

/// Describes the free space on a volume that has too little.
#[must_use]
pub fn disk_full(free: u64, min_free: u64) -> String {
    format!(
        "disk full: {} MB are free, {} MB are required",
        free >> 20,
        min_free >> 20
    )
}

#[cfg(test)]
mod tests {
    use meridian_proto::NodeId;

    use super::*;

    #[test]
    fn every_reason_has_a_code_of_its_own_and_a_next_step() {
        let all = [
            NotReady::Removed,
            NotReady::Forked {
                groups: vec![ForkedGroup {
                    name: "hel".to_owned(),
                    other: NodeId(2),
                    entries: Some(meridian_raft::Fork { own: 93, other: 4 }),
                }],
            },
            NotReady::DataLost,
            NotReady::Leaving,
            NotReady::Draining,
            NotReady::DiskFull {
                free: 90 << 20,
                min_free: 512 << 20,
            },
            NotReady::Standby {
                lag: Some(Duration::from_millis(420)),
            },
            NotReady::Refused {
                reasons: vec!["a".to_owned(), "b".to_owned()],
                next_step: "replace the file",
            },
            NotReady::OneWay {
                links: vec!["node 1 cannot connect to node 2".to_owned()],
            },
            NotReady::NoLeader {
                groups: vec!["meta".to_owned(), "hel".to_owned()],
            },
        ];
        assert_eq!(all.each_ref().map(NotReady::code), NotReady::CODES);
        assert_eq!(
            all.each_ref().map(NotReady::reason),
            [
                "removed from the cluster",
                "the nodes have different data, because one side has served on older disks (hel: 93 entries only on this node, 4 only on node 2)",
                "the data directory was deleted or replaced",
                "leaving",
                "draining",
                "disk full: 90 MB are free, 512 MB are required",
                "standby: 0.4 s behind the site that serves clients",
                "refused: a; b",
                "node 1 cannot connect to node 2",
                "no leader: meta hel",
            ]
        );
        assert!(all.iter().all(|reason| !reason.next_step().is_empty()));
    }

    #[test]
    fn a_node_that_catches_up_keeps_its_code_and_asks_for_no_other_node() {
        let shards = vec!["hel".to_owned()];
        let remedy = NotReady::CatchingUp { shards }.remedy();
        assert_eq!(
            (&*remedy.code, &*remedy.reason),
            ("no_leader", "catching up: hel")
        );
        assert!(remedy.next_step.starts_with("wait"));
    }
}
