//! Asks the known nodes before a new cluster begins, because only one cluster of a name may serve.
//!
//! `found, recover, restore, promote ─► **survey** ─► objections, replacement`.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_core::call::{CallError, call_address};
use meridian_proto::NodeId;
use meridian_raft::{ClusterId, StoppedGroup, Transport};

use super::node_report::{GroupReport, NodeReport};
use super::node_status::NodeStatus;
use super::replacement::Replacement;
use super::requests::StatusCall;
use super::unreachable::finds_no_node;

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The answer at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SurveyAnswer {
    /// No node answers, or one without data that count.
    Nothing,
    /// A node with data of a cluster.
    Member {
        node: NodeId,
        cluster: Option<ClusterId>,
        /// Whether one of its groups has a leader.
        serves: bool,
    },
    /// A node whose `cluster` was replaced.
    Replaced {
        cluster: Option<ClusterId>,
        successor: Option<ClusterId>,
    },
    /// A witness, with the clusters that have served a moment ago.
    Witness(Vec<ClusterId>),
    /// A node that gives no clear answer, for this reason.
    Unclear(String),
    /// A node of a cluster with this name whose status cannot be read, as that of release 0.2.
    Unreadable,
}

impl SurveyAnswer {
    /// Asks the node at `address`. The `stranger` is answered by each cluster of the name.
    pub(super) async fn at(stranger: &Transport, address: &str) -> SurveyAnswer {
        match call_address(stranger, address, StatusCall, ANSWER_TIMEOUT).await {
            Ok(status) => SurveyAnswer::of(&status),
            Err(error) if finds_no_node(&error, address) => SurveyAnswer::Nothing,
            Err(CallError::Unexpected) => SurveyAnswer::Unreadable,
            Err(error) => SurveyAnswer::Unclear(error.reason_at(address)),
        }
    }

    fn of(status: &NodeStatus) -> SurveyAnswer {
        let id = |id: &String| id.parse::<ClusterId>().ok();
        match status {
            NodeStatus::Member(report) => SurveyAnswer::of_member(report),
            NodeStatus::New { .. } => SurveyAnswer::Nothing,
            NodeStatus::Replaced {
                cluster_id,
                replaced_by,
                ..
            } => SurveyAnswer::Replaced {
                cluster: id(cluster_id),
                successor: replaced_by.as_ref().and_then(id),
            },
            NodeStatus::Witness { serving } => {
                SurveyAnswer::Witness(serving.iter().filter_map(id).collect())
            }
        }
    }

    fn of_member(report: &NodeReport) -> SurveyAnswer {
        if (report.not_ready.as_ref()).is_some_and(|remedy| remedy.code == "removed") {
            return SurveyAnswer::Nothing;
        }
        let is_led = |group: &GroupReport| {
            group.raft.leader.is_some() && !report.waiting_for.contains(&group.group)
        };
        SurveyAnswer::Member {
            node: report.id,
            cluster: report.cluster_id.parse().ok(),
            serves: report.groups.iter().any(is_led),
        }
    }
}

/// The data with which a new cluster is to begin.
#[derive(Debug, Clone, Copy)]
pub enum Beginning<'a> {
    /// None, or a backup. Each node that has data has newer ones.
    WithoutLog,
    /// Those of a stopped node.
    Recovery {
        /// The node.
        own: NodeId,
        /// Its cluster.
        cluster: Option<ClusterId>,
        /// Its groups.
        groups: &'a [StoppedGroup],
    },
    /// Those of a node that stands by.
    Promotion {
        /// Its cluster.
        cluster: Option<ClusterId>,
        /// The nodes of its site.
        standbys: &'a BTreeSet<NodeId>,
    },
}

impl Beginning<'_> {
    fn continues(&self, other: Option<ClusterId>) -> bool {
        match self {
            Beginning::WithoutLog => false,
            Beginning::Recovery { cluster, .. } | Beginning::Promotion { cluster, .. } => {
                *cluster == other
            }
        }
    }
}

/// The answers of the known nodes, by address.
#[derive(Debug, Default)]
pub struct Survey(Vec<(String, SurveyAnswer)>);

