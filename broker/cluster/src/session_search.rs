//! Searches the sessions of this node, for operators that ask any node.
//!
//! `HTTP API of any node ─► **session search** of each node ─► registry`. Only the node of a client
//! knows whether the client reads slowly, and the subscriptions of a session that is not stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_auth::{ClusterAccounts, Tenant};
use meridian_base::page_room::{PAGE_ENTRIES_MAX, PageRoom};
use meridian_base::runtime;
use meridian_core::areas::AreaFilter;
use meridian_core::delivery::Dispatch;
use meridian_core::session::{Registry, SessionHandle};
use meridian_mqtt::topic::TopicFilter;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;

/// Whether the session with this client id, which the user `owner` has, is one of `tenant`.
#[must_use]
pub fn is_session_of(accounts: &ClusterAccounts, tenant: &Tenant, id: &str, owner: &str) -> bool {
    // A session from before its user moved into the tenant has kept its id.
    let has_moved = || {
        let of_user = accounts.tenant_of_user(owner);
        of_user.is_some_and(|of_user| of_user.name == tenant.name)
            && accounts.tenant_of_id(id).is_none()
    };
    tenant.owns_id(id) || has_moved()
}

/// Whether the client id or the user of a session contains `text`, which is in lower case.
#[must_use]
pub fn session_has_text(id: &str, owner: &str, text: &str) -> bool {
    text.is_empty() || id.to_lowercase().contains(text) || owner.to_lowercase().contains(text)
}

/// The number of the first `sorted` subscriptions that make one page.
#[must_use]
pub fn subscriptions_in_page(sorted: &[v1::FoundSubscription], limit: usize) -> usize {
    let sizes = sorted
        .iter()
        .map(|one| one.filter.len() + one.client_id.len());
    PageRoom::new(limit).count(sizes)
}

/// See the module.
#[derive(Clone)]
pub struct SessionSearch {
    pub(super) id: NodeId,
    pub(super) registry: Arc<Registry>,
    pub(super) dispatch: Arc<Dispatch>,
    pub(super) accounts: Arc<ClusterAccounts>,
}

impl SessionSearch {
    /// The ids of the first clients of this node that read too slowly, in order.
    pub async fn slow_clients(&self, asked: v1::SearchSlowClients) -> v1::NameList {
        // A search locks each mailbox, which must not delay the log in the thread of the shards.
        let search = self.clone();
        runtime::blocking(move || search.first_slow_clients(&asked)).await
    }

    fn first_slow_clients(&self, asked: &v1::SearchSlowClients) -> v1::NameList {
        let mut sessions = self.registry.all();
        sessions.retain(|session| {
            *session.client_id > *asked.after
                && session.is_online()
                && session.backlog_snapshot().is_slow()
                && session_has_text(&session.client_id, owner_of(session), &asked.text)
        });
        self.keep_of_tenant(&mut sessions, asked.tenant.as_deref());
        sessions.sort_unstable_by(|a, b| a.client_id.cmp(&b.client_id));
        let first = sessions.iter().take(asked.limit as usize);
        let names = first.map(|session| session.client_id.to_string()).collect();
        v1::NameList { names }
    }

    /// One page of the subscriptions that this node knows, and the first one of the next page.
    pub async fn subscribed(&self, asked: v1::SearchSubscriptions) -> v1::FoundSubscriptions {
        // A search visits all subscriptions, which must not delay the connections of its thread.
        let search = self.clone();
        let subscriptions = runtime::blocking(move || search.first_subscriptions(&asked)).await;
        v1::FoundSubscriptions { subscriptions }
    }

    fn first_subscriptions(&self, asked: &v1::SearchSubscriptions) -> Vec<v1::FoundSubscription> {
        let Ok(topics) = asked.topics.as_deref().map(str::parse).transpose() else {
            // An invalid filter matches no topic.
            return Vec::new();
        };
        let mut sessions = match &asked.client_id {
            Some(id) => Vec::from_iter(self.registry.get(id)),
            None => self.registry.all(),
        };
        self.keep_of_tenant(&mut sessions, asked.tenant.as_deref());
        let after = (&*asked.after_filter, &*asked.after_client_id);
        let limit = PAGE_ENTRIES_MAX.min(asked.limit as usize);
        let mut first = BTreeMap::new();
        for session in &sessions {
            let filters: Vec<TopicFilter> = session.filters.lock().iter().cloned().collect();
            for filter in filters {
                if (filter.as_str(), &*session.client_id) > after
                    && topics
                        .as_ref()
                        .is_none_or(|topics| receives(&filter, topics))
                    && let Some(route) = self.dispatch.subscriptions.get(session, &filter)
                {
                    first.insert((filter, &session.client_id), route);
                    if first.len() > limit + 1 {
                        first.pop_last();
                    }
                }
            }
        }
        let found = first.into_values().map(|route| {
            let session = &route.session;
            let here = session.is_online().then_some(self.id);
            v1::FoundSubscription {
                filter: route.filter.to_string(),
                client_id: session.client_id.to_string(),
                user: owner_of(session).to_owned(),
                qos: route.options.qos as u32,
                node: here.or(session.remote_node()).map(|node| node.0),
            }
        });
        let mut found: Vec<_> = found.collect();
        found.truncate(subscriptions_in_page(&found, limit) + 1);
        found
    }

    /// A tenant that this node does not know yet has no sessions here.
    fn keep_of_tenant(&self, sessions: &mut Vec<Arc<SessionHandle>>, name: Option<&str>) {
        match name.map(|name| self.accounts.tenant(name)) {
            Some(Some(tenant)) => sessions.retain(|session| {
                is_session_of(
                    &self.accounts,
                    &tenant,
                    &session.client_id,
                    owner_of(session),
                )
            }),
            Some(None) => sessions.clear(),
            None => {}
        }
    }
}

fn owner_of(session: &SessionHandle) -> &str {
    session.owner.get().map_or("", |owner| owner)
}

/// Whether a subscription can receive a message that is published to one of `topics`.
fn receives(filter: &TopicFilter, topics: &TopicFilter) -> bool {
    let area = AreaFilter::read(filter).and_then(Result::ok);
    let inner = area.as_ref().map_or(filter, |area| &area.topics);
    let plain = inner.without_protobuf();
    filter.overlaps(topics) || plain.as_ref().unwrap_or(inner).overlaps(topics)
}
