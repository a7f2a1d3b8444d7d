//! The replies to the commands of nodes that have no replica of the shard.
//!
//! `apply, on the leader ─► **answers** ─► unapplied, on the node of the commands`.
//!
//! Each replica keeps the replies to the last batch of each other node. A node without a replica
//! sends one batch at a time, so the next leader has the replies that the last one could not send.

use std::collections::BTreeMap;

use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, command_answer};
use meridian_shard::{
    Applied, ConnectionEpoch, Contents, NodeRun, OpenedSession, Reply, SessionEpoch,
};
use parking_lot::Mutex;

/// The replies to the last batch of each node, with the number of the node's run.
#[derive(Default)]
pub(super) struct KeptAnswers(Mutex<BTreeMap<NodeId, (u64, v1::Answers)>>);

impl KeptAnswers {
    /// Keeps the replies to a batch of `run`, unless it was applied before.
    pub(super) fn keep(&self, run: NodeRun, applied: Applied) {
        if applied.replies.is_empty() {
            return;
        }
        let mut answers = v1::Answers {
            first: applied.first,
            next: applied.first + applied.replies.len() as u64,
            ..Default::default()
        };
        for (number, reply) in (applied.first..).zip(applied.replies) {
            let reply = Some(match reply {
                // Without its quiet, a device sends each position.
                Reply::Done | Reply::Quiet(_) => continue,
                Reply::Duplicate => command_answer::Reply::Duplicate(true),
                Reply::Stale => command_answer::Reply::Stale(true),
                Reply::Moved(command) => command_answer::Reply::Moved(*command),
                Reply::NotEmpty(contents) => command_answer::Reply::NotEmpty(to_message(&contents)),
                Reply::Opened(opened) => command_answer::Reply::Opened(v1::SessionOpened {
                    present: opened.present,
                    epoch: opened.epoch.0,
                    connection_epoch: opened.connection_epoch.0,
                    unsent_from: opened.unsent_from,
                }),
                Reply::NotOwner => command_answer::Reply::NotOwner(true),
                Reply::Unheard {
                    node,
                    connection_epoch,
                } => command_answer::Reply::Unheard(v1::UnheardConnection {
                    node: node.0,
                    connection_epoch: connection_epoch.0,
                }),
            });
            answers.others.push(v1::CommandAnswer { number, reply });
        }
        self.0.lock().insert(run.node, (run.boot, answers));
    }

    /// The answers for `run`, whose commands below the number `next` are applied.
    pub(super) fn of(&self, run: NodeRun, next: u64) -> v1::Answers {
        match self.0.lock().get(&run.node) {
            Some((boot, kept)) if *boot == run.boot && kept.next == next => kept.clone(),
            _ => v1::Answers {
                first: next,
                next,
                ..Default::default()
            },
        }
    }
}

/// The replies in `answers`.
pub(super) fn replies(answers: v1::Answers) -> Applied {
    let first = answers.first;
    let mut others: BTreeMap<_, _> = (answers.others.into_iter())
        .map(|other| (other.number, other.reply))
        .collect();
    let reply = |number| match others.remove(&number).flatten() {
        None => Reply::Done,
        Some(command_answer::Reply::Duplicate(_)) => Reply::Duplicate,
        Some(command_answer::Reply::Stale(_)) => Reply::Stale,
        Some(command_answer::Reply::Moved(command)) => Reply::Moved(Box::new(command)),
        Some(command_answer::Reply::Opened(opened)) => Reply::Opened(Box::new(OpenedSession {
            present: opened.present,
            epoch: SessionEpoch(opened.epoch),
            connection_epoch: ConnectionEpoch(opened.connection_epoch),
            unsent_from: opened.unsent_from,
        })),
        Some(command_answer::Reply::NotOwner(_)) => Reply::NotOwner,
        Some(command_answer::Reply::Unheard(unheard)) => Reply::Unheard {
            node: NodeId(unheard.node),
            connection_epoch: ConnectionEpoch(unheard.connection_epoch),
        },
        Some(command_answer::Reply::NotEmpty(contents)) => {
            Reply::NotEmpty(Box::new(from_message(&contents)))
        }
    };
    let replies = (first..answers.next).map(reply).collect();
    Applied { first, replies }
}

fn to_message(contents: &Contents) -> v1::ShardContents {
    v1::ShardContents {
        devices: contents.devices,
        sessions: contents.sessions,
        queued: contents.queued,
        retained: contents.retained,
        unfinished: contents.unfinished,
    }
}

fn from_message(contents: &v1::ShardContents) -> Contents {
    Contents {
        devices: contents.devices,
        sessions: contents.sessions,
        queued: contents.queued,
        retained: contents.retained,
        unfinished: contents.unfinished,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_the_replies_to_its_last_batch_and_to_no_other() {
        let run = |boot| NodeRun {
            node: NodeId(4),
            boot,
        };
        let contents = Contents {
            retained: 3,
            ..Contents::default()
        };
        let applied = Applied {
            first: 7,
            replies: vec![
                Reply::Done,
                Reply::Moved(Box::default()),
                Reply::Duplicate,
                Reply::Stale,
                Reply::NotEmpty(Box::new(contents)),
            ],
        };
        let kept = KeptAnswers::default();
        kept.keep(run(1), applied.clone());
        // The same batch, sent again to the next leader.
        kept.keep(run(1), Applied::default());
        assert_eq!(replies(kept.of(run(1), 12)), applied);
        for (run, next) in [(run(2), 12), (run(1), 15)] {
            let gone = replies(kept.of(run, next));
            assert_eq!((gone.first, gone.replies), (next, Vec::new()));
        }
    }
}
