//! The clients are on a node that leads nothing: when a leader dies, they must not notice.

use std::fmt;

use super::{CONFIG, LEADS, TOPICS_ELSEWHERE, portions, round};
use crate::conformance::player::{Conversation, Stage, Version};
use crate::conformance::{connecting, messages, retained, sessions, subscriptions, wills};
use crate::support::Cluster;

/// A position in a conversation: `lines` of it are played before the kill.
pub(super) struct Gap {
    pub(super) conversation: &'static Conversation,
    pub(super) version: Version,
    pub(super) lines: usize,
}

impl fmt::Debug for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, version) = (self.conversation.name, self.version);
        write!(f, "{name} ({version:?}), before line {}", self.lines)
    }
}

pub(super) fn gaps() -> Vec<Gap> {
    let mut conversations = [
        messages::ALL,
        retained::ALL,
        sessions::ALL,
        subscriptions::ALL,
        wills::ALL,
    ]
    .concat();
    // The other conversations about connecting have identifiers that cannot be used twice at a
    // time, or do not work on several nodes.
    let takeover = "a_connect_with_a_client_id_in_use_ends_the_older_connection";
    let connecting = connecting::ALL.iter();
    conversations.extend(connecting.filter(|conversation| conversation.name == takeover));
    // Conversations with waiting times are left out: the pause in a gap would change the times,
    // because it lasts until all others have reached theirs.
    conversations.retain(|conversation| !conversation.lines().any(|line| line.starts_with("wait")));
    let mut gaps = Vec::new();
    for conversation in conversations {
        for version in conversation.versions {
            gaps.extend((1..conversation.lines().count()).map(|lines| Gap {
                conversation,
                version: *version,
                lines,
            }));
        }
    }
    gaps
}

#[test]
fn a_conversation_continues_unchanged_when_a_leader_dies_between_any_two_packets() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.lead(&LEADS);
    let mut failed = Vec::new();
    // First the leader of the sessions' shard dies, then the leader of the topics' shard.
    for portion in portions(gaps()) {
        for victim in [0, 1] {
            failed.extend(round(
                &mut cluster,
                victim,
                &portion,
                |gap, mut place, ports, random| {
                    let name = TOPICS_ELSEWHERE.name(gap.conversation.name);
                    let mut stage = Stage::new(&ports[2..], gap.version, name);
                    stage.play(gap.conversation, ..gap.lines);
                    place.wait_for_kill(random);
                    stage.play(gap.conversation, gap.lines..);
                },
            ));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
