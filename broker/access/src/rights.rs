//! Rights of one client: filters that allow, and filters that forbid. A topic that no filter allows
//! is forbidden, and a forbidding filter wins over all allowing ones.

use std::sync::Arc;

use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::TenantScope;
use super::filter_set::FilterSet;

/// First level of the topics in which the broker publishes data about positions.
pub(super) const GEO: &str = "geo";

/// Rights of one client.
#[derive(Debug)]
pub struct Rights {
    /// `None` if there are no rules. Other clients may share each part but the first.
    granted: Option<Box<[Arc<GrantedFilter>]>>,
    /// Whether clients may publish to `geo/` if there are no rules.
    publish_geo: bool,
    /// Its tenant, outside whose topics it has no rights.
    pub(super) tenant: Option<Arc<dyn TenantScope>>,
}

#[derive(Debug, Default)]
pub(super) struct GrantedFilter<F = FilterSet> {
    pub(super) publish: Grants<F>,
    pub(super) subscribe: Grants<F>,
}

/// Filters while they are collected.
pub(super) type GrantedLists = GrantedFilter<Vec<TopicFilter>>;

/// Topic filters for publishing, or for receiving.
#[derive(Debug, Default)]
pub(super) struct Grants<F> {
    pub(super) allow: F,
    pub(super) deny: F,
    /// A forbidding rule could not be filled in for this client, so everything is forbidden.
    pub(super) nothing: bool,
}

impl GrantedLists {
    pub(super) fn sorted(self) -> GrantedFilter {
        let [publish, subscribe] = [self.publish, self.subscribe].map(|lists| Grants {
            allow: FilterSet::new(lists.allow),
            deny: FilterSet::new(lists.deny),
            nothing: lists.nothing,
        });
        GrantedFilter { publish, subscribe }
    }
}

/// Whether one of the parts allows a topic, and none forbids it.
fn permit<'a>(
    mut parts: impl Iterator<Item = &'a Grants<FilterSet>> + Clone,
    allow: impl Fn(&FilterSet) -> bool,
    forbid: impl Fn(&FilterSet) -> bool,
) -> bool {
    parts.clone().any(|part| allow(&part.allow))
        && !parts.any(|part| part.nothing || forbid(&part.deny))
}

impl Rights {
    pub(super) fn open(publish_geo: bool) -> Self {
        Rights {
            granted: None,
            publish_geo,
            tenant: None,
        }
    }

    /// The rights without rules, for a client of `tenant`.
    pub(super) fn open_inside(&self, tenant: Arc<dyn TenantScope>) -> Self {
        Rights {
            tenant: Some(tenant),
            ..Rights::open(self.publish_geo)
        }
    }

    pub(super) fn granted(
        granted: Box<[Arc<GrantedFilter>]>,
        tenant: Option<Arc<dyn TenantScope>>,
    ) -> Self {
        Rights {
            granted: Some(granted),
            publish_geo: false,
            tenant,
        }
    }

    /// Whether `topic` is one of the client's tenant. All are for a client of the provider.
    #[must_use]
    pub fn is_inside_tenant(&self, topic: &TopicName) -> bool {
        let tenant = self.tenant.as_ref();
        tenant.is_none_or(|tenant| tenant.has_topic(topic))
    }

    /// Whether the client may publish to `topic`. No client may publish under `$`. If there are
    /// rules, publishing under `geo/` needs a grant that names `geo`.
    #[must_use]
    pub fn may_publish(&self, topic: &TopicName) -> bool {
        let first = topic.levels().next().unwrap_or_default();
        if first.starts_with('$') || !self.is_inside_tenant(topic) {
            return false;
        }
        let is_geo = first == GEO && topic.as_str().len() > GEO.len();
        let Some(granted) = &self.granted else {
            return self.publish_geo || !is_geo;
        };
        let names_geo = |filter: &TopicFilter| filter.levels().next() == Some(GEO);
        permit(
            granted.iter().map(|part| &part.publish),
            |allowed| allowed.matches(topic, |filter| !is_geo || names_geo(filter)),
            |denied| denied.matches(topic, |_| true),
        )
    }

    /// Whether the client may subscribe to all topics that `filter` matches. A topic below
    /// `$protobuf/` needs the right to the topic without that.
    #[must_use]
    pub fn may_subscribe(&self, filter: &TopicFilter) -> bool {
        let plain = filter.without_protobuf();
        let filter = plain.as_ref().unwrap_or(filter);
        let (tenant, granted) = (self.tenant.as_ref(), self.granted.as_ref());
        tenant.is_none_or(|tenant| tenant.has_filter(filter))
            && granted.is_none_or(|granted| {
                permit(
                    granted.iter().map(|part| &part.subscribe),
                    |allowed| allowed.covers(filter),
                    |denied| denied.overlaps(filter),
                )
            })
    }

    /// Whether the client may receive messages that were published to `topic`. An allowed
    /// subscription brings no others. Messages of an earlier subscription must still be checked.
    #[must_use]
    pub fn may_receive(&self, topic: &TopicName) -> bool {
        let granted = self.granted.as_ref();
        if granted.is_none() && self.tenant.is_none() {
            return true;
        }
        let plain = topic.without_protobuf();
        let topic = plain.as_ref().unwrap_or(topic);
        let matches = |filters: &FilterSet| filters.matches(topic, |_| true);
        self.is_inside_tenant(topic)
            && granted.is_none_or(|granted| {
                permit(granted.iter().map(|part| &part.subscribe), matches, matches)
            })
    }
}
