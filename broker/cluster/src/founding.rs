//! Whether a node without data may found a cluster. It may when each other seed has answered that
//! it is in none.
//!
//! `answers of the seeds ─► **founding** ─► bootstrap`. Pure code, which the simulation runs too.

use meridian_core::call::CallError;
use meridian_raft::DIALLED_ITSELF;

use super::node_status::NodeStatus;
use super::unreachable::finds_no_node;

/// The answer of a seed to the question whether it is in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedAnswer {
    /// It is a member of one.
    Member,
    /// It has no data.
    New {
        /// Whether it is to found the cluster, too.
        founds: bool,
    },
    /// It has no data, but had some.
    LostData,
    /// The address is that of the node that asks.
    Itself,
    /// It gives no clear answer, for this reason.
    Unclear(String),
    /// No node answers at the address, for this reason.
    Silent(String),
}

impl SeedAnswer {
    /// Reads the reply of the seed at `address` to a request for its status, or the reason why
    /// there is none.
    #[must_use]
    pub fn read(address: &str, reply: Result<NodeStatus, CallError>) -> SeedAnswer {
        match reply {
            Ok(NodeStatus::Member(report)) => {
                let mut groups = report.groups.iter();
                match groups.any(|group| !group.raft.voters.is_empty()) {
                    true => SeedAnswer::Member,
                    false => SeedAnswer::Unclear(format!(
                        "{address} is waiting for the other nodes of its cluster"
                    )),
                }
            }
            Ok(NodeStatus::New {
                founds: false,
                lost_data: true,
                ..
            }) => SeedAnswer::LostData,
            Ok(NodeStatus::New { founds, .. }) => SeedAnswer::New { founds },
            Ok(NodeStatus::Witness { .. }) => SeedAnswer::New { founds: false },
            Ok(NodeStatus::Replaced { .. }) => {
                SeedAnswer::Unclear(format!("{address} was replaced by another cluster"))
            }
            Err(error) => match error.reason_at(address) {
                reason if reason.contains(DIALLED_ITSELF) => SeedAnswer::Itself,
                reason if finds_no_node(&error, address) => SeedAnswer::Silent(reason),
                reason => SeedAnswer::Unclear(reason),
            },
        }
    }
}

/// The next step of a node without data that is to found the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Founding {
    /// It founds the cluster: there is none yet.
    Founds,
    /// It joins the cluster that there is.
    Joins,
    /// It asks again, because there may be a cluster, for these reasons.
    Waits(Vec<String>),
    /// It asks again, because no node has data now, but these reasons show that there were some.
    LostData(Vec<String>),
}

impl Founding {
    /// Decides by the answers of all other seeds, each with its address.
    #[must_use]
    pub fn decide(answers: Vec<(String, SeedAnswer)>) -> Founding {
        let (mut doubts, mut losses) = (Vec::new(), Vec::new());
        for (address, answer) in answers {
            match answer {
                SeedAnswer::Member => return Founding::Joins,
                SeedAnswer::New { founds: false } | SeedAnswer::Itself => {}
                SeedAnswer::New { founds: true } => doubts.push(format!(
                    "{address} would also create the cluster: cluster.bootstrap must be the same on all nodes"
                )),
                SeedAnswer::LostData => losses.push(format!("{address} has lost its data")),
                SeedAnswer::Unclear(reason) | SeedAnswer::Silent(reason) => doubts.push(reason),
            }
        }
        if !doubts.is_empty() {
            Founding::Waits([doubts, losses].concat())
        } else if !losses.is_empty() {
            Founding::LostData(losses)
        } else {
            Founding::Founds
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::cluster::v1;
    use meridian_raft::RequestError;

    use super::*;
    use crate::node_status::tests::{founder, member};

    #[test]
    fn a_cluster_is_founded_only_when_each_seed_is_known_to_be_in_none() {
        let new = |founds| SeedAnswer::New { founds };
        let silent = || SeedAnswer::Silent("it does not answer".to_owned());
        let unclear = || SeedAnswer::Unclear("it starts".to_owned());
        let table = [
            (vec![], "founds"),
            (vec![new(false), new(false)], "founds"),
            (vec![new(false), SeedAnswer::Itself], "founds"),
            (vec![new(false), silent()], "waits"),
            (vec![new(false), unclear()], "waits"),
            (vec![new(false), new(true)], "waits"),
            (vec![silent(), silent()], "waits"),
            (vec![SeedAnswer::LostData, silent()], "waits"),
            (vec![SeedAnswer::LostData, new(false)], "lost data"),
            (vec![SeedAnswer::LostData, SeedAnswer::Member], "joins"),
            (vec![silent(), SeedAnswer::Member], "joins"),
            (vec![new(true), SeedAnswer::Member], "joins"),
        ];
        for (answers, expected) in table {
            let named = answers.into_iter().map(|answer| ("n:1".to_owned(), answer));
            let decided = match Founding::decide(named.collect()) {
                Founding::Founds => "founds",
                Founding::Joins => "joins",
                Founding::Waits(_) => "waits",
                Founding::LostData(_) => "lost data",
            };
            assert_eq!(decided, expected);
        }
    }

    #[test]
    fn a_seed_is_a_member_if_a_group_has_voters_and_new_if_it_has_no_number() {
        let unsent = |reason: &str| {
            let reason = reason.to_owned();
            Err(CallError::Transport(RequestError::Unsent { reason }))
        };
        let starting = v1::Refusal {
            reason: "it starts".to_owned(),
            ..Default::default()
        };
        let table = [
            (Ok(member(|_| {})), SeedAnswer::Member),
            (
                Ok(member(|report| report.groups[0].raft.voters.clear())),
                SeedAnswer::Unclear("n:2 is waiting for the other nodes of its cluster".to_owned()),
            ),
            (Ok(founder()), SeedAnswer::New { founds: true }),
            (
                Err(CallError::Refused(starting)),
                SeedAnswer::Unclear("n:2: it starts".to_owned()),
            ),
            (unsent(DIALLED_ITSELF), SeedAnswer::Itself),
            (
                unsent("n:2: Connection refused"),
                SeedAnswer::Silent("n:2: Connection refused".to_owned()),
            ),
            (
                unsent("n:2: the other node refused this node"),
                SeedAnswer::Unclear("n:2: the other node refused this node".to_owned()),
            ),
        ];
        for (reply, expected) in table {
            assert_eq!(SeedAnswer::read("n:2", reply), expected);
        }
    }
}
