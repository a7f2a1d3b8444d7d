//! PostgreSQL and Kafka are killed, paused and cut off, one after another (P27). Leaders are killed
//! while a destination is away, and while the sinks catch up. At the end each destination must hold
//! the events of the log, and publishers must not have been slowed down.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Options, finish_round, require_acknowledged};
use crate::cluster::{Cluster, SESSIONS_NODE};
use crate::destinations::{
    AUDIT, AUDIT_FILE, Destination, Destinations, EXACT, Fault, HISTORY, LAKE, Stored,
    shown_of_alert,
};
use crate::events::{EventLog, EventVerdict, Kind, Logged, event_log, judge_events};
use crate::fixes::{Fix, REGION};
use crate::history::{End, Publication, Published};
use crate::publisher::{Content, Publisher, Task};
use crate::random::Random;
use crate::reader::LiveReader;
use crate::report::Report;
use crate::scene::blocking;

mod messages;

const NODES: usize = 3;
/// Devices of each publisher.
const DEVICES: u64 = 20;
/// Fault-free time before each fault, for comparison.
const WINDOW: Duration = Duration::from_secs(15);
/// Settling time before that, after the sinks have caught up.
const CALM: Duration = Duration::from_secs(2);
/// How long a killed leader stays down.
const KILLED_FOR: Duration = Duration::from_secs(3);
/// Time limit for the sinks to catch up. Their longest pause between two attempts is 30 s.
const DRAIN_MAX: Duration = Duration::from_secs(150);
/// While the publishers continue, a sink counts as caught up if it lags no more than this, seconds.
const BEHIND_MAX_S: f64 = 2.0;
/// Time limit for the answers to the last publications.
const FINISH_MAX: Duration = Duration::from_secs(90);

const FAULTS: [(Destination, Fault); 6] = [
    (Destination::Postgres, Fault::Kill),
    (Destination::Kafka, Fault::Kill),
    (Destination::Postgres, Fault::Pause),
    (Destination::Kafka, Fault::Pause),
    (Destination::Postgres, Fault::Cut),
    (Destination::Kafka, Fault::Cut),
];

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let destinations = Destinations::start().await?;
    let mut setup = options.setup(NODES, None);
    setup.more = destinations.sections();
    let cluster = blocking(|| Cluster::start(setup))?;
    blocking(|| cluster.put_fence())?;
    let mut mqtt = cluster.mqtt();
    if cluster.is_light() {
        mqtt.rotate_left(SESSIONS_NODE);
    }
    let subscriber = LiveReader::start("chaos-events", &mqtt, "geo/#").await?;
    let rate = (options.rate / NODES as u32).max(1);
    let publisher = |number: usize| {
        let mut addresses = mqtt.clone();
        addresses.rotate_left(number);
        Publisher::start(Task {
            number,
            addresses,
            content: Content::Fixes {
                devices: DEVICES,
                has_border: false,
            },
            rate,
        })
    };
    let mut work = Work {
        destinations,
        cluster,
        publishers: (0..NODES)
            .map(publisher)
            .chain([messages::publisher(&mqtt)])
            .collect(),
        found: Found::default(),
    };
    let mut random = Random::new(options.seed);
    for round in 0..options.rounds {
        let fault = FAULTS[usize::try_from(round).unwrap_or(0) % FAULTS.len()];
        let what = work.round(fault, options.away, &mut random).await?;
        finish_round(report, what);
    }
    let mut published = work.finish().await?;
    let messages = published.pop().unwrap_or_default();
    let messages_received = subscriber.finish_quiet().await?;
    let log = event_log(messages_received.into_iter().map(|(_, payload)| payload))?;
    report.figure("events in the log", log.len());
    report.none(
        "acknowledged fixes without an event",
        lost(&published, &log),
    );
    report.none(
        "events of fixes that were never published",
        invented(&published, &log),
    );
    blocking(|| work.judge(report, &log, &messages))?;
    work.found.add_to_report(report, &published);
    report.at_least("events", log.len() as u64, u64::from(options.rounds) * 100);
    report.at_least(
        "faults that affected a sink",
        work.found.affected,
        u64::from(options.rounds),
    );
    report.at_least(
        "killed leaders",
        work.found.kills,
        u64::from(options.rounds) * 2,
    );
    require_acknowledged(report, options, &published);
    Ok(())
}

struct Work {
    destinations: Destinations,
    cluster: Cluster,
    /// The last one sends messages, the others send fixes.
    publishers: Vec<Publisher>,
    found: Found,
}

/// Start and end.
type Span = (Instant, Instant);

#[derive(Default)]
struct Found {
    /// Times without a fault.
    before: Vec<Span>,
    /// Times in which only a destination was away.
    away: Vec<Span>,
    affected: u64,
    kills: u64,
    /// Longest lag of a sink whose own destination was available, seconds.
    other_lag_s: f64,
    drains: Vec<Duration>,
}

