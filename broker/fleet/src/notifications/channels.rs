//! Gives a message to the channel of its recipient.

use std::sync::Arc;

use meridian_auth::VisibleRegions;
use meridian_node::node::Node;
use serde_json::{Value, json};

use super::NotificationOptions;
use super::backlog::DueMessage;
use super::mail::{MailServer, OutgoingMail};
use super::message::AlertMessage;
use super::rule::{AlertRule, Channel, RuleRecipient};
use super::service::MessageService;
use super::words::{MessageLanguage, Wording};
use crate::push::{PushOptions, PushSubscription, UserBrowsers};
use crate::saved::SavedSettings;

const NO_PUSH: &str = "needs Web Push: an administrator sets push.key_file, on all nodes";

impl NotificationOptions {
    /// The mail server, or the reason why there is none.
    pub fn mail(&self) -> Result<&MailServer, String> {
        let missing = "needs a mail server: an administrator sets notifications.mail, on all nodes";
        self.mail.as_ref().ok_or_else(|| missing.to_owned())
    }

    pub(super) fn push(&self) -> Result<&Arc<PushOptions>, String> {
        self.push.as_ref().ok_or_else(|| NO_PUSH.to_owned())
    }

    pub(super) fn service(
        &self,
        recipient: &RuleRecipient,
    ) -> Result<&Arc<MessageService>, String> {
        let name = recipient.service.as_deref().unwrap_or_default();
        self.services.get(name).ok_or_else(|| {
            format!(
                "needs the service `{name}`: an administrator adds it to notifications.services"
            )
        })
    }
}

/// The channels of the configuration, ready to send.
pub struct Channels {
    pub options: Arc<NotificationOptions>,
    browsers: Option<UserBrowsers>,
}

impl Channels {
    pub fn new(options: Arc<NotificationOptions>) -> Self {
        Channels {
            browsers: options.push.clone().map(UserBrowsers::new),
            options,
        }
    }

    /// Sends a message without alerts, which says that it is a test.
    ///
    /// # Errors
    /// The reason why it was not delivered.
    pub async fn test(
        &self,
        node: &Node,
        rule: &SavedSettings<AlertRule>,
        recipient: &RuleRecipient,
    ) -> Result<(), String> {
        let test = DueMessage {
            recipient: recipient.clone(),
            is_escalation: false,
            total: 0,
            count: 0,
            listed: Vec::new(),
        };
        self.send(node, rule, &test).await
    }

    pub(super) async fn send(
        &self,
        node: &Node,
        rule: &SavedSettings<AlertRule>,
        due: &DueMessage,
    ) -> Result<(), String> {
        let (settings, to) = (&rule.settings, &due.recipient.to);
        let message = AlertMessage {
            rule: &settings.name,
            due,
            words: Wording::new(settings.language, settings.units, settings.zone()),
            dashboard_url: self.options.dashboard_url.as_deref(),
        };
        match due.recipient.channel {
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
                self.options.mail()?.send(to, &mail).await
            }
            Channel::Service => {
                let service = Arc::clone(self.options.service(&due.recipient)?);
                let text = message.text(service.text_chars_max);
                service.send(to, &message.subject(), &text).await
            }
            Channel::Browser => {
                let content = |browser: &PushSubscription, regions: &VisibleRegions| {
                    for_browser(settings, due, browser, regions)
                };
                let browsers = self.browsers.as_ref().ok_or(NO_PUSH)?;
                browsers.send(node, (to, rule.tenant()), content).await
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
    let mut seen = due.clone();
    let sees_all = regions.names().is_none()
        || (!rule.regions.is_empty() && rule.regions.iter().all(|region| regions.has(region)));
    if due.count > 0 && !sees_all {
        seen.listed.retain(|alert| regions.has(&alert.region));
        seen.count = Some(seen.listed.len() as u64).filter(|count| *count > 0)?;
    }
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
    for channel in ["browser", "mail", "report", "service"] {
        for result in ["expired", "failed", "sent"] {
            counter(channel, result).increment(0);
        }
    }
}

fn counter(channel: &'static str, result: &'static str) -> metrics::Counter {
    metrics::counter!("meridian_notifications_total", "channel" => channel, "result" => result)
}
