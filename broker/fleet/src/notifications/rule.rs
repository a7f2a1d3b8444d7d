//! A rule: the alerts that it selects, their recipients, and the times of its messages.

use jiff::tz::TimeZone;
use meridian_geo_engine::AlertKind;
use meridian_proto::v1::Alert;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::mail::{MailError, read_address};
use super::options::{MissingChannel, NotificationOptions};
use super::quiet::{QuietHours, read_zone};
use super::vehicles::{KnownVehicle, VehicleChoice, is_allowed};
use super::words::MessageLanguage;
use crate::push::Units;
use crate::saved::{RuleMistake, SavedKind};

const RECIPIENTS_MAX: usize = 20;
const NAME_CHARS_MAX: usize = 100;
const ADDRESS_BYTES_MAX: usize = 254;
const DAY_S: u32 = 86_400;

/// Tells recipients of the alerts that meet all conditions. An empty list sets no condition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AlertRule {
    /// The name in messages. Required.
    pub name: String,
    /// A rule that is switched off sends nothing, and forgets the alerts that wait.
    pub enabled: bool,
    /// Types of alerts, such as `geofenceEnter`.
    pub types: Vec<String>,
    /// Ids of fences.
    pub fences: Vec<String>,
    /// Patterns of the ids or names of vehicles, regardless of case: `*` matches any characters.
    pub devices: Vec<String>,
    /// Groups of vehicles.
    pub groups: Vec<String>,
    /// Regions. Default: those that the user sees.
    pub regions: Vec<String>,
    /// From 1 to 20.
    pub recipients: Vec<RuleRecipient>,
    /// Shortest time between two messages to a recipient, seconds. The alerts of that time become
    /// one message.
    pub interval_s: u32,
    pub quiet: Option<QuietHours>,
    pub escalation: Option<Escalation>,
    /// Time zone of the quiet hours and of the times in messages, such as `Europe/Helsinki`.
    pub time_zone: String,
    pub language: MessageLanguage,
    pub units: Units,
}

/// Further recipients of the alerts that no user acknowledges in time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Escalation {
    /// Time after the first message about an alert, seconds.
    pub after_s: u32,
    pub recipients: Vec<RuleRecipient>,
}

/// The receiver of messages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleRecipient {
    pub channel: Channel,
    /// For the channel `service`: its name in the configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub service: Option<String>,
    /// A mail address, the name of the user of browsers, or the value of `{{to}}` for a service.
    #[serde(default)]
    pub to: String,
}

/// The way of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Channel {
    Mail,
    Browser,
    Service,
}

impl Default for AlertRule {
    fn default() -> Self {
        AlertRule {
            name: String::new(),
            enabled: true,
            types: Vec::new(),
            fences: Vec::new(),
            devices: Vec::new(),
            groups: Vec::new(),
            regions: Vec::new(),
            recipients: Vec::new(),
            interval_s: 300,
            quiet: None,
            escalation: None,
            time_zone: "UTC".to_owned(),
            language: MessageLanguage::default(),
            units: Units::default(),
        }
    }
}

impl SavedKind for AlertRule {
    const PREFIX: &'static str = facts::ALERT_RULE;
    const NOUN: &'static str = "rule";

    fn regions(&self) -> &[String] {
        &self.regions
    }

    fn set_regions(&mut self, regions: Vec<String>) {
        self.regions = regions;
    }
}

impl AlertRule {
    /// Checks the rule, also against the channels of the configuration.
    pub(super) fn check(&self, options: &NotificationOptions) -> Result<(), RuleMistake> {
        check_name(&self.name)?;
        let known = AlertKind::ALL.map(AlertKind::as_str);
        let is_unknown = |kind: &String| !known.contains(&kind.as_str());
        if let Some(at) = self.types.iter().position(is_unknown) {
            let detail = format!("must be one of {}", known.join(", "));
            return Err(RuleMistake::new(format!("/types/{at}"), detail));
        }
        check_recipients("/recipients", &self.recipients, options)?;
        check_seconds("/interval_s", self.interval_s)?;
        read_zone(&self.time_zone)?;
        self.quiet.iter().try_for_each(QuietHours::check)?;
        if let Some(escalation) = &self.escalation {
            check_seconds("/escalation/after_s", escalation.after_s)?;
            check_recipients("/escalation/recipients", &escalation.recipients, options)?;
        }
        Ok(())
    }

