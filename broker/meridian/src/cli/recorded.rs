//! Answers for tests: those that release 0.3 gave, with some members replaced.

use meridian_api::answers::{NodeAnswer, ShardAnswer};
use serde_json::Value;

use super::answers::read;

pub(super) const NODES: &str = include_str!("../../../../testdata/released/7bad9524/nodes.json");
const SHARDS: &str = include_str!("../../../../testdata/released/7bad9524/shards.json");

fn changed(answer: &str, pointer: &str, members: Value) -> Value {
    let answer: Value = answer.parse().unwrap();
    let mut object = answer.pointer(pointer).unwrap().clone();
    for (name, value) in members.as_object().unwrap() {
        object[name] = value.clone();
    }
    object
}

/// A healthy node with these members. Each of its `groups` is completed in the same way.
pub(super) fn node(members: Value) -> NodeAnswer {
    let mut node = changed(NODES, "/data/0", members);
    for group in node["groups"].as_array_mut().unwrap() {
        *group = changed(NODES, "/data/0/groups/0", group.take());
    }
    read(&node).unwrap()
}

/// A healthy shard with these members.
pub(super) fn shard(members: Value) -> ShardAnswer {
    read(&changed(SHARDS, "/data/0", members)).unwrap()
}
