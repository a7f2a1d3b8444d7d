//! The statements of the specification that only a whole node can prove, over the network:
//! conversations in bytes, on one node, and on three with each client on another.
//! `docs/reference/mqtt-conformance.md` lists the tests of each statement.

mod player;

mod bridges;
mod connecting;
mod gaps;
mod messages;
mod order;
mod retained;
mod sessions;
mod shared;
mod subscriptions;
mod websocket;
mod wills;

use self::player::{Conversation, play};
use crate::support::Cluster;

/// The clients of a conversation are on three nodes. Client `a`, which most conversations are
/// about, is on one that leads nothing.
#[test]
fn every_conversation_is_the_same_where_each_client_is_on_another_node() {
    let cluster = Cluster::start(3, player::LIMITS);
    let leads = cluster.leads(0);
    let shards = leads.keys().zip([0, 1].into_iter().cycle());
    let leads: Vec<(&str, usize)> = shards.map(|(shard, at)| (&**shard, at)).collect();
    cluster.lead(&[&leads[..], &[("meta", 1)]].concat());
    let ports = [2, 0, 1].map(|at: usize| cluster.nodes[at].mqtt);
    every_conversation(|conversation| play(&ports, conversation));
}

#[test]
fn every_conversation_is_the_same_with_sessions_in_the_shard_of_a_region() {
    let by_region = "[sharding]\nregions = ['hel']\nsessions_by_region = true\n\
                     [geo.regions]\n'*' = 'hel'\n";
    let cluster = Cluster::start(3, &format!("{}{by_region}", player::LIMITS));
    let ports = [2, 0, 1].map(|at: usize| cluster.nodes[at].mqtt);
    every_conversation(|conversation| play(&ports, conversation));
}

/// Calls `play` with each conversation that works in a cluster, with several at a time.
fn every_conversation(play: impl Fn(&Conversation) + Sync) {
    let all: Vec<&Conversation> = [
        bridges::ALL,
        connecting::ALL,
        messages::ALL,
        retained::ALL,
        sessions::ALL,
        subscriptions::ALL,
        wills::ALL,
    ]
    .concat();
    let next = std::sync::atomic::AtomicUsize::new(0);
    let work = || {
        while let Some(conversation) =
            all.get(next.fetch_add(1, std::sync::atomic::Ordering::Relaxed))
        {
            play(conversation);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(work);
        }
    });
}
