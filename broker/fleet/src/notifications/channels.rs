//! Gives a message to the channel of its recipient.

use std::sync::Arc;

use meridian_auth::VisibleRegions;
use meridian_cluster::table::TableError;
use meridian_node::node::Node;
use meridian_thread_safe::ThreadSafe;
use serde_json::{Value, json};

use super::mail::{MailError, OutgoingMail};
use super::mail_turns::MailLane;
use super::message::AlertMessage;
use super::options::{MissingChannel, NotificationOptions};
use super::page;
use super::queue::DueMessage;
use super::recipient::Channel;
use super::retry::RetryPause;
use super::rule::AlertRule;
use super::service::{MessageServiceError, without_markup};
use super::test_rates::TestRates;
use super::transport::RuleTransport;
use super::words::{MessageLanguage, Wording};
use crate::push::{BrowserError, PushSubscription, UserBrowsers};
use crate::saved::SavedSettings;

/// Why a channel has not delivered a message.
#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    #[error(transparent)]
    Missing(#[from] MissingChannel),
    #[error(transparent)]
    Mail(#[from] MailError),
    #[error("the service {name}: {source}")]
    Service {
        name: String,
        source: MessageServiceError,
    },
    #[error(transparent)]
    Browser(#[from] BrowserError),
    #[error(transparent)]
    Page(#[from] TableError),
}

impl ChannelError {
    pub(crate) fn pause(&self) -> RetryPause {
        match self {
            Self::Mail(MailError::Server { source, .. }) if source.is_permanent() => {
                RetryPause::Refused
            }
            Self::Service {
                source: MessageServiceError::Refused { pause, .. },
                ..
            } => *pause,
            Self::Browser(BrowserError::Later { asked, .. }) => RetryPause::at_least(*asked),
            Self::Browser(BrowserError::Refused { .. }) => RetryPause::Refused,
            _ => RetryPause::Growing,
        }
    }
}

/// The channels of the configuration, ready to send. The default has only the channel `page`.
#[derive(Default, ThreadSafe)]
pub struct Channels {
    pub options: Arc<NotificationOptions>,
    pub tests: TestRates,
    browsers: Option<UserBrowsers>,
}

impl Channels {
    pub fn new(options: Arc<NotificationOptions>) -> Self {
        Channels {
            browsers: options.push.clone().map(UserBrowsers::new),
            tests: TestRates::default(),
            options,
        }
    }

    pub(crate) async fn send_mail(
        &self,
        lane: MailLane,
        to: &str,
        mail: &OutgoingMail,
    ) -> Result<(), ChannelError> {
        Ok(self.options.mail()?.send(lane, to, mail).await?)
    }
}

impl RuleTransport for Channels {
    type Error = ChannelError;

    fn pause_after(&self, error: &ChannelError) -> RetryPause {
        error.pause()
    }

    async fn send(
        &self,
        node: &Node,
        rule: &SavedSettings<AlertRule>,
        due: &DueMessage,
    ) -> Result<(), ChannelError> {
        let (settings, to) = (&rule.settings, &due.recipient.to);
        let message = AlertMessage {
            rule: &settings.name,
            due,
            words: Wording::new(settings.language, settings.units, settings.zone()),
            dashboard_url: self.options.dashboard_url.as_deref(),
        };
        match due.recipient.channel {
            Channel::Page => Ok(page::keep(node, rule, due).await?),
            Channel::Mail => {
                let last = due
                    .listed
                    .last()
                    .map(|alert| (&alert.event_id, alert.ts_ms));
                let parts = (&rule.id, due.is_escalation, due.count, last);
                let mail = OutgoingMail {
                    identity: (due.count > 0).then(|| format!("{parts:?}")),
                    subject: message.subject(),
                    text: message.text(usize::MAX),
                    html: None,
                    csv: None,
                };
                let lane = MailLane::new(rule.tenant(), due.is_critical());
                self.send_mail(lane, to, &mail).await
            }
            Channel::Service => {
                let service = self.options.service(due.recipient.service.as_deref())?;
                let [subject, text] = [message.subject(), message.text(service.text_chars_max)]
                    .map(|text| without_markup(&text, message.dashboard_url));
                let sent = service.send(to, &subject, &text).await;
                sent.map_err(|source| ChannelError::Service {
                    name: service.name.clone(),
                    source,
                })
            }
            Channel::Browser => {
                let content = |browser: &PushSubscription, regions: &VisibleRegions| {
                    for_browser(settings, due, browser, regions)
                };
                let browsers = self.browsers.as_ref().ok_or(MissingChannel::Push)?;
                Ok(browsers.send(node, to, rule.tenant(), content).await?)
            }
        }
    }
}

/// The content of a notification, in the language of the browser. `None` if the user sees none of
/// the alerts.
fn for_browser(
    rule: &AlertRule,
    due: &DueMessage,
    browser: &PushSubscription,
    regions: &VisibleRegions,
) -> Option<Value> {
    let sees_all = regions.names().is_none()
        || (!rule.regions.is_empty() && rule.regions.iter().all(|region| regions.has(region)));
    let seen = match sees_all {
        true => due.clone(),
        false => due.with_only(|alert| regions.has(&alert.region))?,
    };
    let language = MessageLanguage::of_browser(&browser.language);
    let message = AlertMessage {
        rule: &rule.name,
        due: &seen,
        words: Wording::new(language, browser.units, rule.zone()),
        dashboard_url: None,
    };
    Some(json!({
        "title": message.subject(), "event_id": message.only().map(|alert| &alert.event_id),
        "count": seen.count, "language": browser.language, "units": browser.units,
    }))
}

/// Counts a message. `channel` is `report` for a report by mail.
pub(crate) fn count(channel: &'static str, result: &'static str) {
    counter(channel, result).increment(1);
}

pub(super) fn begin_at_zero() {
    for channel in ["browser", "mail", "page", "report", "service"] {
        for result in ["expired", "failed", "sent"] {
            counter(channel, result).increment(0);
        }
    }
}

fn counter(channel: &'static str, result: &'static str) -> metrics::Counter {
    metrics::counter!("meridian_notifications_total", "channel" => channel, "result" => result)
}