impl Work {
    async fn round(
        &mut self,
        (destination, fault): (Destination, Fault),
        away: Duration,
        random: &mut Random,
    ) -> Result<String, String> {
        let all: Vec<usize> = self.cluster.all();
        blocking(|| self.cluster.wait_for_all_replicas(&all))?;
        self.drained(BEHIND_MAX_S).await?;
        tokio::time::sleep(CALM).await;
        let window_start = Instant::now();
        tokio::time::sleep(WINDOW).await;

        let fault_start = Instant::now();
        self.found.before.push((window_start, fault_start));
        blocking(|| self.destinations.inject(destination, fault));
        let passed = self.destinations.passed(destination);
        // For the last quarter of the time, a leader is down as well.
        let alone = away * 3 / 4;
        tokio::time::sleep(alone).await;
        let span = (fault_start, Instant::now());
        self.found.away.push(span);
        let (is_affected, behind_s) = self.note_sinks(destination, alone);

        self.wait_for_answers(span).await?;
        // The next leader takes over while the destination is away.
        let first = self.kill_leader().await?;
        let rest = away.saturating_sub(fault_start.elapsed());
        tokio::time::sleep(rest.max(KILLED_FOR)).await;
        let mut moved = String::new();
        if self.cluster.is_light() {
            self.cluster.restart(&[first])?;
            blocking(|| self.cluster.wait_for_all_replicas(&all))?;
            let to = blocking(|| self.cluster.move_leader(REGION))?;
            moved = format!("; region moved to node {}", to + 1);
        }
        let through = self.destinations.passed(destination) - passed;
        if fault == Fault::Cut && through > 0 {
            return Err(format!("{through} bytes passed a link that was cut"));
        }
        blocking(|| self.destinations.repair(destination, fault));
        let mended = Instant::now();
        if !self.cluster.is_light() {
            self.cluster.restart(&[first])?;
        }
        blocking(|| self.cluster.wait_for_all_replicas(&all))?;
        // That leader is killed while the sinks catch up.
        tokio::time::sleep(Duration::from_millis(random.below(1500))).await;
        let second = self.kill_leader().await?;
        tokio::time::sleep(KILLED_FOR).await;
        self.cluster.restart(&[second])?;
        blocking(|| self.cluster.wait_for_all_replicas(&all))?;
        self.drained(BEHIND_MAX_S).await?;
        self.found.drains.push(mended.elapsed());
        Ok(format!(
            "{fault:?} of {destination:?}, affected a sink: {is_affected}; leaders {} and {} killed; caught up {:.1?} after the repair; \
             other sinks were at most {behind_s:.1} s behind{moved}",
            first + 1,
            second + 1,
            mended.elapsed(),
        ))
    }

    /// Records and returns whether a sink of `destination` is affected after it was `away`, and the
    /// longest lag of the other sinks in seconds.
    fn note_sinks(&mut self, destination: Destination, away: Duration) -> (bool, f64) {
        let sink_states = blocking(|| sink_states(&self.cluster));
        let is_affected = destination
            .sinks()
            .iter()
            .any(|sink| is_behind(&sink_states, sink, away));
        self.found.affected += u64::from(is_affected);
        let other_sinks = destination.other().sinks().iter().chain(&[AUDIT]);
        let behind_s = other_sinks
            .map(|sink| behind_s(&sink_states, sink))
            .fold(0.0, f64::max);
        self.found.other_lag_s = self.found.other_lag_s.max(behind_s);
        (is_affected, behind_s)
    }

