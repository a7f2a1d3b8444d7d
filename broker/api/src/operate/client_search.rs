//! Finds the client ids of one page of `GET clients`.

use std::collections::BTreeSet;

use meridian_cluster::{SlowClientsCall, session_has_text};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;

use super::tenant_clients::SeenClients;
use super::{ANSWER_TIMEOUT, consumer_lag};
use crate::http::request::LIMIT_MAX;

/// The parameters of the list.
pub(super) struct ClientQuery<'a> {
    pub(super) seen: SeenClients<'a>,
    pub(super) limit: usize,
    pub(super) after: &'a str,
    /// In lower case.
    pub(super) text: String,
    pub(super) is_slow: bool,
    pub(super) is_lagging: bool,
    pub(super) has_details: bool,
}

impl ClientQuery<'_> {
    /// The ids of the page, in order, and the first one of the next page.
    pub(super) async fn ids(&self, node: &Node) -> Vec<String> {
        let count = self.limit + 1;
        let ids = match (self.is_slow, self.is_lagging) {
            (false, false) => self.first(node, count),
            (false, true) => self.lagging(node),
            (true, false) => self.slow(node, count).await,
            (true, true) => &self.slow(node, LIMIT_MAX + 1).await & &self.lagging(node),
        };
        ids.into_iter().take(count).collect()
    }

    fn finds(&self, id: &str, owner: &str) -> bool {
        id > self.after && session_has_text(id, owner, &self.text) && self.seen.has(id, owner)
    }

    /// At least the first `count` sessions.
    fn first(&self, node: &Node, count: usize) -> BTreeSet<String> {
        let mut sessions = node.broker.registry.all();
        sessions.retain(|session| {
            let owner = session.owner.get().map_or("", |owner| owner);
            self.finds(&session.client_id, owner)
        });
        if sessions.len() > count {
            // Only the results need to be sorted.
            sessions.select_nth_unstable_by(count, |a, b| a.client_id.cmp(&b.client_id));
            sessions.truncate(count);
        }
        let ids = sessions.iter().map(|session| session.client_id.to_string());
        let mut ids: BTreeSet<String> = ids.collect();
        // This node has no handles for the clients of other nodes whose sessions end with their
        // connections.
        if !node.cluster.is_alone() {
            for shard in node.shards.iter() {
                #[expect(clippy::disallowed_methods, reason = "it reads only sessions")]
                let Some(state) = shard.replica() else {
                    continue;
                };
                let stored = state.sessions().map(|session| &session.record);
                let stored = stored.filter(|one| self.finds(&one.client_id, &one.owner));
                ids.extend(stored.take(count).map(|one| one.client_id.clone()));
            }
        }
        ids
    }

    fn lagging(&self, node: &Node) -> BTreeSet<String> {
        let mut ids = BTreeSet::new();
        consumer_lag::for_each(node, |session, lag| {
            let (id, owner) = (&session.record.client_id, &session.record.owner);
            if lag.is_lagging() && self.finds(id, owner) {
                ids.insert(id.clone());
            }
        });
        ids
    }

    /// The first `count` slow readers of this node, and with details of each node that answers.
    async fn slow(&self, node: &Node, count: usize) -> BTreeSet<String> {
        let asked = v1::SearchSlowClients {
            tenant: self.seen.tenant_name(),
            text: self.text.clone(),
            after: self.after.to_owned(),
            limit: u32::try_from(count).unwrap_or(u32::MAX),
        };
        let mut found = vec![node.cluster.sessions.slow_clients(&asked)];
        if self.has_details {
            let peers = &node.broker.dispatch.peers;
            let answers = peers.call_all(SlowClientsCall(asked), ANSWER_TIMEOUT).await;
            found.extend(answers.into_iter().filter_map(|(_, answer)| answer.ok()));
        }
        found.into_iter().flat_map(|ids| ids.names).collect()
    }
}
