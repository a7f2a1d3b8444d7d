//! Names the rule that keeps a topic from a client, for operators.

use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::file::AccessRule;
use super::rights::GEO;
use super::tenants::NamedClient;
use super::{Access, AccessRules, OwnRules, RuleClient, TenantScope};

/// Number of allowing filters in an explanation.
const ALLOWED_SHOWN: usize = 5;

/// A topic that a client has asked for.
#[derive(Debug, Clone, Copy)]
pub enum RequestedTopic<'a> {
    /// To publish to this topic.
    Publish(&'a TopicName),
    /// To subscribe with this filter.
    Subscribe(&'a TopicFilter),
}

impl RequestedTopic<'_> {
    fn is_inside(self, tenant: &dyn TenantScope) -> bool {
        match self {
            RequestedTopic::Publish(topic) => tenant.has_topic(topic),
            RequestedTopic::Subscribe(asked) => {
                let plain = asked.without_protobuf();
                tenant.has_filter(plain.as_ref().unwrap_or(asked))
            }
        }
    }

    /// Whether a forbidding `filter` forbids it.
    fn is_met_by(self, filter: &TopicFilter) -> bool {
        match self {
            RequestedTopic::Publish(topic) => filter.matches(topic),
            RequestedTopic::Subscribe(asked) => {
                let plain = asked.without_protobuf();
                filter.overlaps(plain.as_ref().unwrap_or(asked))
            }
        }
    }
}

impl Access {
    /// Says why `client` may not have `wanted`. Reads all rules again, so it is not for the path of
    /// messages.
    #[must_use]
    pub fn why_refused(&self, client: RuleClient<'_>, wanted: RequestedTopic<'_>) -> String {
        let publishes = matches!(wanted, RequestedTopic::Publish(_));
        let (mut is_own, mut is_geo) = (false, false);
        if let RequestedTopic::Publish(topic) = wanted {
            let first = topic.levels().next().unwrap_or_default();
            (is_own, is_geo) = (first.starts_with('$'), first == GEO);
        }
        if is_own {
            return "clients may not publish to topics that begin with $".to_owned();
        }
        let tenant = self.tenant_of(client);
        if let Some(tenant) = &tenant
            && !wanted.is_inside(&**tenant)
        {
            return format!(
                "the clients of tenant {} have only the topics of its regions, and {}/#",
                tenant.name(),
                tenant.own_root()
            );
        }
        let file = self.rules.read().clone();
        let own = client.own.map(OwnRules::rules);
        let client = NamedClient::new(client, tenant.as_ref());
        let cluster = self.cluster.indexed.read();
        if file.is_none() && own.is_none() && !cluster.is_enforced_for(client.tenant) {
            return "without access rules, clients may not publish to geo/ (auth.publish_geo)"
                .to_owned();
        }
        let mut forbidden: Option<String> = None;
        let mut allowed: Vec<String> = Vec::new();
        let mut visit = |rule: &AccessRule, name: &dyn Fn() -> String| {
            for filter in rule.filters(client, publishes) {
                let reason = match filter {
                    None if rule.denies => Some(format!(
                        "{} forbids all topics: a placeholder in it has no value for this client",
                        name()
                    )),
                    Some(filter) if rule.denies => wanted
                        .is_met_by(&filter)
                        .then(|| format!("{} forbids {}", name(), filter.as_str())),
                    Some(filter) => {
                        allowed.push(filter.as_str().to_owned());
                        None
                    }
                    None => None,
                };
                forbidden = forbidden.take().or(reason);
            }
        };
        // The names are those in messages about mistakes of the rules.
        for (list, rules) in [("rule", file.as_deref()), ("rules", own)] {
            for rule in rules.into_iter().flat_map(AccessRules::about_topics) {
                visit(rule, &|| format!("{list}[{}]", rule.at));
            }
        }
        for (id, rule) in cluster.of(client) {
            visit(rule, &|| format!("rule {id} of the cluster"));
        }
        forbidden.unwrap_or_else(|| not_allowed(&allowed, is_geo))
    }
}

/// Describes what the rules allow instead.
fn not_allowed(allowed: &[String], is_geo: bool) -> String {
    if allowed.is_empty() {
        return "no access rule allows this client anything of the kind".to_owned();
    }
    let more = if allowed.len() > ALLOWED_SHOWN {
        ", …"
    } else {
        ""
    };
    let shown = allowed[..allowed.len().min(ALLOWED_SHOWN)].join(", ");
    let hint = if is_geo {
        "; for topics below geo/, a rule must name geo"
    } else {
        ""
    };
    format!("no access rule allows it; allowed are {shown}{more}{hint}")
}
