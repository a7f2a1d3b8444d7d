//! The topics that a scope covers, and their retained messages.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use meridian_auth::{Scope, VisibleRegions};
use meridian_base::page_room::PageRoom;
use meridian_core::router::RoutedMessage;
use meridian_core::shards::Shard;
use meridian_core::tenants;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_mqtt::topic_map::ScanCursor;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, log};
use prost::Message as _;

use crate::gaps::readable_shards;
use crate::questions::{
    AnswerError, LONG_TIMEOUT, QueryFailure, ShardQuery, ask, caller_regions, count_of, read_each,
};
use crate::region_moves::MoveWatch;

/// Topics that are visited under one lock of a shard's state.
const VISITS_MAX: usize = 256;

/// Whether `scope` covers `topic`. A scope with some regions has only the topics whose second level
/// is one of them. A scope with all regions of its tenant has all topics of that tenant.
#[must_use]
pub fn is_covered(node: &Node, scope: &Scope, topic: &TopicName) -> bool {
    let roots = &node.cluster.regions.sharding.roots;
    let mut levels = topic.levels();
    let (root, region) = (levels.next(), levels.next());
    let is_in_regions = scope.regions().names().is_none()
        || roots.iter().any(|known| Some(known.as_str()) == root)
            && region.is_some_and(|region| scope.has_region(region));
    let Some(tenant) = scope.tenant() else {
        return is_in_regions;
    };
    tenants::has_topic(&node.broker.tracking, tenant, topic)
        && (is_in_regions || scope.has_all_regions())
}

/// One page of the retained messages that match `filter`, without payloads, by the levels of their
/// topics. Also returns whether further ones follow.
///
/// # Errors
/// [`QueryFailure`].
pub async fn retained_page(
    node: &Node,
    scope: &Scope,
    filter: &TopicFilter,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<v1::ListedRetained>, bool), QueryFailure> {
    let query = &v1::RetainedListQuery {
        after: after.map(str::to_owned),
        ..query_of(scope, filter.as_str(), limit)
    };
    let mut moves = MoveWatch::begin(node);
    let answers = loop {
        let (reach, mut shards) = (node.shards.map().of_filter(filter), readable_shards(node)?);
        shards.retain(|shard| reach.shards().contains(&shard.index));
        let answers = read_each(shards, |shard| ask(node, shard, query)).await?;
        if moves.accepts_read(node).await? {
            break answers.into_iter();
        }
    };
    let mut found: Vec<_> = answers.flat_map(|(_, answer)| answer.messages).collect();
    found.sort_by(|a, b| a.topic.split('/').cmp(b.topic.split('/')));
    let count = PageRoom::new(limit).count(found.iter().map(v1::ListedRetained::encoded_len));
    let has_more = found.len() > count;
    found.truncate(count);
    // The node that answers for the former shard of a region may not route to the new one yet.
    found.dedup_by(|a, b| a.topic == b.topic);
    Ok((found, has_more))
}

/// The retained message of `topic`, with its payload.
///
/// # Errors
/// [`QueryFailure`].
pub async fn retained_message(
    node: &Node,
    scope: &Scope,
    topic: &TopicName,
) -> Result<Option<v1::ListedRetained>, QueryFailure> {
    // A filter would read it as a shared subscription. No client can publish there.
    if topic.levels().next() == Some("$share") {
        return Ok(None);
    }
    let query = v1::RetainedListQuery {
        with_payloads: true,
        ..query_of(scope, topic.as_str(), 1)
    };
    let mut moves = MoveWatch::begin(node);
    loop {
        let shard = node.shards.get(node.shards.map().of_topic(topic));
        let found = ask(node, shard, &query).await?.messages.pop();
        if found.is_some() || moves.accepts_read(node).await? {
            return Ok(found);
        }
    }
}

fn query_of(scope: &Scope, filter: &str, limit: usize) -> v1::RetainedListQuery {
    v1::RetainedListQuery {
        filter: filter.to_owned(),
        after: None,
        limit: limit as u64,
        tenant: scope.tenant().map(|tenant| tenant.name.to_string()),
        regions: caller_regions(scope.regions()),
        with_payloads: false,
    }
}

