//! Rules tell their recipients of each critical alarm among a flood of others, while the leaders of
//! `meta` and of the region fail.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use fastrand::Rng;
use futures::FutureExt as _;
use meridian_auth::Scope;
use meridian_fleet::notifications::{
    self, AlertRule, DueMessage, MailConnection, MailSecurity, MailServer, NotificationOptions,
    RuleRecipient, RuleTransport,
};
use meridian_fleet::saved::SavedSettings;
use meridian_node::node::Node;
use meridian_shard::{META_GROUP, log};
use meridian_simulation::clients::Environment;
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::{Defect, Plan};
use meridian_simulation::sim::{CLIENTS, MS, Nanos, SECOND, Sim};
use parking_lot::Mutex;

use crate::support::device::Tracker;
use crate::support::failovers::{self, Failovers, REGION, TARGETS, call, events, leader, wait};
use crate::support::{WAIT_MAX, alert_feed};

const DEVICES: [&str; 3] = ["truck-1", "truck-2", "van-1"];
/// Each device raises two alarms for each fault, of which one is critical.
const FAULTS: usize = 6;
/// The device of the flood. Its reasons differ, so that no two alarms share a line.
const NOISY: &str = "noisy";
/// Its alarms for each fault. In most runs, they are more than a backlog has lines.
const BURST_MAX: usize = 250;

struct Rule {
    id: &'static str,
    /// The rule selects the devices whose names begin with this.
    prefix: &'static str,
    /// With a pause that outlasts the run, only the critical alarms must arrive.
    interval_s: u32,
    recipients: &'static [&'static str],
}

const RULES: [Rule; 2] = [
    Rule {
        id: "all",
        prefix: "",
        interval_s: 86_400,
        recipients: &["desk@example.com", "night@example.com"],
    },
    Rule {
        id: "vans",
        prefix: "van",
        interval_s: 1,
        recipients: &["vans@example.com"],
    },
];

/// A transport that takes time, and fails now and then.
struct Post {
    sim: Arc<Sim>,
    state: Mutex<PostState>,
}

struct PostState {
    rng: Rng,
    may_fail: bool,
    /// By node, the time at which its last message is through.
    busy_until: BTreeMap<u64, Nanos>,
    /// By recipient, the event ids of the alerts.
    delivered: BTreeMap<String, BTreeSet<String>>,
}

impl Post {
    fn is_sending(&self, node: &Node) -> bool {
        self.state.lock().busy_until.get(&node.id.0) > Some(&self.sim.now())
    }
}

impl RuleTransport for Post {
    type Error = io::Error;

    async fn send(
        &self,
        node: &Node,
        _: &SavedSettings<AlertRule>,
        due: &DueMessage,
    ) -> io::Result<()> {
        let until = self.sim.now() + self.state.lock().rng.u64(10 * MS..800 * MS);
        self.state.lock().busy_until.insert(node.id.0, until);
        self.sim.sleep_until(until).await;
        let mut state = self.state.lock();
        if state.may_fail && state.rng.u8(..5) == 0 {
            return Err(io::Error::other("the mail server is busy"));
        }
        let delivered = state.delivered.entry(due.recipient.to.clone()).or_default();
        delivered.extend(due.event_ids().map(str::to_owned));
        Ok(())
    }
}

#[derive(Default)]
struct Alarms {
    /// The number of alarms that each device is to have raised by now.
    due: usize,
    /// The reasons of the acknowledged alarms. Each begins with the name of its device.
    acknowledged: Vec<String>,
}

