//! A device that keeps its positions as it is told gets the results of one that sends each at once.
//! The clock of the log follows the positions.

mod cases;
mod traces;

use meridian_geo_engine::{Fix, QuietZone, distance_m};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{Admission, FenceCatalog, MetaState, NewFixes, Reply, ShardState};

use super::any_order::{assert_same, results};
use super::{Fleet, NAMES, lenient};

const DEVICE: &str = "bus-1";

thread_local! {
    /// The journeys of a test share their fences, which take longer to parse than to drive through.
    static CATALOG: FenceCatalog = FenceCatalog::default();
}

/// Something that happens in the cluster.
#[derive(Clone)]
enum Incident {
    /// These fences replace those of earlier incidents.
    Fences(Vec<(String, String)>),
    /// A new leader has only the stored state.
    Failover,
}

/// One device with a shard of its own.
struct Journey {
    fleet: Fleet,
    /// The time that the device asks for; 0 if it sends each position.
    hold_s: u32,
    /// The last position that it has sent, and the answer.
    quiet: Option<(Fix, QuietZone)>,
    kept: Vec<Fix>,
    messages: Vec<Vec<Fix>>,
}

impl Journey {
    fn begin(now_ms: i64, fences: &[(String, String)], hold_s: u32) -> Self {
        let mut fleet = Fleet::new(now_ms, Some(lenient()));
        restart(&mut fleet);
        fleet.put_fences(fences);
        Journey {
            fleet,
            hold_s,
            quiet: None,
            kept: Vec::new(),
            messages: Vec::new(),
        }
    }

    fn configure(&mut self, change: impl FnOnce(&mut log::Settings)) {
        let mut settings = *self.fleet.shards[0].state.settings();
        change(&mut settings);
        self.fleet.apply(0, Body::Settings(settings));
    }

    /// Both lists are sorted by time.
    fn drive(mut self, fixes: &[Fix], incidents: &[(i64, Incident)]) -> Self {
        let mut fixes = fixes.iter().peekable();
        let mut added = Vec::new();
        for (at_ms, incident) in incidents {
            while let Some(fix) = fixes.next_if(|fix| fix.ts_ms < *at_ms) {
                self.measure(fix);
            }
            self.wait_until(*at_ms);
            self.fleet.shards[0].state.check();
            match incident {
                Incident::Fences(fences) => {
                    let ids = Vec::from_iter(fences.iter().map(|(id, _)| id.clone()));
                    added.retain(|id| !ids.contains(id));
                    self.fleet
                        .change_fences(fences, Some(std::mem::replace(&mut added, ids)));
                }
                Incident::Failover if self.hold_s == 0 => {}
                Incident::Failover => restart(&mut self.fleet),
            }
        }
        fixes.for_each(|fix| self.measure(fix));
        self.wait_until(self.fleet.now_ms + 7_200_000);
        self.fleet.settle();
        self
    }

    fn measure(&mut self, fix: &Fix) {
        self.wait_until(fix.ts_ms);
        let may_keep = self.quiet.as_ref().is_some_and(|(sent, quiet)| {
            distance_m(sent.at, fix.at) < f64::from(quiet.radius_m)
                && (&fix.alarm, fix.ignition) == (&sent.alarm, sent.ignition)
        });
        self.kept.push(fix.clone());
        if !may_keep || fix.ts_ms >= self.quiet_until_ms() {
            self.send();
        }
    }

    fn quiet_until_ms(&self) -> i64 {
        let quiet = self.quiet.as_ref();
        quiet.map_or(0, |(sent, quiet)| {
            sent.ts_ms + i64::from(quiet.time_s) * 1000
        })
    }

    fn wait_until(&mut self, until_ms: i64) {
        if !self.kept.is_empty() && self.quiet_until_ms() < until_ms {
            self.tick_until(self.quiet_until_ms());
            self.send();
        }
        self.tick_until(until_ms);
    }

    fn tick_until(&mut self, until_ms: i64) {
        let fleet = &mut self.fleet;
        while let Some(due_ms) = fleet.shards[0].state.next_due_ms(until_ms - 1) {
            fleet.now_ms = fleet.now_ms.max(due_ms);
            fleet.apply(0, Body::Tick(log::Tick::default()));
        }
        fleet.now_ms = until_ms;
    }

    fn send(&mut self) {
        let (fixes, fleet) = (std::mem::take(&mut self.kept), &mut self.fleet);
        let (newest, shard) = (fixes.last().unwrap().clone(), &mut fleet.shards[0]);
        let arrival = NewFixes {
            device: DEVICE,
            region: "hel",
            fixes: fixes.clone(),
            statuses: Vec::new(),
            known: Vec::new(),
            resend: false,
            // Otherwise a review would depend on the moment at which suppressed fixes are logged.
            is_exactly_once: false,
            must_log: true,
            has_new_carrier: false,
            now_ms: fleet.now_ms,
            max_future_ms: 120_000,
        };
        let may_hold = shard.admission.may_hold(&shard.state, DEVICE, fleet.now_ms);
        let mut admitted = shard.admission.admit(&mut shard.state, arrival);
        admitted.ask_for_hold(may_hold.then_some((newest.ts_ms, self.hold_s)));
        if let Some(last) = admitted.commands.last_mut() {
            last.raw = Some(log::Message {
                topic: format!("gps/hel/{DEVICE}/position"),
                received_ms: fleet.now_ms,
                ..Default::default()
            });
        }
        self.quiet = None;
        for command in admitted.commands {
            if let Reply::Quiet(quiet) = fleet.apply(0, Body::Fixes(Box::new(command))) {
                self.quiet = Some((newest.clone(), quiet));
            }
            fleet.shards[0].admission.settled(DEVICE);
        }
        fleet.repair_once();
        self.messages.push(fixes);
    }

    /// The history, and the positions and alerts as they were published, without corrections.
    fn results(&self) -> Vec<String> {
        let published = self.fleet.events.iter().filter_map(|event| match event {
            event::Body::Position(it) => {
                let values = (it.odometer_calc_m, &it.fences, it.suppressed, it.late);
                Some(format!("{:?} {values:?}", it.position))
            }
            event::Body::Alert(it) => {
                let fence = it.fence.as_ref().map(|fence| &fence.name);
                Some(format!(
                    "{} {} {fence:?} {:?}",
                    it.ts_ms, it.r#type, it.position
                ))
            }
            _ => None,
        });
        let mut all = results(&self.fleet, DEVICE);
        all.extend(published);
        all.sort();
        all
    }

    fn assert_same_as(&self, whole: &Journey, what: &str) {
        assert_same(&whole.results(), &self.results(), what);
        assert_eq!(whole.fleet.figures(), self.fleet.figures(), "{what}");
    }
}

fn restart(fleet: &mut Fleet) {
    let catalog = CATALOG.with(FenceCatalog::clone);
    fleet.meta = MetaState::restore(&fleet.meta_store, catalog.clone());
    for (shard, name) in fleet.shards.iter_mut().zip(NAMES) {
        shard.state = ShardState::restore(name, catalog.clone(), &shard.store);
        shard.admission = Admission::default();
    }
}

/// A round fence. `more` has further properties, each behind a comma.
fn circle(id: &str, around: &Fix, radius_m: u32, more: &str) -> (String, String) {
    let (lon, lat) = (around.at.lon_deg(), around.at.lat_deg());
    let feature = format!(
        r#"{{"type":"Feature","id":"{id}","geometry":{{"type":"Point","coordinates":[{lon},{lat}]}},
        "properties":{{"name":"The {id}","radius_m":{radius_m}{more}}}}}"#
    );
    (id.to_owned(), feature)
}
