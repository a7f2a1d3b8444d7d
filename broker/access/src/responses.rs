//! Topics for responses: a client can ask where to have the answers to its requests sent (5.0
//! §4.10.1).
//!
//! The server promises that the client can subscribe to the topic, so it names no topic that the
//! rules forbid to the client. The topic gives no rights: the rules also decide which clients may
//! publish there.

use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::file::FilterTemplate;
use super::{Rights, RuleClient};

/// Topics with placeholders for data of a client. A client is told the first one below which it may
/// subscribe.
#[derive(Debug, Clone, Default)]
pub struct ResponseTopics(Vec<FilterTemplate>);

impl ResponseTopics {
    /// Adds a topic, for example `cmd/${region}/%c/response`.
    ///
    /// # Errors
    /// Says why the text is not such a topic.
    pub fn add(&mut self, text: &str) -> Result<(), String> {
        let template = FilterTemplate::parse(text)?;
        if text.contains(['+', '#']) {
            return Err("must be a topic without + and #".to_owned());
        }
        if text.starts_with(['$', '/']) || text.ends_with('/') || text.starts_with("geo/") {
            return Err(
                "cannot be used for responses: it must not begin with $, / or geo/, or end with /"
                    .to_owned(),
            );
        }
        self.0.push(template);
        Ok(())
    }

    /// Returns the topic below which `client`, with these `rights`, may have responses sent. For
    /// the client of a tenant, a topic also counts below the tenant's own root.
    #[must_use]
    pub fn of(&self, client: RuleClient<'_>, rights: &Rights) -> Option<TopicName> {
        let tenant = rights.tenant.as_ref();
        let client = tenant.map_or(client, |tenant| tenant.placeholders(client));
        let allowed = |topic: TopicFilter| {
            let all: TopicFilter = format!("{topic}/#").parse().ok()?;
            let topic = TopicName::new(topic.text().clone()).ok()?;
            rights.may_subscribe(&all).then_some(topic)
        };
        self.0.iter().find_map(|template| {
            let topic = template.fill(client)?;
            let of_tenant = || format!("{}/{topic}", tenant?.own_root()).parse().ok();
            allowed(topic.clone()).or_else(|| allowed(of_tenant()?))
        })
    }
}
