//! A rule: the alerts that it selects, their recipients, and the times of its messages.

use jiff::tz::TimeZone;
use meridian_core::severity::AlertSeverity;
use meridian_geo_engine::AlertKind;
use meridian_proto::v1::Alert;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::hours::EventHours;
use super::options::NotificationOptions;
use super::quiet::{QuietHours, read_zone};
use super::recipient::{Channel, RuleRecipient, check_recipients};
use super::vehicles::{KnownVehicle, VehicleChoice, is_allowed};
use super::words::MessageLanguage;
use crate::push::Units;
use crate::saved::{RuleMistake, SavedKind};

const NAME_CHARS_MAX: usize = 100;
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
    // Release 0.3 cannot read a rule that has one of the next four members, even an empty one.
    /// Reasons of alerts, such as `sos`, regardless of case.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
    /// Reasons that are left out, such as `schedule_ended`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub except_reasons: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub severities: Vec<AlertSeverity>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hours: Option<EventHours>,
    /// Ids of fences.
    pub fences: Vec<String>,
    /// Patterns of the ids or names of vehicles, regardless of case: `*` matches any characters.
    pub devices: Vec<String>,
    /// Groups of vehicles, regardless of case.
    pub groups: Vec<String>,
    /// Regions. Default: those that the user sees.
    pub regions: Vec<String>,
    /// From 1 to 20.
    pub recipients: Vec<RuleRecipient>,
    /// Shortest time between two messages to a recipient, seconds. The alerts of that time become
    /// one message. Critical alerts wait neither for it nor for the end of quiet hours.
    pub interval_s: u32,
    pub quiet: Option<QuietHours>,
    pub escalation: Option<Escalation>,
    /// Time zone of `hours`, `quiet` and the times in messages, such as `Europe/Helsinki`.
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

impl Default for AlertRule {
    fn default() -> Self {
        AlertRule {
            name: String::new(),
            enabled: true,
            types: Vec::new(),
            reasons: Vec::new(),
            except_reasons: Vec::new(),
            severities: Vec::new(),
            hours: None,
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
        self.check_conditions()?;
        check_recipients("/recipients", &self.recipients, options)?;
        check_seconds("/interval_s", self.interval_s)?;
        self.quiet.iter().try_for_each(QuietHours::check)?;
        if let Some(escalation) = &self.escalation {
            check_seconds("/escalation/after_s", escalation.after_s)?;
            check_recipients("/escalation/recipients", &escalation.recipients, options)?;
        }
        Ok(())
    }

    /// Checks the members that select alerts.
    pub(super) fn check_conditions(&self) -> Result<(), RuleMistake> {
        let known = AlertKind::ALL.map(AlertKind::as_str);
        let is_unknown = |kind: &String| !known.contains(&kind.as_str());
        if let Some(at) = self.types.iter().position(is_unknown) {
            let detail = format!("must be one of {}", known.join(", "));
            return Err(RuleMistake::new(format!("/types/{at}"), detail));
        }
        for (field, reasons) in [
            ("reasons", &self.reasons),
            ("except_reasons", &self.except_reasons),
        ] {
            let is_wrong = |one: &String| one.is_empty() || one.trim() != one || one.contains(',');
            if let Some(at) = reasons.iter().position(is_wrong) {
                let detail = "must be one reason, such as sos, without a comma or outer spaces";
                return Err(RuleMistake::new(format!("/{field}/{at}"), detail));
            }
        }
        read_zone(&self.time_zone)?;
        self.hours.iter().try_for_each(EventHours::check)
    }

    /// Whether a node of release 0.3 would take the rule for missing, and drop its alerts.
    pub(super) fn needs_release_0_4(&self) -> bool {
        !self.reasons.is_empty()
            || !self.except_reasons.is_empty()
            || !self.severities.is_empty()
            || self.hours.is_some()
            || self.channels().any(|channel| channel == Channel::Page)
    }

    pub(super) fn vehicles(&self) -> VehicleChoice<'_> {
        VehicleChoice {
            devices: &self.devices,
            groups: &self.groups,
            regions: &self.regions,
        }
    }

    /// The size of the texts with which [`AlertRule::selects`] may compare an alert.
    pub(super) fn compared_bytes(&self) -> usize {
        let lists = [
            &self.types,
            &self.regions,
            &self.fences,
            &self.reasons,
            &self.except_reasons,
            &self.groups,
            &self.devices,
        ];
        lists.into_iter().flatten().map(|text| text.len() + 1).sum()
    }

    /// `alert` has its severity, and the vehicle of its time.
    pub(super) fn selects(&self, alert: &Alert) -> bool {
        let is_its = |severity: &AlertSeverity| severity.as_str() == alert.severity();
        is_allowed(&self.types, Some(&alert.r#type))
            && is_allowed(&self.regions, Some(&alert.region))
            && is_allowed(&self.fences, alert.fence.as_ref().map(|fence| &fence.id))
            && (self.severities.is_empty() || self.severities.iter().any(is_its))
            && self.selects_reason(alert.reason())
            && self.vehicles().has(&KnownVehicle::of_alert(alert))
            && self
                .hours
                .iter()
                .all(|hours| hours.has(alert.ts_ms, &self.zone()))
    }

    /// Trackers join alarms with commas. One that is left out does not hide an SOS beside it.
    fn selects_reason(&self, reasons: &str) -> bool {
        reasons.split(',').any(|reason| {
            let is_it = |one: &String| one.to_lowercase() == reason.trim().to_lowercase();
            (self.reasons.is_empty() || self.reasons.iter().any(is_it))
                && !self.except_reasons.iter().any(is_it)
        })
    }

    /// The channel of each recipient, also of the escalation.
    pub fn channels(&self) -> impl Iterator<Item = Channel> {
        let all = self.recipients.iter().chain(self.further_recipients());
        all.map(|recipient| recipient.channel)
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

/// Checks the field `name`.
pub(crate) fn check_name(name: &str) -> Result<(), RuleMistake> {
    let is_too_long = name.chars().count() > NAME_CHARS_MAX;
    if name.trim().is_empty() || is_too_long || name.contains(char::is_control) {
        let detail = format!("must be one line of 1 to {NAME_CHARS_MAX} characters");
        return Err(RuleMistake::new("/name", detail));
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
            assert_eq!(rule.selects(&alert), expected, "{alert:?}");
            assert!(AlertRule::default().selects(&alert));
        }
    }
}
