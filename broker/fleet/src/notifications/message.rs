//! The subject and the text of a message about alerts.

use super::backlog::DueMessage;
use super::pending::AlertSummary;
use super::words::Wording;

/// A link may be opened much later, so the page shows the alerts of a day.
const LOOK_BACK: &str = "hours=24";

/// A message in the words of its recipient. One without alerts is a test.
pub(super) struct AlertMessage<'a> {
    /// The name of the rule.
    pub(super) rule: &'a str,
    pub(super) due: &'a DueMessage,
    pub(super) words: Wording,
    pub(super) dashboard_url: Option<&'a str>,
}

impl AlertMessage<'_> {
    /// The alert of a message that has exactly one.
    pub(super) fn only(&self) -> Option<&AlertSummary> {
        self.due.listed.first().filter(|_| self.due.count == 1)
    }

    pub(super) fn subject(&self) -> String {
        match (self.only(), self.due.is_escalation) {
            (Some(alert), false) => self.sentence(alert),
            (Some(alert), true) => {
                let values = [("alert", &*self.sentence(alert))];
                self.words.text("message.stillOpen", &values)
            }
            (None, _) => self.introduction(),
        }
    }

    /// The text, with as many of the newest alerts as fit into `chars_max` characters.
    pub(super) fn text(&self, chars_max: usize) -> String {
        let mut texts = (1..=self.due.listed.len()).rev().map(|n| self.listing(n));
        texts
            .find(|text| text.chars().count() <= chars_max)
            .unwrap_or_else(|| self.subject().chars().take(chars_max).collect())
    }

    fn introduction(&self) -> String {
        let key = match (self.due.count, self.due.is_escalation) {
            (0, _) => "message.test",
            (_, false) => "message.alerts",
            (_, true) => "message.escalation",
        };
        let count = self.due.count.to_string();
        (self.words).text(key, &[("rule", self.rule), ("count", &count)])
    }

    /// The whole text with the last `count` alerts.
    fn listing(&self, count: usize) -> String {
        let listed = &self.due.listed[self.due.listed.len() - count..];
        let mut lines = vec![self.introduction(), String::new()];
        lines.extend(listed.iter().map(|alert| {
            let time = self.words.time(alert.ts_ms);
            format!("{time}  {}.", self.sentence(alert))
        }));
        lines.push(String::new());
        let earlier = self.due.count - count as u64;
        if earlier > 0 {
            let values = [("count", &*earlier.to_string())];
            lines.push(self.words.text("message.earlier", &values));
        }
        lines.push(self.words.zone_note());
        lines.extend(self.dashboard_url.map(|url| {
            let id = self.only().map_or("", |alert| &alert.event_id);
            let id: String = form_urlencoded::byte_serialize(id.as_bytes()).collect();
            format!("{url}/#/alerts/{id}?{LOOK_BACK}")
        }));
        lines.join("\n")
    }

    /// The same sentence as in the dashboard.
    fn sentence(&self, alert: &AlertSummary) -> String {
        let (words, kind) = (&self.words, &alert.kind);
        let has_fence = kind == "deviceOverspeed" && !alert.fence.is_empty();
        let detail = if has_fence { "fence" } else { &alert.reason };
        let keys = [format!("alert.{kind}.{detail}"), format!("alert.{kind}")];
        let key = keys.iter().find(|key| words.has(key));
        let speed = |mm_per_s: i64| words.speed(mm_per_s as f64 / 1000.0);
        let values: [(&str, &str); 8] = [
            ("type", kind.as_str()),
            ("device", &alert.vehicle),
            ("fence", &alert.fence),
            ("reason", &alert.reason),
            ("duration", &words.duration(alert.dwell_ms)),
            ("value", &speed(alert.value_mm_per_s)),
            ("limit", &speed(alert.limit_mm_per_s)),
            ("battery", &format!("{}\u{a0}%", alert.battery_pct)),
        ];
        words.text(key.map_or("alert.other", String::as_str), &values)
    }
}

#[cfg(test)]
mod tests {
    use meridian_geo_engine::AlertKind;

    use super::super::quiet::read_zone;
    use super::super::rule::RuleRecipient;
    use super::super::words::MessageLanguage::{self, De, En, Es, Fr};
    use super::*;
    use crate::push::Units;

    fn due(kind: &str, count: u64, listed: usize) -> DueMessage {
        let alert = AlertSummary {
            event_id: "hel#2-7".to_owned(),
            kind: kind.to_owned(),
            vehicle: "Truck {fence}".to_owned(),
            fence: "Yard".to_owned(),
            limit_mm_per_s: 13_889,
            value_mm_per_s: 20_000,
            ..AlertSummary::default()
        };
        DueMessage {
            recipient: RuleRecipient::by_mail("desk@example.com"),
            is_escalation: false,
            total: count,
            count,
            listed: vec![alert; listed],
        }
    }

    fn message(due: &DueMessage, language: MessageLanguage) -> AlertMessage<'_> {
        let zone = read_zone("Europe/Helsinki").unwrap();
        AlertMessage {
            rule: "Gate",
            due,
            words: Wording::new(language, Units::Metric, zone),
            dashboard_url: Some("https://fleet.example.com"),
        }
    }

    #[test]
    fn one_alert_is_its_own_subject_and_has_a_link() {
        let due = due("deviceOverspeed", 1, 1);
        let sentence = "Truck {fence} drove 72 km/h in Yard, where 50 km/h are allowed";
        assert_eq!(message(&due, En).subject(), sentence);
        let text = message(&due, En).text(usize::MAX);
        assert!(
            text.contains(&format!("1970-01-01 02:00  {sentence}.")),
            "{text}"
        );
        assert!(
            text.contains("https://fleet.example.com/#/alerts/hel%232-7?"),
            "{text}"
        );
    }

    #[test]
    fn each_kind_of_alert_has_a_sentence_in_each_language() {
        for kind in AlertKind::ALL.map(AlertKind::as_str) {
            for language in [En, De, Es, Fr] {
                let due = due(kind, 1, 1);
                let message = message(&due, language);
                assert!(message.words.has(&format!("alert.{kind}")), "{kind}");
                let text = message.text(usize::MAX).replace("Truck {fence}", "");
                assert!(!text.contains(['{', '|']), "{text}");
            }
        }
    }

    #[test]
    fn a_short_text_lists_fewer_alerts_and_counts_the_others() {
        let due = due("geofenceEnter", 200, 50);
        let message = message(&due, En);
        assert_eq!(message.subject(), "The rule “Gate” reports 200 alerts.");
        assert!(message.text(usize::MAX).contains("150 earlier alerts"));
        let short = message.text(300);
        let earlier = 200 - short.matches("entered").count();
        assert!(short.chars().count() <= 300 && earlier < 200, "{short}");
        assert!(short.contains(&format!("{earlier} earlier")), "{short}");
        assert_eq!(message.text(70), message.subject());
    }
}