impl Survey {
    /// Asks all `addresses` at the same time. The `stranger` is answered by each cluster of the
    /// name.
    pub async fn of(stranger: &Transport, addresses: &BTreeSet<String>) -> Survey {
        let asked = addresses.iter();
        let asked = asked
            .map(|address| async { (address.clone(), SurveyAnswer::at(stranger, address).await) });
        Survey(join_all(asked).await)
    }

    /// Disregards refusals at `addresses`, which may belong to a cluster with another name.
    pub fn disregard_refusals(&mut self, addresses: &BTreeSet<String>) {
        self.0.retain(|(address, answer)| {
            !(matches!(answer, SurveyAnswer::Unclear(_)) && addresses.contains(address))
        });
    }

    /// The reasons against a new cluster, each with the next step.
    #[must_use]
    pub fn objections(&self, beginning: Beginning<'_>) -> Vec<String> {
        let answers = self.0.iter();
        let mut objections: Vec<String> = answers
            .filter_map(|(address, answer)| objection(address, answer, beginning))
            .collect();
        if objections.is_empty() && self.completes_majority(beginning) {
            objections.push(
                "the nodes that answer have a majority together with this one: start this node instead".to_owned(),
            );
        }
        objections
    }

    fn completes_majority(&self, beginning: Beginning<'_>) -> bool {
        let Beginning::Recovery { own, groups, .. } = beginning else {
            return false;
        };
        let others = self.0.iter().filter_map(|(_, answer)| match answer {
            SurveyAnswer::Member { node, cluster, .. } if beginning.continues(*cluster) => {
                Some(*node)
            }
            _ => None,
        });
        let there: BTreeSet<NodeId> = others.chain([own]).collect();
        let has_majority = |group: &StoppedGroup| {
            2 * group.voters.intersection(&there).count() > group.voters.len()
        };
        there.len() > 1 && groups.iter().all(has_majority)
    }

    /// The clusters that serve clients.
    pub fn serving(&self) -> impl Iterator<Item = ClusterId> {
        let serving = self.0.iter().flat_map(|(_, answer)| match answer {
            SurveyAnswer::Member {
                cluster,
                serves: true,
                ..
            } => cluster.as_slice(),
            SurveyAnswer::Witness(serving) => serving,
            _ => &[],
        });
        serving.copied()
    }

    /// All clusters that the answers name, and all addresses that were asked.
    #[must_use]
    pub fn replacement(&self) -> Replacement {
        let mut clusters = Vec::new();
        for (_, answer) in &self.0 {
            match answer {
                SurveyAnswer::Member { cluster, .. } => clusters.extend(*cluster),
                SurveyAnswer::Replaced { successor, .. } => clusters.extend(*successor),
                SurveyAnswer::Witness(serving) => clusters.extend(serving.iter().copied()),
                SurveyAnswer::Nothing | SurveyAnswer::Unclear(_) | SurveyAnswer::Unreadable => {}
            }
        }
        Replacement {
            clusters,
            addresses: self.0.iter().map(|(address, _)| address.clone()).collect(),
        }
    }
}

