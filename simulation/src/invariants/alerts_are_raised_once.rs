//! The alerts in the logs equal those of a sequential run over the device's fixes. None is missing
//! and none is repeated, even if the region gets its own shard meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_node::node::Node;
use meridian_proto::log::v1::{Entry, command, event};
use meridian_shard::{Effect, FenceCatalog, MemoryStore, ShardState, fix_to_log, log};
use prost::Message as _;

use super::View;
use crate::workload::FENCE;

const DEVICE: &str = "truck";

pub(super) fn check(view: &View<'_>, faults: &mut Vec<String>) {
    // A fence that was put again after an unknown outcome starts a new state, so such runs are
    // skipped.
    let once = |node: &Arc<Node>| {
        let mut shards = node.shards.iter();
        shards.all(|shard| shard.outline().fences_revision() == 1)
    };
    if !view
        .cluster
        .ids
        .iter()
        .filter_map(|id| view.cluster.node(*id))
        .all(|node| once(&node))
    {
        return;
    }
    let expected = sequential(view);
    let mut by_node: BTreeMap<u64, Vec<(i64, String)>> = BTreeMap::new();
    for group in view.cluster.groups().values() {
        let mut replicas = group.events();
        // No node need have all shards. The newest replica of each counts then, as node 0.
        if view.cluster.layout.is_light() {
            let newest = replicas
                .into_iter()
                .map(|(_, events)| events)
                .max_by_key(Vec::len);
            replicas = newest.map(|events| (0, events)).into_iter().collect();
        }
        for (node, events) in replicas {
            let bodies = events
                .iter()
                .filter_map(|record| log::Event::decode(&record[..]).ok()?.body);
            let found = by_node.entry(node).or_default();
            found.extend(bodies.filter_map(crossing));
        }
    }
    for (node, mut found) in by_node {
        // There is at most one alert per fix.
        found.sort_unstable();
        if found != expected {
            faults.push(format!(
                "node {node} has {found:?}, and the fixes make {expected:?}"
            ));
        }
    }
}

fn crossing(body: event::Body) -> Option<(i64, String)> {
    match body {
        event::Body::Alert(alert) if alert.r#type.starts_with("geofence") => {
            Some((alert.ts_ms, alert.r#type))
        }
        _ => None,
    }
}

/// Applies the acknowledged fixes one after the other, each of them once.
fn sequential(view: &View<'_>) -> Vec<(i64, String)> {
    let mut state = ShardState::restore("eu", FenceCatalog::default(), &MemoryStore::default());
    let mut effects = Vec::new();
    let mut apply = |body: command::Body| {
        let entry = Entry {
            proposed_at_ms: 1,
            commands: vec![log::Command {
                body: Some(body),
                ..Default::default()
            }],
            ..Default::default()
        };
        state.apply(entry, &mut MemoryStore::default(), &mut effects);
    };
    apply(command::Body::Settings(log::Settings {
        min_distance_m: 50.0,
        max_future_ms: i64::from(u32::MAX) * 1000,
        ..Default::default()
    }));
    apply(command::Body::PutFences(log::PutFences {
        revision: 1,
        upserts: vec![log::FenceRecord {
            id: "yard".to_owned(),
            feature_json: FENCE.to_owned(),
            rev: 1,
            extended: true,
        }],
        ..Default::default()
    }));
    let mut fixes: Vec<_> = view
        .history
        .published
        .iter()
        .filter(|(_, published)| published.publisher == DEVICE && published.refused.is_none())
        .collect();
    fixes.sort_by_key(|(_, published)| published.number);
    for (payload, _) in fixes {
        let read = meridian_geo_engine::decode_json(payload.as_bytes());
        let fixes = read.into_iter().flatten().filter_map(Result::ok);
        apply(command::Body::Fixes(Box::new(log::Fixes {
            device: DEVICE.to_owned(),
            region: "eu".to_owned(),
            fixes: fixes.map(|fix| fix_to_log(&fix)).collect(),
            ..Default::default()
        })));
    }
    let bodies = effects.into_iter().filter_map(|effect| match effect {
        Effect::Event { event, .. } => event.body.clone(),
        _ => None,
    });
    bodies.filter_map(crossing).collect()
}
