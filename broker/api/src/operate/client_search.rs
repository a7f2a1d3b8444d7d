//! Finds the client ids of one page of `GET clients`.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use meridian_cluster::{SlowClientsCall, session_has_text};
use meridian_core::shards::Unanswered;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_raft::in_place;
use meridian_shard::StoredSession;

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
    pub(super) async fn ids(&self, node: &Node) -> Result<Vec<String>, Unanswered> {
        let count = self.limit + 1;
        let ids = match (self.is_slow, self.is_lagging) {
            (false, false) => self.first(node, count).await,
            (false, true) => self.lagging(node).await?,
            (true, false) => self.slow(node, count).await,
            (true, true) => &self.slow(node, LIMIT_MAX + 1).await & &self.lagging(node).await?,
        };
        Ok(ids.into_iter().take(count).collect())
    }

    fn finds(&self, id: &str, owner: &str) -> bool {
        id > self.after && session_has_text(id, owner, &self.text) && self.seen.has(id, owner)
    }

    /// At least the first `count` sessions.
    async fn first(&self, node: &Node, count: usize) -> BTreeSet<String> {
        let mut ids = in_place(|| self.first_registered(node, count));
        if node.cluster.is_alone() {
            return ids;
        }
        // This node has no handles for the clients of other nodes whose sessions end with their
        // connections, or are outside its excerpts.
        for shard in node.shards.iter() {
            let mut note = |found: &mut usize, id: &str, owner: &str| {
                if self.finds(id, owner) {
                    ids.insert(id.to_owned());
                    *found += 1;
                }
                match *found < count {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            };
            let (mut absent, mut stored) = (0, 0);
            let mut visit = |id: &str, one: &v1::SessionHeading| note(&mut absent, id, &one.owner);
            shard.visit_absent_sessions(self.after, &mut visit).await;
            let mut visit =
                |one: &StoredSession| note(&mut stored, &one.record.client_id, &one.record.owner);
            shard.visit_sessions(self.after, &mut visit).await;
        }
        ids
    }

    /// The first `count` sessions among those with a handle on this node. Looks at all of them.
    fn first_registered(&self, node: &Node, count: usize) -> BTreeSet<String> {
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
        ids.collect()
    }

    async fn lagging(&self, node: &Node) -> Result<BTreeSet<String>, Unanswered> {
        let now_ms = node.broker.dispatch.clocks.message_ms();
        let upto_ms = now_ms.saturating_sub_unsigned(1000 * consumer_lag::LAGGING_MIN_S);
        let mut owners = node.shards.lagging_sessions(upto_ms).await?;
        owners.retain(|id, owner| self.finds(id, owner));
        Ok(owners.into_keys().collect())
    }

    /// The first `count` slow readers of this node, and with details of each node that answers.
    async fn slow(&self, node: &Node, count: usize) -> BTreeSet<String> {
        let asked = v1::SearchSlowClients {
            tenant: self.seen.tenant_name(),
            text: self.text.clone(),
            after: self.after.to_owned(),
            limit: u32::try_from(count).unwrap_or(u32::MAX),
        };
        let mut found = vec![node.cluster.sessions.slow_clients(asked.clone()).await];
        if self.has_details {
            let peers = &node.broker.dispatch.peers;
            let answers = peers.call_all(SlowClientsCall(asked), ANSWER_TIMEOUT).await;
            found.extend(answers.into_iter().filter_map(|(_, answer)| answer.ok()));
        }
        found.into_iter().flat_map(|ids| ids.names).collect()
    }
}
