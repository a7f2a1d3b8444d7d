//! The decisions of a backlog over time.

use std::ops::Range;

use super::super::quiet::QuietHours;
use super::super::recipient::Channel;
use super::super::retry::RetryPause;
use super::super::rule::Escalation;
use super::super::summary::{CriticalDetails, count_of};
use super::*;

/// A rule with its backlog. Times are seconds after midnight.
struct Scene<const CRITICAL: bool> {
    rule: AlertRule,
    backlog: RuleBacklog<CRITICAL>,
    /// The device of the alert with an offset.
    device: fn(u64) -> u64,
    delivered: Vec<DueMessage>,
    acknowledged: Vec<&'static str>,
    unreachable: &'static str,
    /// Each server refuses a message that names one of these devices.
    refused: &'static [&'static str],
    pause: RetryPause,
}

fn scene(recipients: &[&str]) -> Scene<false> {
    scene_of(recipients)
}

fn scene_of<const CRITICAL: bool>(recipients: &[&str]) -> Scene<CRITICAL> {
    Scene {
        rule: AlertRule {
            recipients: recipients
                .iter()
                .map(|to| RuleRecipient::by_mail(to))
                .collect(),
            ..AlertRule::default()
        },
        backlog: RuleBacklog::default(),
        device: |offset| offset,
        delivered: Vec::new(),
        acknowledged: Vec::new(),
        unreachable: "",
        refused: &[],
        pause: RetryPause::Growing,
    }
}

impl<const CRITICAL: bool> Scene<CRITICAL> {
    fn escalating(mut self, after_s: u32) -> Self {
        self.rule.escalation = Some(Escalation {
            after_s,
            recipients: vec![RuleRecipient::by_mail("chief")],
        });
        self
    }

    fn alert(&self, offset: u64) -> PendingAlert {
        PendingAlert {
            shard: "hel".to_owned(),
            place: AlertPlace { at_ms: 0, offset },
            rules: vec![String::new()],
            withdrawn_from: Vec::new(),
            summary: AlertSummary {
                event_id: format!("hel-{offset}"),
                device: (self.device)(offset).to_string(),
                critical: CRITICAL.then(CriticalDetails::default),
                ..AlertSummary::default()
            },
        }
    }

    fn begin(&mut self, now_s: i64, offsets: Range<u64>) -> Vec<DueMessage> {
        let alerts = Vec::from_iter(offsets.map(|offset| self.alert(offset)));
        self.advance(now_s, &alerts)
    }

    fn advance(&mut self, now_s: i64, alerts: &[PendingAlert]) -> Vec<DueMessage> {
        self.backlog.advance(&BacklogFacts {
            rule: &self.rule,
            pending: &Vec::from_iter(alerts),
            is_acknowledged: &|id| self.acknowledged.contains(&id),
            is_busy: &|_| false,
            now_ms: 1000 * now_s,
        })
    }

    /// By device, the number of alerts that the lines to a recipient have named.
    fn named(&self, to: &str) -> BTreeMap<u64, u64> {
        let mut counts = BTreeMap::new();
        let messages = self.delivered.iter().filter(|one| one.recipient.to == to);
        for line in messages.flat_map(|one| &one.listed) {
            *counts.entry(line.device.parse().unwrap()).or_default() += line.count();
        }
        counts
    }

