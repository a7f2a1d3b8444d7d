//! The subject and the text of a message about alerts.

use super::queue::DueMessage;
use super::summary::{AlertSummary, count_of, merged};
use super::words::Wording;

/// A link may be opened much later, so the page shows the alerts of a day.
const LOOK_BACK: &str = "hours=24";
/// A subject names further alerts while it stays within this length, which is that of an SMS.
const SUBJECT_CHARS_MAX: usize = 160;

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
        let alert = match &self.due.listed[..] {
            [alert] if self.due.count == 1 || self.due.is_critical() => alert,
            _ => return self.subject_of_bundle(),
        };
        let mut parts = vec![self.with_details(alert)];
        // A reader of the subject alone would take an old alert for a present one.
        if alert.is_late || self.due.is_critical() {
            let time = self.words.time(alert.ts_ms);
            parts.push(self.words.text("message.time", &[("value", &time)]));
        }
        parts.extend(self.earlier(&self.due.listed));
        let subject = parts.join(". ");
        match self.due.is_escalation {
            true => self.words.text("message.stillOpen", &[("alert", &subject)]),
            false => subject,
        }
    }

    fn subject_of_bundle(&self) -> String {
        let mut subject = self.introduction();
        for (at, alert) in merged(&self.due.listed).iter().enumerate() {
            let longer = format!("{subject} {}.", self.with_marks(alert));
            if at > 0 && longer.chars().count() + " ...".len() > SUBJECT_CHARS_MAX {
                return subject + " ...";
            }
            subject = longer;
        }
        subject
    }

    /// The text in at most `chars_max` characters. If it is too long, alerts with the same subject
    /// share a line, and then the first lines are left out.
    pub(super) fn text(&self, chars_max: usize) -> String {
        let fitting = |lines: &[AlertSummary]| {
            let text = self.listing(lines);
            (!lines.is_empty() && text.chars().count() <= chars_max).then_some(text)
        };
        let shortened = || {
            let lines = merged(&self.due.listed);
            let ends = (0..lines.len()).rev().map(|start| &lines[start..]);
            fitting(&lines).or_else(|| ends.map_while(fitting).last())
        };
        let text = fitting(&self.due.listed).or_else(shortened);
        text.unwrap_or_else(|| self.subject().chars().take(chars_max).collect())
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

    /// The sentence that counts the alerts for which `listed` has no line.
    fn earlier(&self, listed: &[AlertSummary]) -> Option<String> {
        let count = self.due.count.saturating_sub(count_of(listed));
        (count > 0).then(|| {
            self.words
                .text("message.earlier", &[("count", &count.to_string())])
        })
    }

    /// The whole text with these lines, in the order of their times.
    fn listing(&self, listed: &[AlertSummary]) -> String {
        let mut by_time = Vec::from_iter(listed);
        by_time.sort_by_key(|alert| alert.ts_ms);
        let mut lines = vec![self.introduction(), String::new()];
        lines.extend(by_time.iter().map(|alert| {
            let time = self.words.time(alert.ts_ms);
            format!("{time}  {}.", self.with_details(alert))
        }));
        lines.push(String::new());
        lines.extend(self.earlier(listed));
        lines.push(self.words.zone_note());
        lines.extend(self.dashboard_url.map(|url| {
            let id = self.only().map_or("", |alert| &alert.event_id);
            let id: String = form_urlencoded::byte_serialize(id.as_bytes()).collect();
            format!("{url}/#/alerts/{id}?{LOOK_BACK}")
        }));
        lines.join("\n")
    }

    fn with_details(&self, alert: &AlertSummary) -> String {
        let details = alert.critical.iter().flat_map(|of| {
            let place = match of.place_ms {
                Some(ms) => format!("{}, {}", of.place, self.words.time(ms)),
                None => of.place.clone(),
            };
            [
                ("message.plate", of.plate.clone()),
                ("message.driver", of.driver.clone()),
                ("message.place", place),
            ]
        });
        let known = details.filter(|(_, value)| !value.is_empty());
        let mut parts = vec![self.with_marks(alert)];
        parts.extend(known.map(|(key, value)| self.words.text(key, &[("value", &value)])));
        parts.join(". ")
    }

    fn with_marks(&self, alert: &AlertSummary) -> String {
        let (mut text, count) = (self.sentence(alert), alert.count().to_string());
        for (key, applies) in [
            ("message.times", alert.repeats > 0),
            ("message.late", alert.is_late),
        ] {
            if applies {
                text = self.words.text(key, &[("alert", &text), ("count", &count)]);
            }
        }
        text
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
    use super::super::recipient::RuleRecipient;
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
        let mut due = due("geofenceEnter", 200, 50);
        due.listed[0].vehicle = "Van".to_owned();
        let short = message(&due, En).text(300);
        assert!(
            short.contains("Van entered") && short.contains("(49 times)"),
            "{short}"
        );
        for (number, alert) in due.listed.iter_mut().enumerate() {
            alert.vehicle = format!("Van {number}");
        }
        let message = message(&due, En);
        let subject = message.subject();
        assert!(subject.starts_with("The rule “Gate” reports 200 alerts. Van 0 entered Yard."));
        assert!(subject.chars().count() <= SUBJECT_CHARS_MAX, "{subject}");
        assert!(message.text(usize::MAX).contains("150 earlier alerts"));
        let short = message.text(300);
        let earlier = 200 - short.matches("entered").count();
        assert!(short.chars().count() <= 300 && earlier < 200, "{short}");
        assert!(short.contains(&format!("{earlier} earlier")), "{short}");
        assert_eq!(
            message.text(70),
            String::from_iter(subject.chars().take(70))
        );
    }
}