async fn raise_alarms(environment: Environment, name: &str, alarms: Arc<Mutex<Alarms>>) {
    let sim = &environment.cluster.sim;
    let mut rng = sim.rng(name);
    let mut tracker = Tracker::connect(&environment, REGION, name).await;
    for number in 0..1_000_000 {
        while number >= alarms.lock().due {
            sim.sleep(100 * MS).await;
        }
        sim.sleep(rng.u64(..2 * SECOND)).await;
        let cause = ["sos", "door"][number % 2];
        let (ts, reason) = (1_764_000_000 + number, format!("{name}-{number},{cause}"));
        let fix = format!(r#"{{"ts":{ts},"lat":50,"lon":25,"alarm":"{reason}"}}"#);
        tracker.send(&fix).await;
        alarms.lock().acknowledged.push(reason);
    }
}

async fn flood(environment: Environment, alarms: Arc<Mutex<Alarms>>) {
    let sim = &environment.cluster.sim;
    let mut rng = sim.rng(NOISY);
    let mut tracker = Tracker::connect(&environment, REGION, NOISY).await;
    let mut times = 1_764_000_000_u64..;
    for burst in 0..FAULTS {
        while 2 * burst >= alarms.lock().due {
            sim.sleep(100 * MS).await;
        }
        sim.sleep(rng.u64(..2 * SECOND)).await;
        let fix = |ts| format!(r#"{{"ts":{ts},"lat":50,"lon":25,"alarm":"{NOISY}-{ts}"}}"#);
        let fixes = Vec::from_iter(times.by_ref().take(rng.usize(1..BURST_MAX)).map(fix));
        tracker.send(&format!("[{}]", fixes.join(","))).await;
    }
}

async fn save_rules(node: Arc<Node>) {
    // Only the check of a rule needs a mail server. No connection is opened.
    let connection = MailConnection {
        host: "mail.invalid".to_owned(),
        port: 25,
        security: MailSecurity::None,
        ca: None,
    };
    let options = NotificationOptions {
        mail: Some(MailServer::new(connection, "fleet@example.com", None).unwrap()),
        ..NotificationOptions::default()
    };
    for rule in &RULES {
        let settings = AlertRule {
            name: rule.id.to_owned(),
            types: vec!["alarm".to_owned()],
            devices: vec![format!("{}*", rule.prefix)],
            recipients: Vec::from_iter(rule.recipients.iter().map(|to| RuleRecipient::by_mail(to))),
            interval_s: rule.interval_s,
            ..AlertRule::default()
        };
        let saved = notifications::save_rule(&node, Scope::cluster(), &options, rule.id, settings);
        saved.await.unwrap();
    }
}

fn violations(node: &Node, alarms: &Alarms, post: &PostState) -> Vec<String> {
    let mut reasons = BTreeMap::new();
    for (_, event) in events(node, 0) {
        if let Some(log::event::Body::Alert(alert)) = &event.body {
            reasons.insert(alert.event_id.clone(), alert.reason().to_owned());
        }
    }
    let mut violations = Vec::new();
    if alarms.acknowledged.len() < alarms.due * DEVICES.len() {
        violations.push("an alarm is never acknowledged".to_owned());
    }
    if !reasons.values().any(|reason| reason.starts_with(NOISY)) {
        violations.push("the flood has raised no alarm".to_owned());
    }
    for rule in &RULES {
        let all = alarms.acknowledged.iter();
        let selected = BTreeSet::from_iter(all.filter(|alarm| alarm.starts_with(rule.prefix)));
        for &recipient in rule.recipients {
            let ids = post.delivered.get(recipient).into_iter().flatten();
            let got = BTreeSet::from_iter(ids.map(|id| reasons.get(id).unwrap_or(id)));
            let missing = selected.difference(&got);
            for alarm in missing.filter(|alarm| rule.interval_s == 1 || alarm.ends_with("sos")) {
                violations.push(format!("{alarm} does not reach {recipient}"));
            }
            let is_of_flood = |alert: &str| rule.prefix.is_empty() && alert.starts_with(NOISY);
            for alert in got
                .difference(&selected)
                .filter(|alert| !is_of_flood(alert))
            {
                violations.push(format!("{recipient} gets the unselected alert {alert:?}"));
            }
        }
    }
    violations
}

fn run_rules(cluster: &Arc<Cluster>, failovers: &mut Failovers) -> Vec<String> {
    let (sim, alarms) = (&cluster.sim, Arc::<Mutex<Alarms>>::default());
    let post = Arc::new(Post {
        sim: Arc::clone(sim),
        state: Mutex::new(PostState {
            rng: sim.rng("post"),
            // Only the loss of a leader is to reveal the planted defect.
            may_fail: cluster.plan == Plan::Ordinary,
            busy_until: BTreeMap::new(),
            delivered: BTreeMap::new(),
        }),
    });
    let transport = Arc::clone(&post);
    let environment = failovers::start(cluster, move |node| {
        meridian_queries::answer_other_nodes(node);
        notifications::start(node, Arc::clone(&transport));
        node.spawn(alert_feed::run(Arc::clone(node)));
    });
    let node = leader(cluster, REGION);
    call(sim, node.id.0, save_rules(node));
    for name in DEVICES {
        sim.spawn(
            CLIENTS,
            raise_alarms(environment.clone(), name, Arc::clone(&alarms)).boxed(),
        );
    }
    sim.spawn(CLIENTS, flood(environment, Arc::clone(&alarms)).boxed());
    for group in TARGETS.into_iter().cycle().take(FAULTS) {
        alarms.lock().due += 2;
        match group {
            META_GROUP => failovers.interrupt(group, |node| post.is_sending(node)),
            _ => failovers.interrupt(group, alert_feed::has_unconfirmed_alarm),
        }
    }
    post.state.lock().may_fail = false;
    let judge = || violations(&leader(cluster, REGION), &alarms.lock(), &post.state.lock());
    // The pauses between attempts double, so the next one may be as long as the run so far.
    wait(sim, sim.now() + WAIT_MAX, || {
        sim.run_until(sim.now() + SECOND, || false);
        judge().is_empty()
    });
    judge()
}

#[test]
fn each_acknowledged_critical_alarm_reaches_each_recipient_in_a_flood_while_leaders_fail() {
    failovers::assert_seeds_pass(run_rules);
}

#[test]
fn a_rule_that_counts_an_attempt_as_delivered_is_found() {
    failovers::assert_finds(
        run_rules,
        Defect::CountsAttemptAsDelivered,
        "sos does not reach",
    );
}
