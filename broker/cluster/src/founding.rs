//! Whether a node without data may found a cluster. It may when each other seed has answered that
//! it is in none.
//!
//! `answers of the seeds ─► **founding** ─► bootstrap`. Pure code, which the simulation runs too.

use meridian_proto::cluster::v1::reply;
use meridian_raft::DIALLED_ITSELF;
use serde_json::Value;

use super::questions::{REPLACED_BY, is_new};
use super::unreachable::is_unreachable;

/// Key in the status of a node without data: whether its configuration has it found the cluster.
pub(super) const FOUNDS: &str = "founds";
/// Key in the same status: whether the identity file of the node names a cluster.
pub(super) const LOST_DATA: &str = "lost_data";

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
    pub fn read(address: &str, reply: Result<reply::Body, String>) -> SeedAnswer {
        match reply {
            Ok(reply::Body::Status(status)) => {
                let status: Value = serde_json::from_slice(&status).unwrap_or_default();
                let mut groups = status["groups"].as_array().into_iter().flatten();
                let has_voters = |group: &Value| {
                    let voters = group["voters"].as_object();
                    voters.is_some_and(|voters| !voters.is_empty())
                };
                if groups.any(has_voters) {
                    SeedAnswer::Member
                } else if status[LOST_DATA] == true && status[FOUNDS] != true {
                    SeedAnswer::LostData
                } else if status.get(REPLACED_BY).is_some() {
                    SeedAnswer::Unclear(format!("{address} was replaced by another cluster"))
                } else if is_new(&status) {
                    SeedAnswer::New {
                        founds: status[FOUNDS] == true,
                    }
                } else {
                    SeedAnswer::Unclear(format!(
                        "{address} is waiting for the other nodes of its cluster"
                    ))
                }
            }
            Ok(reply::Body::Refusal(refusal)) => {
                SeedAnswer::Unclear(format!("{address}: {}", refusal.reason))
            }
            Ok(_) => SeedAnswer::Unclear(format!("{address} sent an unexpected answer")),
            Err(reason) if reason.contains(DIALLED_ITSELF) => SeedAnswer::Itself,
            Err(reason) if is_unreachable(&reason) => SeedAnswer::Silent(reason),
            Err(reason) => SeedAnswer::Unclear(reason),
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
    use serde_json::json;

    use super::*;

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
        let status = |status: Value| Ok(reply::Body::Status(status.to_string().into()));
        let starting = v1::Refusal {
            reason: "it starts".to_owned(),
            ..Default::default()
        };
        let table = [
            (
                status(json!({"id": 2, "groups": [{"voters": {"2": "n:2"}}]})),
                SeedAnswer::Member,
            ),
            (
                status(json!({"id": 2, "groups": [{"voters": {}}]})),
                SeedAnswer::Unclear("n:2 is waiting for the other nodes of its cluster".to_owned()),
            ),
            (
                status(json!({ FOUNDS: true })),
                SeedAnswer::New { founds: true },
            ),
            (
                Ok(reply::Body::Refusal(starting)),
                SeedAnswer::Unclear("n:2: it starts".to_owned()),
            ),
            (Err(DIALLED_ITSELF.to_owned()), SeedAnswer::Itself),
            (
                Err("n:2: Connection refused".to_owned()),
                SeedAnswer::Silent("n:2: Connection refused".to_owned()),
            ),
            (
                Err("n:2: the other node refused this node".to_owned()),
                SeedAnswer::Unclear("n:2: the other node refused this node".to_owned()),
            ),
        ];
        for (reply, expected) in table {
            assert_eq!(SeedAnswer::read("n:2", reply), expected);
        }
    }
}