    pub(super) fn selects(&self, alert: &Alert, vehicle: &KnownVehicle) -> bool {
        let vehicles = VehicleChoice {
            devices: &self.devices,
            groups: &self.groups,
            regions: &self.regions,
        };
        is_allowed(&self.types, Some(&alert.r#type))
            && is_allowed(&self.fences, alert.fence.as_ref().map(|fence| &fence.id))
            && vehicles.has(vehicle)
    }

    /// The recipients of the escalation; none without one.
    pub(super) fn further_recipients(&self) -> &[RuleRecipient] {
        self.escalation.as_ref().map_or(&[], |of| &of.recipients)
    }

    /// A zone that this release does not know counts as UTC.
    pub(super) fn zone(&self) -> TimeZone {
        read_zone(&self.time_zone).unwrap_or(TimeZone::UTC)
    }
}

impl Channel {
    pub fn as_str(self) -> &'static str {
        match self {
            Channel::Mail => "mail",
            Channel::Browser => "browser",
            Channel::Service => "service",
        }
    }
}

impl RuleRecipient {
    pub fn by_mail(address: &str) -> Self {
        RuleRecipient {
            channel: Channel::Mail,
            service: None,
            to: address.to_owned(),
        }
    }

    fn check(&self, options: &NotificationOptions) -> Result<(), RecipientMistake> {
        if self.to.len() > ADDRESS_BYTES_MAX || self.to.contains(char::is_control) {
            return Err(RecipientMistake::NotOneLine);
        }
        match self.channel {
            Channel::Mail | Channel::Browser if self.service.is_some() => {
                Err(RecipientMistake::NeedlessService)
            }
            Channel::Mail => {
                options.mail()?;
                read_address(&self.to)?;
                Ok(())
            }
            Channel::Browser if options.push.is_none() => Err(MissingChannel::Push.into()),
            Channel::Browser => Ok(()),
            Channel::Service => match options.service(self.service.as_deref())?.needs_address() {
                true if self.to.is_empty() => Err(RecipientMistake::NoAddress),
                _ => Ok(()),
            },
        }
    }
}

/// Why the node cannot send to a recipient.
#[derive(Debug, thiserror::Error)]
enum RecipientMistake {
    #[error("must be one line of at most {ADDRESS_BYTES_MAX} bytes")]
    NotOneLine,
    #[error("may name a service only with the channel `service`")]
    NeedlessService,
    #[error("needs an address for this service")]
    NoAddress,
    #[error("is in the list twice")]
    Repeated,
    #[error(transparent)]
    Channel(#[from] MissingChannel),
    #[error(transparent)]
    Mail(#[from] MailError),
}

/// Checks the field `name`.
pub(crate) fn check_name(name: &str) -> Result<(), RuleMistake> {
    let is_too_long = name.chars().count() > NAME_CHARS_MAX;
    if name.trim().is_empty() || is_too_long || name.contains(char::is_control) {
        let detail = format!("must be one line of 1 to {NAME_CHARS_MAX} characters");
        return Err(RuleMistake::new("/name", detail));
    }
    Ok(())
}

/// Checks the list of recipients in a field.
pub(crate) fn check_recipients(
    field: &str,
    recipients: &[RuleRecipient],
    options: &NotificationOptions,
) -> Result<(), RuleMistake> {
    if !(1..=RECIPIENTS_MAX).contains(&recipients.len()) {
        let detail = format!("must have from 1 to {RECIPIENTS_MAX} recipients");
        return Err(RuleMistake::new(field, detail));
    }
    for (at, recipient) in recipients.iter().enumerate() {
        let checked = match recipients[..at].contains(recipient) {
            true => Err(RecipientMistake::Repeated),
            false => recipient.check(options),
        };
        checked.map_err(|error| RuleMistake::new(format!("{field}/{at}"), error.to_string()))?;
    }
    Ok(())
}

fn check_seconds(field: &str, seconds: u32) -> Result<(), RuleMistake> {
    let detail = format!("must be from 1 to {DAY_S} seconds");
    let is_valid = (1..=DAY_S).contains(&seconds);
    is_valid
        .then_some(())
        .ok_or(RuleMistake::new(field, detail))
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::FenceRef;

    use super::*;

    #[test]
    fn a_rule_selects_by_type_and_fence() {
        let rule = AlertRule {
            types: vec!["geofenceEnter".to_owned(), "alarm".to_owned()],
            fences: vec!["yard".to_owned()],
            ..AlertRule::default()
        };
        for (kind, fence, expected) in [
            ("geofenceEnter", Some("yard"), true),
            ("geofenceEnter", Some("port"), false),
            ("geofenceExit", Some("yard"), false),
            ("alarm", None, false),
        ] {
            let alert = Alert {
                r#type: kind.to_owned(),
                fence: fence.map(|id| FenceRef {
                    id: id.to_owned(),
                    ..Default::default()
                }),
                ..Default::default()
            };
            let vehicle = KnownVehicle::default();
            assert_eq!(rule.selects(&alert, &vehicle), expected, "{alert:?}");
            assert!(AlertRule::default().selects(&alert, &vehicle));
        }
    }
}