    /// The attempts at a time, each as its recipient and the number of its alerts.
    fn at(&mut self, now_s: i64, offsets: Range<u64>) -> String {
        let mut attempts = Vec::new();
        for message in self.begin(now_s, offsets) {
            let (to, lines) = (&message.recipient.to, &message.listed);
            assert!(count_of(lines) == message.count || lines.len() == 500 || to == "slow");
            let is_refused = lines
                .iter()
                .any(|line| self.refused.contains(&&*line.device));
            let error = (to == self.unreachable || is_refused).then(|| FailedAttempt {
                cause: "down".to_owned(),
                pause: self.pause,
            });
            self.backlog.record(&message, error.as_ref(), 1000 * now_s);
            attempts.push(format!("{to} {}", message.count));
            self.delivered.extend(error.is_none().then_some(message));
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

#[test]
fn a_flood_displaces_no_vehicle_at_any_pace_of_the_recipients() {
    let mut scene = scene(&["desk", "yard"]);
    scene.device = |offset| if offset % 1000 == 7 { offset } else { 0 };
    for step in 0..30 {
        scene.unreachable = ["yard", "yard", "desk", "", "yard"][step as usize % 5];
        scene.at(70 * step as i64, 100 * step..100 * (step + 1));
    }
    scene.unreachable = "";
    scene.at(9000, 0..0);
    for to in ["desk", "yard"] {
        assert_eq!(
            scene.named(to),
            [(0, 2997), (7, 1), (1007, 1), (2007, 1)].into()
        );
    }
}

#[test]
fn a_critical_alert_and_its_escalation_wait_for_no_pause_and_never_expire() {
    let mut scene = scene_of::<true>(&["desk"]).escalating(60);
    scene.rule.quiet = Some(QuietHours {
        from: "22:00".to_owned(),
        to: "01:00".to_owned(),
        days: Vec::new(),
    });
    assert_eq!(scene.at(0, 0..1), "desk 1");
    scene.unreachable = "desk";
    assert_eq!(scene.at(1, 1..2), "desk 1");
    assert_eq!(scene.at(61, 0..0), "desk 1, chief 2");
    assert_eq!(scene.at(90_000, 0..0), "desk 1");
    scene.unreachable = "";
    assert_eq!(scene.at(90_005, 2..3), "desk 1");
    assert_eq!(scene.at(90_005, 0..0), "desk 1");
    assert_eq!(scene.named("desk"), once_each(0..3));
}

fn once_each(devices: impl IntoIterator<Item = u64>) -> BTreeMap<u64, u64> {
    devices.into_iter().map(|device| (device, 1)).collect()
}

#[test]
fn critical_alerts_that_a_server_refuses_block_no_others_and_are_kept() {
    for channel in [Channel::Mail, Channel::Service, Channel::Browser] {
        let mut scene = scene_of::<true>(&["desk"]);
        scene.rule.recipients[0].channel = channel;
        scene.refused = &["0", "1", "3"];
        for now_s in 0..120 {
            scene.at(now_s, 0..5);
        }
        scene.at(125, 5..6);
        assert_eq!(scene.named("desk"), once_each([2, 4, 5]), "{channel:?}");
        scene.backlog.erase(&|alert| alert.device == "1");
        scene.rule.recipients = vec![RuleRecipient::by_mail("yard")];
        scene.refused = &[];
        for now_s in 126..130 {
            scene.at(now_s, 0..0);
        }
        assert_eq!(scene.named("yard"), once_each([0, 3]), "{channel:?}");
    }
}

#[test]
fn each_critical_alert_of_a_long_outage_is_told_once() {
    for channel in [Channel::Mail, Channel::Service] {
        let mut scene = scene_of::<true>(&["desk"]);
        scene.rule.recipients[0].channel = channel;
        for step in 0..200 {
            scene.unreachable = if step < 100 { "desk" } else { "" };
            scene.at(3600 * step as i64, 0..step.min(60));
        }
        assert_eq!(scene.named("desk"), once_each(0..60), "{channel:?}");
    }
}

#[test]
fn a_flood_that_would_delay_other_rules_waits_only_for_quick_recipients() {
    let mut scene = scene_of::<true>(&["desk", "slow", "broken"]);
    scene.rule.recipients[1].channel = Channel::Service;
    scene.unreachable = "broken";
    for now_s in 0..12 {
        scene.at(now_s, 0..4000);
    }
    assert_eq!(scene.named("desk"), once_each(0..4000));
}

#[test]
fn a_flood_of_critical_alerts_waits_for_room_but_not_for_a_broken_recipient() {
    let mut scene = scene_of::<true>(&["desk", "phone", "broken"]).escalating(1);
    scene.rule.recipients[1].channel = Channel::Service;
    scene.unreachable = "broken";
    assert_eq!(scene.at(0, 0..520), "desk 500, phone 1, broken 500");
    for now_s in 1..520 {
        scene.at(now_s, 500..520);
    }
    for to in ["desk", "phone", "chief"] {
        assert_eq!(
            scene.named(to),
            (0..520).map(|device| (device, 1)).collect()
        );
    }
}

#[test]
fn an_alert_that_is_withdrawn_and_added_again_is_told_once() {
    for (device, minutes, is_late, expected) in [
        ("0", 0, true, 0),
        ("0", -3, true, 0),
        ("0", 60, true, 1),
        ("1", 0, true, 1),
        ("0", 3, false, 1),
    ] {
        let mut scene = scene(&["desk"]);
        scene.device = |_| 0;
        assert_eq!(scene.at(0, 0..1), "desk 1");
        let (mut withdrawal, mut again) = (scene.alert(1), scene.alert(2));
        withdrawal.withdrawn_from = std::mem::take(&mut withdrawal.rules);
        again.summary.device = device.to_owned();
        (again.summary.ts_ms, again.summary.is_late) = (minutes * 60_000, is_late);
        assert_eq!(scene.advance(400, &[withdrawal]), []);
        assert_eq!(
            scene.advance(800, &[again]).len(),
            expected,
            "{device} {minutes}"
        );
    }
}

#[test]
fn an_erasure_during_a_message_removes_only_the_alerts_of_its_device() {
    let mut scene = scene(&["desk"]).escalating(60);
    scene.device = |offset| offset % 2;
    let under_way = scene.begin(0, 0..4);
    assert_eq!(scene.at(1, 4..10), "");
    scene.backlog.erase(&|alert| alert.device == "1");
    scene.backlog.record(&under_way[0], None, 2000);
    assert_eq!(scene.at(400, 0..0), "desk 3, chief 2");
    assert_eq!(scene.named("desk"), [(0, 3)].into());
}

/// The seconds of the attempts to send one alert, within 70 minutes.
fn times_of_attempts<const CRITICAL: bool>(pause: RetryPause) -> Vec<i64> {
    let mut scene = scene_of::<CRITICAL>(&["desk"]);
    (scene.unreachable, scene.pause) = ("desk", pause);
    let is_attempt = |now_s: &i64| {
        let attempts = scene.at(*now_s, 0..1);
        assert_eq!(scene.backlog.failures().len(), 1, "a pause is a problem");
        !attempts.is_empty()
    };
    (0..4200).filter(is_attempt).collect()
}

#[test]
fn the_answer_of_the_server_decides_the_pause() {
    let (asked, refused) = (RetryPause::Asked { ms: 2_000_000 }, RetryPause::Refused);
    assert_eq!(times_of_attempts::<false>(asked), [0, 2000, 4000]);
    assert_eq!(times_of_attempts::<true>(asked), [0, 2000, 4000]);
    assert_eq!(times_of_attempts::<false>(refused), [0, 3600]);
    assert_eq!(
        times_of_attempts::<true>(refused),
        [0, 5, 15, 20, 30, 50, 90, 170, 330, 3930]
    );
}

#[test]
fn a_new_critical_alert_does_not_wait_for_the_hour_of_a_refused_one() {
    let mut scene = scene_of::<true>(&["desk"]);
    (scene.refused, scene.pause) = (&["0"], RetryPause::Refused);
    for now_s in 0..1000 {
        scene.at(now_s, 0..1);
    }
    scene.at(1000, 1..2);
    assert_eq!(scene.named("desk"), BTreeMap::from([(1, 1)]));
}

#[test]
fn a_new_alert_escalates_in_time_while_the_first_recipient_is_in_a_long_pause() {
    fn check<const CRITICAL: bool>(scene: Scene<CRITICAL>) {
        let mut scene = scene.escalating(60);
        (scene.unreachable, scene.pause) = ("desk", RetryPause::Asked { ms: 3_600_000 });
        assert_eq!(scene.at(0, 0..1), "desk 1");
        assert_eq!(scene.at(60, 0..0), "chief 1");
        assert_eq!(scene.at(400, 1..2), "");
        assert_eq!(scene.at(460, 0..0), "chief 1");
    }
    check(scene_of::<true>(&["desk"]));
    check(scene(&["desk"]));
}

#[test]
fn a_withdrawn_alert_escalates_only_if_it_returns_and_stays_open() {
    for (returns, acknowledged, expected) in [
        (false, "", ""),
        (true, "hel-0", ""),
        (true, "hel-2", ""),
        (true, "", "chief 1"),
    ] {
        let mut scene = scene(&["desk"]).escalating(600);
        scene.device = |_| 0;
        assert_eq!(scene.at(0, 0..1), "desk 1");
        let (mut withdrawal, mut again) = (scene.alert(1), scene.alert(2));
        withdrawal.withdrawn_from = std::mem::take(&mut withdrawal.rules);
        withdrawal.summary = scene.alert(0).summary;
        again.summary.is_late = true;
        let corrections = [withdrawal, again];
        assert_eq!(
            scene.advance(100, &corrections[..=usize::from(returns)]),
            []
        );
        scene.acknowledged = vec![acknowledged];
        assert_eq!(scene.at(600, 0..0), expected, "{returns} {acknowledged}");
    }
}

#[test]
fn a_refused_alert_is_given_up_in_spite_of_daily_quiet_hours() {
    let mut scene = scene(&["desk"]);
    scene.rule.quiet = Some(QuietHours {
        from: "22:00".to_owned(),
        to: "06:00".to_owned(),
        days: Vec::new(),
    });
    (scene.refused, scene.pause) = (&["0"], RetryPause::Refused);
    assert_eq!(scene.at(7 * 3600, 0..1), "desk 1");
    assert_eq!(scene.at(10 * 3600, 1..2), "desk 2");
    // A day of failures, and one night.
    (11..39).for_each(|hour| drop(scene.at(hour * 3600, 0..0)));
    assert!(scene.named("desk").is_empty());
    (39..45).for_each(|hour| drop(scene.at(hour * 3600, 0..0)));
    assert_eq!(scene.named("desk"), BTreeMap::from([(1, 1)]));
}
