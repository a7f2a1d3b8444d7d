//! The clients are on a light node that has no replica of their topics' shard, or of their
//! sessions' shard.

use super::elsewhere::gaps;
use super::{portions, round_of};
use crate::conformance::every_conversation;
use crate::conformance::player::{Conversation, Stage, play, unique};
use crate::support::Cluster;

const CONFIG: &str = "[limits]\nreceive_maximum = 8\n[sharding]\nroots = [\"top\"]\n\
                      regions = [\"south\"]\ndefault_shards = 1\n";
/// The place of the light node.
const LIGHT: usize = 3;
const LEADS: [(&str, usize); 3] = [("meta", 0), ("default-0", 0), ("south", 1)];

/// A name for client ids, and for topics of the shard `south`.
fn name(label: &str) -> String {
    format!("top/south-{}", unique(label))
}

#[test]
fn conversations_are_the_same_on_a_light_node_also_when_its_source_or_the_leader_dies() {
    let mut cluster = Cluster::with_roles(&["share", "share", "share", "sessions"], CONFIG);
    cluster.lead(&LEADS);
    let ports = [cluster.nodes[LIGHT].mqtt];
    every_conversation(|conversation| play_in_region(&ports, conversation));
    let metrics = cluster.nodes[LIGHT].metrics();
    assert!(metrics.contains("{question=\"follow\"}"), "{metrics}");
    // The source is one of the two followers.
    kill_in_gaps(&mut cluster, &[1, 2, 0]);
}

/// With `MERIDIAN_GAPS`, the topics are also outside the shard of the sessions, and leaders die.
#[test]
fn conversations_are_the_same_on_a_node_without_the_replica_of_their_sessions() {
    let config = format!("{CONFIG}sessions_by_region = true\n[geo.regions]\n'*' = 'south'\n");
    let mut cluster = Cluster::with_roles(&["share", "share", "share", "sessions"], &config);
    let ports = [LIGHT, 0].map(|at| cluster.nodes[at].mqtt);
    every_conversation(|conversation| play_in_region(&ports[..1], conversation));
    let metrics = cluster.nodes[LIGHT].metrics();
    assert!(metrics.contains("{question=\"excerpt\"}"), "{metrics}");
    if std::env::var_os("MERIDIAN_GAPS").is_some() {
        cluster.lead(&LEADS);
        every_conversation(|conversation| play(&ports, conversation));
        kill_in_gaps(&mut cluster, &[1, 0]);
    }
}

fn play_in_region(ports: &[u16], conversation: &Conversation) {
    for version in conversation.versions {
        Stage::new(ports, *version, name(conversation.name)).play(conversation, ..);
    }
}

fn kill_in_gaps(cluster: &mut Cluster, victims: &[usize]) {
    let ports = [cluster.nodes[LIGHT].mqtt];
    let mut failed = Vec::new();
    for portion in portions(gaps()) {
        for &victim in victims {
            let scene = (&mut *cluster, &LEADS[..]);
            failed.extend(round_of(
                scene,
                victim,
                &portion,
                |gap, mut place, _, random| {
                    let mut stage = Stage::new(&ports, gap.version, name(gap.conversation.name));
                    stage.play(gap.conversation, ..gap.lines);
                    place.wait_for_kill(random);
                    stage.play(gap.conversation, gap.lines..);
                },
            ));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
