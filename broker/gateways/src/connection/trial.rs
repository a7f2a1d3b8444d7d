//! Tells an operator whether a client would be allowed to publish or to subscribe.
//!
//! `HTTP API ─► **trial** ─► the checks of CONNECT, PUBLISH and SUBSCRIBE`. The user counts as
//! proved. No session is opened, and nothing is counted or logged.

use meridian_access::RequestedTopic;
use meridian_auth::{ClientIdentity, LoginError};
use meridian_core::areas::AreaFilter;
use meridian_core::bridge_state;
use meridian_core::broker::Broker;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;

use super::areas::may_subscribe;
use super::connect::choose_client_id;
use super::refusals::{ConnectRefusal, Refusal};
use super::since::take_prefix;
use super::subscribe::can_have_messages;

/// The check that would refuse a client, with the cause in words.
#[derive(Debug)]
pub enum TrialRefusal {
    /// The client could not connect.
    Connect(String),
    /// No client can subscribe with the filter.
    Filter(String),
    /// The client lacks the right to the topic. The cause may name any access rule.
    Rights(String),
}

/// Checks a client of `user` that sends `client_id`, which may be empty.
///
/// # Errors
/// [`TrialRefusal`].
pub async fn try_access(
    broker: &Broker,
    user: Option<&Text>,
    client_id: &Text,
    wanted: RequestedTopic<'_>,
) -> Result<(), TrialRefusal> {
    let id = try_connect(broker, user, client_id).await;
    let id = id.map_err(|refused| TrialRefusal::Connect(refused.cause()))?;
    let user = user.map(Text::as_str);
    let (rights, _) = broker.rights(&id, user, None);
    let cause = match wanted {
        RequestedTopic::Publish(topic) => {
            if bridge_state::may_publish(&rights, &id, topic, b"") {
                return Ok(());
            }
            broker.why_refused(&id, user, None, wanted)
        }
        RequestedTopic::Subscribe(filter) => {
            let (filter, area) = read_filter(filter)?;
            if may_subscribe(&rights, &filter) {
                return Ok(());
            }
            let topics = area.map_or(filter, |area| area.topics);
            broker.why_refused(&id, user, None, RequestedTopic::Subscribe(&topics))
        }
    };
    Err(TrialRefusal::Rights(cause))
}

/// Returns the client id that the session would have.
async fn try_connect(
    broker: &Broker,
    user: Option<&Text>,
    client_id: &Text,
) -> Result<Text, ConnectRefusal> {
    let mut identity = ClientIdentity::default();
    identity.user = user.cloned();
    if user.is_none() && !broker.auth.allows_anonymous() {
        return Err(Refusal::Credentials.because(&LoginError::Anonymous));
    }
    if !broker.auth.holds(&identity) {
        return Err(Refusal::Credentials.because(&LoginError::InactiveTenant));
    }
    let tenant = user.and_then(|user| broker.auth.cluster().tenant_of_user(user));
    let (id, _) = choose_client_id(broker, &identity, tenant.as_deref(), client_id, true).await?;
    match broker.belongs_to_another(&id, identity.user.as_deref()) {
        true => Err(Refusal::Session.with(ReasonCode::NotAuthorized)),
        false => Ok(id),
    }
}

/// Returns the filter without the start of a replay, and its area.
fn read_filter(sent: &TopicFilter) -> Result<(TopicFilter, Option<AreaFilter>), TrialRefusal> {
    let mut filter = Ok(sent.clone());
    take_prefix(&mut filter);
    let invalid = || TrialRefusal::Filter("no message can match the topic filter".to_owned());
    let filter = filter.ok().filter(can_have_messages).ok_or_else(invalid)?;
    let area = AreaFilter::read(&filter).transpose();
    let area = area.map_err(|error| TrialRefusal::Filter(error.to_string()))?;
    Ok((filter, area))
}