fn objection(address: &str, answer: &SurveyAnswer, beginning: Beginning<'_>) -> Option<String> {
    let named = |cluster: &Option<ClusterId>| match cluster {
        Some(id) => format!("the cluster {id}"),
        None => "a cluster of this name".to_owned(),
    };
    Some(match answer {
        SurveyAnswer::Nothing => return None,
        SurveyAnswer::Unclear(reason) => format!(
            "a node answers, but not whether it serves ({reason}): correct this, and start the node"
        ),
        SurveyAnswer::Unreadable => format!(
            "the node at {address} belongs to a cluster of this name, and runs a release whose \
             status this one cannot read: stop that node, or upgrade it"
        ),
        SurveyAnswer::Witness(serving) => format!(
            "the witness at {address} has just heard from the cluster {}, which serves clients: repair the network to it",
            serving.first()?
        ),
        SurveyAnswer::Replaced { cluster, successor } if beginning.continues(*cluster) => format!(
            "the node at {address} knows that {} has replaced the data of this node: join that cluster with an empty \
             data directory",
            named(successor)
        ),
        SurveyAnswer::Replaced { successor, .. }
            if successor.is_some() && !beginning.continues(*successor) =>
        {
            format!(
                "the node at {address} was replaced by {}, which may still serve: name a node of it in cluster.seeds",
                named(successor)
            )
        }
        SurveyAnswer::Replaced { .. } => return None,
        SurveyAnswer::Member {
            node,
            cluster,
            serves: true,
        } => format!(
            "node {node} at {address} serves {}: a node with an empty data directory joins it, and gets all its data",
            named(cluster)
        ),
        SurveyAnswer::Member { node, cluster, .. } if !beginning.continues(*cluster) => format!(
            "node {node} at {address} has data of {}, and waits for a majority: start the other nodes, or continue \
             with the data of that node",
            named(cluster)
        ),
        SurveyAnswer::Member { node, .. } => match beginning {
            Beginning::Promotion { standbys, .. } if !standbys.contains(node) => format!(
                "node {node} of the other site still answers at {address}: start the other nodes of that site, or \
                 stop this one"
            ),
            _ => return None,
        },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::node_status::tests::{founder, member};

    #[test]
    fn a_node_serves_if_it_has_a_group_with_a_leader_that_it_does_not_wait_for() {
        let serves = |change: fn(&mut NodeReport)| match SurveyAnswer::of(&member(change)) {
            SurveyAnswer::Member { serves, .. } => serves,
            other => panic!("{other:?}"),
        };
        assert!(serves(|_| {}));
        assert!(!serves(|report| report.waiting_for.push("meta".into())));
        assert!(!serves(|report| report.groups[0].raft.leader = None));
        assert_eq!(SurveyAnswer::of(&founder()), SurveyAnswer::Nothing);
    }

    #[test]
    fn a_node_of_an_old_release_objects_also_where_a_refusal_would_not() {
        let objects = |answer| {
            let mut survey = Survey(vec![("n:1".to_owned(), answer)]);
            survey.disregard_refusals(&["n:1".to_owned()].into());
            !survey.objections(Beginning::WithoutLog).is_empty()
        };
        assert!(objects(SurveyAnswer::Unreadable));
        assert!(!objects(SurveyAnswer::Unclear(
            "another cluster".to_owned()
        )));
    }

    #[test]
    fn a_new_cluster_begins_only_if_no_answer_shows_a_way_without_a_loss() {
        let [own, other] = [(); 2].map(|()| Some(ClusterId::draw()));
        let groups = [StoppedGroup {
            name: "meta".to_owned(),
            last_index: 1,
            committed_index: 1,
            voters: [1, 2, 3].map(NodeId).into(),
            members: BTreeMap::new(),
        }];
        let standbys = [4, 5].map(NodeId).into();
        let beginnings = [
            Beginning::WithoutLog,
            Beginning::Recovery {
                own: NodeId(1),
                cluster: own,
                groups: &groups,
            },
            Beginning::Promotion {
                cluster: own,
                standbys: &standbys,
            },
        ];
        let member = |node, cluster, serves| SurveyAnswer::Member {
            node: NodeId(node),
            cluster,
            serves,
        };
        let replaced = |cluster, successor| SurveyAnswer::Replaced { cluster, successor };
        // Whether a backup, a recovery and a promotion are refused.
        let table = [
            (SurveyAnswer::Nothing, [false; 3]),
            (SurveyAnswer::Witness(Vec::new()), [false; 3]),
            (SurveyAnswer::Witness(own.into_iter().collect()), [true; 3]),
            (SurveyAnswer::Unclear("UnknownIssuer".to_owned()), [true; 3]),
            (member(5, own, true), [true; 3]),
            (member(5, other, false), [true; 3]),
            (member(2, own, false), [true; 3]),
            (member(5, own, false), [true, false, false]),
            (replaced(own, None), [false, true, true]),
            (replaced(other, own), [true, false, false]),
            (replaced(other, None), [false; 3]),
        ];
        for (answer, expected) in table {
            let survey = Survey(vec![("n:1".to_owned(), answer)]);
            let refused = beginnings.map(|beginning| !survey.objections(beginning).is_empty());
            assert_eq!(refused, expected, "{survey:?}");
        }
    }
}