/// The scope of the caller of a query.
fn scope_of(node: &Node, query: &v1::RetainedListQuery) -> Result<Scope, AnswerError> {
    let regions = match &query.regions {
        Some(regions) if regions.has_all => VisibleRegions::default(),
        Some(regions) => VisibleRegions::only(regions.names.iter().cloned()),
        None => return Err(AnswerError::Missing("regions")),
    };
    let accounts = node.broker.auth.cluster();
    let known = |name| accounts.tenant(name).ok_or(AnswerError::Lagging);
    let tenant = query.tenant.as_deref().map(known).transpose()?;
    Ok(Scope::of_owner(tenant, &regions))
}

impl ShardQuery for v1::RetainedListQuery {
    const NAME: &'static str = "api_retained_list";
    const TIMEOUT: Duration = LONG_TIMEOUT;
    type Answer = v1::RetainedList;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::RetainedList, AnswerError> {
        let filter = self.filter.parse::<TopicFilter>().ok();
        let filter = filter.ok_or(AnswerError::Missing("valid topic filter"))?;
        let scope = scope_of(node, self)?;
        let now_ms = node.broker.dispatch.clocks.message_ms();
        let (mut room, mut has_room) = (PageRoom::new(count_of(self.limit)), true);
        let mut cursor = self.after.clone().map(ScanCursor::from);
        let mut messages = Vec::new();
        loop {
            let visit = |topic: &TopicName, retained: &log::Retained| {
                if self.after.as_deref() != Some(topic.as_str())
                    && is_covered(node, &scope, topic)
                    && !node.shards.map().topic_has_left(shard.index, topic)
                    && let Some(message) = RoutedMessage::from_retained(retained)
                {
                    let message = listed(message, &scope, self.with_payloads);
                    has_room = room.take(message.encoded_len());
                    messages.push(message);
                }
                match has_room {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            };
            cursor = {
                let state = shard.replica().ok_or(AnswerError::NoReplica)?;
                let from = (cursor, VISITS_MAX);
                state.scan_retained(&filter, from, Offset(u64::MAX), now_ms, visit)
            };
            if cursor.is_none() || !has_room {
                return Ok(v1::RetainedList { messages });
            }
            cursor = cursor.map(|next| past_hidden_branch(node, &scope, next.into()).into());
            tokio::task::yield_now().await;
        }
    }
}

/// Where a scan goes on instead of at the topic `next`: behind all topics of a region or a tenant
/// that `scope` does not cover.
fn past_hidden_branch(node: &Node, scope: &Scope, next: String) -> String {
    let mut levels = next.split('/');
    let (Some(root), Some(owner)) = (levels.next(), levels.next()) else {
        return next;
    };
    let roots = &node.cluster.regions.sharding.roots;
    let is_hidden = match root {
        tenants::TENANTS_ROOT => scope.tenant().is_some_and(|own| *own.name != *owner),
        _ => roots.iter().any(|known| known == root) && !scope.has_region(owner),
    };
    match is_hidden {
        // In the order of topics, this character follows `/`.
        true => format!("{root}/{owner}\u{1}"),
        false => next,
    }
}

fn listed(message: RoutedMessage, scope: &Scope, with_payload: bool) -> v1::ListedRetained {
    let publisher = message.publisher.as_str();
    // A client of the provider may publish to the topics of a tenant.
    let is_seen = scope
        .tenant()
        .is_none_or(|tenant| tenant.owns_id(publisher));
    let content_type = message.properties.0.and_then(|all| all.content_type);
    v1::ListedRetained {
        topic: message.topic.to_string(),
        qos: message.qos as u32,
        received_ms: message.received_ms,
        publisher: (is_seen && !publisher.is_empty()).then(|| publisher.to_owned()),
        content_type: content_type.map(|name| name.as_str().to_owned()),
        payload_bytes: message.payload.len() as u64,
        payload: match with_payload {
            true => message.payload,
            false => Bytes::new(),
        },
    }
}
