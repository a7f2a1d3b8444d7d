//! The decisions of a backlog over time.

use std::ops::Range;

use super::super::quiet::QuietHours;
use super::super::rule::Escalation;
use super::*;

/// A rule with its backlog. Times are seconds after midnight.
struct Scene {
    rule: AlertRule,
    backlog: RuleBacklog,
    acknowledged: Vec<&'static str>,
    unreachable: &'static str,
}

fn scene(recipients: &[&str]) -> Scene {
    Scene {
        rule: AlertRule {
            recipients: recipients
                .iter()
                .map(|to| RuleRecipient::by_mail(to))
                .collect(),
            ..AlertRule::default()
        },
        backlog: RuleBacklog::default(),
        acknowledged: Vec::new(),
        unreachable: "",
    }
}

impl Scene {
    fn escalating(mut self, after_s: u32) -> Self {
        self.rule.escalation = Some(Escalation {
            after_s,
            recipients: vec![RuleRecipient::by_mail("chief")],
        });
        self
    }

    fn begin(&mut self, now_s: i64, offsets: Range<u64>) -> Vec<DueMessage> {
        let alert = |offset| PendingAlert {
            shard: "hel".to_owned(),
            place: AlertPlace { at_ms: 0, offset },
            rules: vec![String::new()],
            summary: AlertSummary {
                event_id: format!("hel-{offset}"),
                ..AlertSummary::default()
            },
        };
        let alerts: Vec<PendingAlert> = offsets.map(alert).collect();
        let pending: Vec<&PendingAlert> = alerts.iter().collect();
        let is_acknowledged = |id: &str| self.acknowledged.contains(&id);
        (self.backlog).advance(&self.rule, &pending, &is_acknowledged, 1000 * now_s)
    }

    /// The attempts at a time, each as its recipient and the number of its alerts.
    fn at(&mut self, now_s: i64, offsets: Range<u64>) -> String {
        let mut attempts = Vec::new();
        for message in self.begin(now_s, offsets) {
            assert_eq!(message.listed.len(), LISTED_MAX.min(message.count as usize));
            let to = &message.recipient.to;
            let result = (to != self.unreachable).then_some(());
            let result = result.ok_or_else(|| "down".to_owned());
            self.backlog.record(&message, result, 1000 * now_s);
            attempts.push(format!("{to} {}", message.count));
        }
        attempts.join(", ")
    }
}

#[test]
fn the_first_alert_leaves_at_once_and_the_next_ones_as_one_message() {
    let mut scene = scene(&["desk"]);
    assert_eq!(scene.at(0, 0..1), "desk 1");
    assert_eq!(scene.at(1, 1..201), "");
    assert_eq!(scene.at(299, 0..0), "");
    assert_eq!(scene.at(300, 0..0), "desk 200");
    assert_eq!(scene.at(900, 0..0), "");
    assert_eq!(scene.at(901, 201..202), "desk 1");
}

#[test]
fn alerts_that_the_sink_repeats_count_once() {
    let mut scene = scene(&["desk"]);
    assert_eq!(scene.at(0, 0..3), "desk 3");
    assert_eq!(scene.at(400, 1..4), "desk 1");
}

#[test]
fn a_message_without_a_result_is_sent_again() {
    let mut scene = scene(&["desk"]);
    assert_eq!(scene.begin(0, 0..2).len(), 1);
    assert_eq!(scene.at(4, 0..0), "");
    assert_eq!(scene.at(5, 0..0), "desk 2");
}

#[test]
fn a_failing_recipient_delays_no_other_and_catches_up() {
    let mut scene = scene(&["desk", "yard"]);
    scene.unreachable = "yard";
    assert_eq!(scene.at(0, 0..1), "desk 1, yard 1");
    assert_eq!(scene.at(5, 1..2), "yard 2");
    assert_eq!(scene.at(14, 0..0), "");
    assert_eq!(scene.backlog.failures()[0].recipient.to, "yard");
    scene.unreachable = "";
    assert_eq!(scene.at(15, 0..0), "yard 2");
    assert!(scene.backlog.failures().is_empty());
    assert_eq!(scene.at(300, 0..0), "desk 1");
}

#[test]
fn only_the_alerts_that_have_failed_for_a_day_are_given_up() {
    let mut scene = scene(&["desk"]);
    scene.unreachable = "desk";
    assert_eq!(scene.at(0, 0..1), "desk 1");
    assert_eq!(scene.at(86_400, 1..3), "desk 3");
    assert_eq!(scene.at(90_000, 0..0), "desk 2");
}

#[test]
fn a_corrected_address_gets_the_alerts_that_have_failed() {
    let mut scene = scene(&["dask"]);
    scene.unreachable = "dask";
    assert_eq!(scene.at(0, 0..2), "dask 2");
    scene.rule.recipients = vec![RuleRecipient::by_mail("desk")];
    assert_eq!(scene.at(1, 0..0), "desk 2");
    scene.rule.recipients.push(RuleRecipient::by_mail("yard"));
    assert_eq!(scene.at(900, 0..0), "");
}

#[test]
fn an_alert_that_is_acknowledged_during_the_pause_of_the_escalation_is_left_out() {
    let mut scene = scene(&["desk"]).escalating(60);
    assert_eq!(scene.at(0, 0..1), "desk 1");
    assert_eq!(scene.at(200, 1..2), "chief 1");
    assert_eq!(scene.at(300, 0..0), "desk 1");
    assert_eq!(scene.at(400, 0..0), "");
    scene.acknowledged = vec!["hel-1"];
    assert_eq!(scene.at(500, 0..0), "");
}

#[test]
fn only_open_alerts_escalate_and_only_once() {
    let mut scene = scene(&["desk"]).escalating(600);
    assert_eq!(scene.at(0, 0..3), "desk 3");
    scene.acknowledged = vec!["hel-1"];
    assert_eq!(scene.at(599, 0..0), "");
    assert_eq!(scene.at(600, 0..0), "chief 2");
    assert_eq!(scene.at(9000, 0..0), "");
}

#[test]
fn quiet_hours_hold_alerts_and_the_time_to_acknowledge_begins_with_the_message() {
    let mut scene = scene(&["desk"]).escalating(600);
    scene.rule.quiet = Some(QuietHours {
        from: "22:00".to_owned(),
        to: "01:00".to_owned(),
        days: Vec::new(),
    });
    assert_eq!(scene.at(0, 0..2), "");
    assert_eq!(scene.at(3599, 2..3), "");
    assert_eq!(scene.at(3600, 0..0), "desk 3");
    assert_eq!(scene.at(4199, 0..0), "");
    assert_eq!(scene.at(4200, 0..0), "chief 3");
}

#[test]
fn alerts_beyond_the_limit_escalate_early() {
    let mut scene = scene(&["desk"]).escalating(600);
    assert_eq!(scene.at(0, 0..502), "desk 502, chief 2");
    assert_eq!(scene.at(600, 0..0), "chief 500");
}