    /// Waits until the publications of `span` are answered. They would otherwise wait for the next
    /// election, and that time would count as an effect of the destination.
    async fn wait_for_answers(&self, (from, to): Span) -> Result<(), String> {
        let is_open = |it: &Publication| (from..to).contains(&it.sent) && it.end.is_none();
        let has_open = |of: &Publisher| of.so_far().publications.iter().any(is_open);
        let deadline = Instant::now() + FINISH_MAX;
        while self.publishers.iter().any(has_open) {
            if Instant::now() > deadline {
                return Err(format!("a publication has no answer after {FINISH_MAX:?}"));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    async fn kill_leader(&mut self) -> Result<usize, String> {
        let deadline = Instant::now() + Duration::from_secs(60);
        while Instant::now() < deadline {
            let leader = blocking(|| {
                let mut seen = self.cluster.all().into_iter();
                seen.find_map(|of| self.cluster.leader(REGION, of))
            });
            if let Some(leader) = leader {
                self.cluster.kill(&[leader])?;
                self.found.kills += 1;
                return Ok(leader);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(format!("{REGION} has no leader"))
    }

    /// Waits until every sink runs and lags no more than `behind_max_s` seconds.
    async fn drained(&self, behind_max_s: f64) -> Result<(), String> {
        let deadline = Instant::now() + DRAIN_MAX;
        loop {
            let sink_states = blocking(|| sink_states(&self.cluster));
            let behind = |sink: &Value| {
                sink["state"] != "running"
                    || sink["lag_seconds"]
                        .as_f64()
                        .is_none_or(|s| s > behind_max_s)
            };
            let late: Vec<&Value> = sink_states.iter().filter(|sink| behind(sink)).collect();
            if late.is_empty() && sink_states.len() == self.cluster.all().len() * 4 {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "sinks are still behind {DRAIN_MAX:?} after the repair: {late:?}"
                ));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Stops the publishers, and returns when the sinks have written all events.
    async fn finish(&mut self) -> Result<Vec<Published>, String> {
        let mut published = Vec::new();
        for publisher in self.publishers.drain(..) {
            published.push(publisher.finish(FINISH_MAX).await?);
        }
        self.drained(0.0).await?;
        Ok(published)
    }

    fn judge(
        &self,
        report: &mut Report,
        log: &EventLog,
        published: &Published,
    ) -> Result<(), String> {
        self.cluster.replicas_agree(&self.cluster.all())?;
        self.cluster.require_questions(report);
        self.cluster.require_no_replica(REGION, report)?;
        let kinds = [Kind::Position, Kind::Alert];
        let count = |kind| log.values().filter(|logged| logged.kind == kind).count();
        report.at_least("alerts", count(Kind::Alert) as u64, 10);
        let mut verdict = EventVerdict::default();
        for kind in kinds {
            let shows: Option<fn(&Value) -> Value> = match kind {
                Kind::Position => None,
                Kind::Alert => Some(shown_of_alert),
            };
            let rows = self.destinations.rows(kind);
            verdict = verdict.and(judge_events(log, |of| of == kind, shows, rows.lines())?);
        }
        exactly(report, HISTORY, &verdict);
        for sink in [EXACT, LAKE] {
            let mut verdict = EventVerdict::default();
            for (kind, topic) in kinds.into_iter().zip(["positions", "alerts"]) {
                let topic = format!("{sink}.{topic}");
                let records = self.destinations.records(&topic, count(kind));
                verdict = verdict.and(judge_events(log, |of| of == kind, None, &records)?);
            }
            if sink == EXACT {
                exactly(report, sink, &verdict);
            } else {
                at_least_once(report, sink, &verdict);
            }
        }
        let files = self.judge_files(report, log)?;
        messages::judge(report, published, &self.destinations, files);
        let sink_states = sink_states(&self.cluster);
        let sum = |key: &str| {
            sink_states
                .iter()
                .filter_map(|sink| sink[key].as_u64())
                .sum::<u64>()
        };
        report.none("missed events reported by a sink", sum("missed"));
        report.none(
            "dead letters",
            sum("dead_letters") + self.destinations.dead_letters(),
        );
        Ok(())
    }

    /// Compares the events in the file of each node with the log. Only the nodes with a replica of
    /// the region must have all of them. Returns the messages in the files of these nodes.
    fn judge_files(&self, report: &mut Report, log: &EventLog) -> Result<Vec<Vec<Stored>>, String> {
        let storing = match self.cluster.is_light() {
            true => self.cluster.settled_voters(REGION)?.1,
            false => self.cluster.all(),
        };
        let mut files = Vec::new();
        for at in self.cluster.all() {
            let text = audited(self.cluster.node(at).folder())?;
            let (others, events): (Vec<&str>, Vec<&str>) =
                text.lines().partition(messages::is_message);
            let mut verdict = judge_events(log, |_| true, None, events)?;
            if storing.contains(&at) {
                let others = others.into_iter().map(messages::read);
                files.push(others.collect::<Result<Vec<_>, _>>()?);
            } else {
                verdict.missing.clear();
            }
            exactly(report, AUDIT, &verdict);
        }
        Ok(files)
    }
}

/// All events that a node's file sink has written, in order. Rotated files have a number in their
/// name.
fn audited(folder: &Path) -> Result<String, String> {
    let describe = |error: std::io::Error| format!("{}: {error}", folder.display());
    let mut files: Vec<(u64, PathBuf)> = Vec::new();
    for file in std::fs::read_dir(folder).map_err(describe)? {
        let path = file.map_err(describe)?.path();
        let name = path.file_name().unwrap_or_default();
        let name = name.to_string_lossy().into_owned();
        let number = match name.strip_prefix(AUDIT_FILE) {
            Some("") => Some(u64::MAX),
            Some(end) => end.strip_prefix('.').and_then(|end| end.parse().ok()),
            None => None,
        };
        files.extend(number.map(|number| (number, path)));
    }
    files.sort_unstable();
    let texts = files.iter().map(|(_, path)| std::fs::read_to_string(path));
    texts.collect::<Result<_, _>>().map_err(describe)
}

/// The state of every sink on every node, from the API.
fn sink_states(cluster: &Cluster) -> Vec<Value> {
    let of = |at: usize| {
        let sinks = cluster.node(at).get("sinks");
        let data = sinks.and_then(|mut sinks| sinks["data"].as_array_mut().map(std::mem::take));
        data.unwrap_or_default()
    };
    cluster.all().into_iter().flat_map(of).collect()
}

fn of_name<'a>(sink_states: &'a [Value], sink: &str) -> impl Iterator<Item = &'a Value> {
    sink_states.iter().filter(move |of| of["name"] == sink)
}

fn behind_s(sink_states: &[Value], sink: &str) -> f64 {
    let behind = of_name(sink_states, sink).filter_map(|of| of["lag_seconds"].as_f64());
    behind.fold(0.0, f64::max)
}

/// Whether the sink fails on a node, or lags by more than half of the time.
fn is_behind(sink_states: &[Value], sink: &str, away: Duration) -> bool {
    let fails = of_name(sink_states, sink).any(|of| of["state"] != "running");
    fails || behind_s(sink_states, sink) > away.as_secs_f64() / 2.0
}

fn fix_of(publisher: usize, number: usize) -> Fix {
    Fix {
        publisher,
        number: number as u64,
        devices: DEVICES,
    }
}

/// Device and timestamp of all positions.
fn places(log: &EventLog) -> impl Iterator<Item = (&str, u64)> {
    let positions = log.values().filter(|logged| logged.kind == Kind::Position);
    positions.map(|logged: &Logged| (&*logged.device, logged.ts_ms))
}

fn lost(published: &[Published], log: &EventLog) -> u64 {
    let there: std::collections::BTreeSet<_> = places(log).collect();
    let mut lost = 0;
    for (publisher, published) in published.iter().enumerate() {
        for (number, publication) in published.publications.iter().enumerate() {
            let acknowledged = matches!(publication.end, Some((_, End::Acknowledged)));
            let fix = fix_of(publisher, number);
            lost += u64::from(acknowledged && !there.contains(&(&*fix.device(), fix.ts_ms())));
        }
    }
    lost
}

fn invented(published: &[Published], log: &EventLog) -> u64 {
    let mut sent = std::collections::BTreeSet::new();
    for (publisher, published) in published.iter().enumerate() {
        let fixes = (0..published.publications.len()).map(|number| fix_of(publisher, number));
        sent.extend(fixes.map(|fix| (fix.device(), fix.ts_ms())));
    }
    let was_sent = |(device, ts_ms): (&str, u64)| sent.contains(&(device.to_owned(), ts_ms));
    places(log).filter(|place| !was_sent(*place)).count() as u64
}

fn at_least_once(report: &mut Report, sink: &str, verdict: &EventVerdict) {
    report.none(
        &format!("{sink}: events missing"),
        verdict.missing.len() as u64,
    );
    report.none(
        &format!("{sink}: invalid or altered events"),
        verdict.foreign + verdict.altered,
    );
    report.none(
        &format!("{sink}: out of order within a device"),
        verdict.overtaken,
    );
    report.figure(
        &format!("{sink}: events, and repeated events"),
        format!("{}, {}", verdict.had, verdict.repeated),
    );
    if !verdict.missing.is_empty() {
        let some: Vec<_> = verdict.missing.iter().take(10).collect();
        report.figure(
            &format!("{sink}: some of the missing events"),
            format!("{some:?}"),
        );
    }
}

fn exactly(report: &mut Report, sink: &str, verdict: &EventVerdict) {
    at_least_once(report, sink, verdict);
    report.none(&format!("{sink}: repeated"), verdict.repeated);
}

impl Found {
    fn add_to_report(&self, report: &mut Report, published: &[Published]) {
        let now = Instant::now();
        let within = |spans: &[Span]| -> Vec<Duration> {
            let of = |(from, to): &Span| {
                let waits = published
                    .iter()
                    .map(|published| published.waits(*from, *to, now));
                waits.flatten().collect::<Vec<_>>()
            };
            spans.iter().flat_map(of).collect()
        };
        let (before, away) = (within(&self.before), within(&self.away));
        report.compare_times(
            "PUBACK",
            ("without a fault", &before),
            ("while a destination is unavailable", &away),
        );
        report.within(
            "longest lag of a sink with an available destination",
            Duration::from_secs_f64(self.other_lag_s),
            Duration::from_secs(3),
        );
        report.times(
            "from the repair until all sinks have caught up",
            &self.drains,
        );
    }
}
