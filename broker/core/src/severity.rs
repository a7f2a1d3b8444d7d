//! The severity of an alert: how urgently a person must see it.
//!
//! `meta group ─► **severities** ─► alerts that leave the node`. It follows from the type and the
//! reason of the alert. Each company can change the defaults.

use std::collections::HashMap;
use std::sync::Arc;

use meridian_auth::ClusterAccounts;
use meridian_geo_engine::CALLS_FOR_HELP;
use meridian_proto::v1;
use meridian_shard::facts::{self, ClusterFacts};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use AlertSeverity::{Critical, Info, Warning};

/// How urgently a person must see an alert.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum AlertSeverity {
    /// Needs no acknowledgement.
    Info,
    /// Is open until a dispatcher acknowledges it.
    #[default]
    Warning,
    /// Is sent at once, and stays in view until a dispatcher acknowledges it.
    Critical,
}

impl AlertSeverity {
    /// All severities, from the lowest.
    pub const ALL: [Self; 3] = [Info, Warning, Critical];

    /// Its name in events and in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Info => "info",
            Warning => "warning",
            Critical => "critical",
        }
    }

    /// The severity with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.as_str() == name)
    }
}

/// The severity of the alerts of one type, or of those among them with one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SeverityChoice {
    /// A type of alerts, such as `alarm`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A reason, such as `sos`, in upper or lower case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reason: Option<String>,
    /// The severity of these alerts.
    pub severity: AlertSeverity,
}

impl SeverityChoice {
    /// Whether the choice names exactly this type and this reason.
    #[must_use]
    pub fn is_for(&self, kind: &str, reason: Option<&str>) -> bool {
        let has_reason = match (&self.reason, reason) {
            (Some(own), Some(reason)) => own.eq_ignore_ascii_case(reason),
            (own, reason) => own.is_none() && reason.is_none(),
        };
        has_reason && self.kind == kind
    }
}

/// The types that describe the ordinary course of a day.
const INFO_TYPES: [&str; 7] = [
    "deviceMoving",
    "deviceStopped",
    "deviceOnline",
    "deviceOverspeedEnd",
    "ignitionOn",
    "ignitionOff",
    "proximityExit",
];

/// The defaults. An alert that none of them names is a warning.
#[must_use]
pub fn defaults() -> &'static [SeverityChoice] {
    static ALL: std::sync::LazyLock<Vec<SeverityChoice>> = std::sync::LazyLock::new(|| {
        let choice = |kind: &str, reason: Option<&str>, severity| SeverityChoice {
            kind: kind.to_owned(),
            reason: reason.map(str::to_owned),
            severity,
        };
        let critical = CALLS_FOR_HELP.map(|reason| choice("alarm", Some(reason), Critical));
        let info = INFO_TYPES.map(|kind| choice(kind, None, Info));
        critical.into_iter().chain(info).collect()
    });
    &ALL
}

/// The changes of one company, as the meta group stores them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CompanySeverities {
    /// `None` for the provider.
    pub tenant: Option<String>,
    /// They take the place of the defaults with the same type and reason.
    pub choices: Vec<SeverityChoice>,
}

/// The changes of all companies.
#[derive(Debug, Default)]
pub(crate) struct Severities {
    accounts: Arc<ClusterAccounts>,
    of_provider: Vec<SeverityChoice>,
    of_tenants: HashMap<String, Vec<SeverityChoice>>,
}

impl Severities {
    pub(crate) fn read(facts: &ClusterFacts, accounts: &Arc<ClusterAccounts>) -> Self {
        let mut all = Severities {
            accounts: Arc::clone(accounts),
            ..Severities::default()
        };
        let stored = facts.values_below(facts::SEVERITIES.to_owned());
        for company in stored.filter_map(|(_, value)| value.parsed()) {
            let CompanySeverities { tenant, choices } = Arc::unwrap_or_clone(company);
            match tenant {
                Some(tenant) => drop(all.of_tenants.insert(tenant, choices)),
                None => all.of_provider = choices,
            }
        }
        all
    }

    pub(crate) fn of(&self, alert: &v1::Alert) -> AlertSeverity {
        let own = match self.accounts.tenant_of_region(&alert.region) {
            Some(tenant) => self
                .of_tenants
                .get(&*tenant.name)
                .map_or(&[][..], Vec::as_slice),
            None => &self.of_provider,
        };
        decide(own, &alert.r#type, alert.reason())
    }
}

/// A choice with a reason comes first, so a company that lowers all alarms does not lower an SOS.
fn decide(own: &[SeverityChoice], kind: &str, reasons: &str) -> AlertSeverity {
    let chosen = |reason| {
        let mut all = own.iter().chain(defaults());
        Some(all.find(|choice| choice.is_for(kind, reason))?.severity)
    };
    let of_type = chosen(None).unwrap_or_default();
    // Traccar joins the alarms of one message with commas.
    let each = reasons
        .split(',')
        .map(|reason| chosen(Some(reason.trim())).unwrap_or(of_type));
    each.max().unwrap_or(of_type)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reason_comes_before_a_type_and_a_company_before_the_defaults() {
        let own: Vec<SeverityChoice> = serde_json::from_value(json!([
            {"type": "alarm", "severity": "info"},
            {"type": "alarm", "reason": "general", "severity": "warning"},
            {"type": "deviceOffline", "reason": "silent", "severity": "critical"},
        ]))
        .unwrap();
        for (kind, reason, by_default, changed) in [
            ("alarm", "sos", Critical, Critical),
            ("alarm", "SOS", Critical, Critical),
            ("alarm", "vibration, sos", Critical, Critical),
            ("alarm", "general", Critical, Warning),
            ("alarm", "vibration", Warning, Info),
            ("proximityEnter", "sos", Warning, Warning),
            ("deviceOffline", "silent", Warning, Critical),
            ("deviceStopped", "", Info, Info),
        ] {
            assert_eq!(decide(&[], kind, reason), by_default, "{kind} {reason}");
            assert_eq!(decide(&own, kind, reason), changed, "{kind} {reason}");
        }
    }
}
