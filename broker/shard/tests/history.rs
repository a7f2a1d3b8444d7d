//! The history of devices, in shards in memory whose leaders do their work when the test says so.

mod any_order;
mod archive;
mod blocks;
mod cases;
mod closing;
mod holds;
mod travel;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use meridian_geo_engine::{Fix, Residence, StopRules};
use meridian_proto::v1;
use meridian_shard::history::{DEFAULT_RULES, HistoryReader, RepairOutcome, ShardRows, TrackPoint};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{
    Admission, Effect, FenceCatalog, FencesByTime, MemoryStore, MetaState, NewFixes, Reply,
    SEEN_BUCKETS, ShardState,
};

use crate::support::entry;

const NAMES: [&str; 2] = ["hel", "tku"];

struct Shard {
    state: ShardState,
    store: MemoryStore,
    admission: Admission,
}

/// Two shards and their meta group.
struct Fleet {
    shards: [Shard; 2],
    meta: MetaState,
    meta_store: MemoryStore,
    now_ms: i64,
    /// The time by which the wall clocks are ahead of `now_ms`.
    lag_ms: u32,
    /// The events of both shards, in the order of their entries.
    events: Vec<event::Body>,
}

impl Fleet {
    fn new(now_ms: i64, rules: Option<log::HistoryRules>) -> Self {
        let shard = |name| Shard {
            state: ShardState::restore(name, FenceCatalog::default(), &MemoryStore::default()),
            store: MemoryStore::default(),
            admission: Admission::default(),
        };
        let mut fleet = Fleet {
            shards: NAMES.map(shard),
            meta: MetaState::default(),
            meta_store: MemoryStore::default(),
            now_ms,
            lag_ms: 0,
            events: Vec::new(),
        };
        let move_facts = log::MetaEntry {
            move_facts: true,
            ..Default::default()
        };
        fleet.meta.apply(&move_facts, &mut fleet.meta_store);
        fleet.set_rules(rules);
        fleet
    }

    fn set_rules(&mut self, history: Option<log::HistoryRules>) {
        let StopRules { radius_m, after_ms } = StopRules::default();
        let settings = log::Settings {
            max_future_ms: i64::MAX,
            stops: Some(log::StopRules { radius_m, after_ms }),
            history,
            infers_unseen: true,
            staggers_blocks: true,
            uses_long_ids: true,
            ..*self.shards[0].state.settings()
        };
        for at in 0..2 {
            self.apply(at, Body::Settings(settings));
        }
    }

    fn apply(&mut self, at: usize, body: Body) -> Reply {
        let (Shard { state, store, .. }, mut effects) = (&mut self.shards[at], Vec::new());
        let writes = &mut versions::DayWrites {
            store,
            outdated: Default::default(),
        };
        let lagging = log::Entry {
            lag_ms: self.lag_ms,
            ..entry(self.now_ms, None, body)
        };
        let mut applied = state.apply(lagging, writes, &mut effects);
        if state.history_days().lack_versions() {
            let body = Body::ChangeHistory(log::ChangeHistory {
                begins_versions: true,
                ..Default::default()
            });
            state.apply(entry(self.now_ms, None, body), writes, &mut effects);
        }
        assert_eq!(writes.outdated.first(), None, "a day has kept its version");
        self.events
            .extend(effects.into_iter().filter_map(|effect| match effect {
                Effect::Event { event, .. } => event.body.clone(),
                _ => None,
            }));
        applied.replies.remove(0)
    }

    /// Replaces all fences, each an id and a Feature.
    fn put_fences(&mut self, fences: &[(String, String)]) {
        self.change_fences(fences, None);
    }

    /// Puts fences, and deletes those with the `removed` ids, or else all others.
    fn change_fences(&mut self, fences: &[(String, String)], removed: Option<Vec<String>>) {
        let record = |(id, feature_json): &(String, String)| log::FenceRecord {
            id: id.clone(),
            feature_json: feature_json.clone(),
            rev: 0,
            extended: true,
        };
        let put = log::MetaEntry {
            proposed_at_ms: self.now_ms,
            put_fences: Some(log::PutFences {
                upserts: fences.iter().map(record).collect(),
                replace_all: removed.is_none(),
                removes: removed.unwrap_or_default(),
                ..Default::default()
            }),
            ..Default::default()
        };
        self.meta.apply(&put, &mut self.meta_store);
        for at in 0..2 {
            self.apply(at, Body::PutFences(self.meta.fences().as_change(true)));
            let names = self.shards[at]
                .state
                .positions()
                .names_after("", usize::MAX);
            let devices = names.iter().map(ToString::to_string).collect();
            self.apply(
                at,
                Body::ReviewDevices(log::ReviewDevices {
                    devices,
                    done: true,
                }),
            );
        }
    }

    /// The shard that has a device, or gets a new one.
    fn home_of(&self, device: &str) -> usize {
        usize::from(matches!(
            self.shards[1].state.residence(device),
            Residence::Here { .. }
        ))
    }

    /// Handles a message like the leader of the device's shard.
    fn send(&mut self, device: &str, fixes: &[Fix]) {
        let at = self.home_of(device);
        let Shard {
            state,
            store,
            admission,
        } = &mut self.shards[at];
        let known = match admission.may_repeat(state, device, fixes) {
            true => ShardState::ids_in(store, device),
            false => Vec::new(),
        };
        let arrival = NewFixes {
            device,
            region: "hel",
            fixes: fixes.to_vec(),
            statuses: Vec::new(),
            known,
            resend: false,
            is_exactly_once: false,
            must_log: false,
            has_new_carrier: false,
            now_ms: self.now_ms + i64::from(self.lag_ms),
            max_future_ms: 120_000,
        };
        for fixes in admission.admit(state, arrival).commands {
            self.apply(at, Body::Fixes(Box::new(fixes)));
            self.shards[at].admission.settled(device);
        }
    }

    /// Moves a device to the other shard.
    fn cross(&mut self, device: &str) {
        let (from, region) = (self.home_of(device), "hel".to_owned());
        let moves = self.shards[from].state.residence(device).moves().unwrap();
        let release = log::ReleaseDevice {
            device: device.to_owned(),
            moves,
            to: NAMES[1 - from].to_owned(),
            pending: self.shards[from].admission.release(device),
            region: region.clone(),
            ..Default::default()
        };
        self.apply(from, Body::ReleaseDevice(release));
        self.shards[from].admission.settled(device);
        let Residence::Released { state, .. } = self.shards[from].state.residence(device) else {
            panic!("{device} was not released");
        };
        let take = log::TakeDevice {
            device: device.to_owned(),
            moves: moves + 1,
            state: state.unwrap().to_vec().into(),
            region,
            ..Default::default()
        };
        assert_eq!(self.apply(1 - from, Body::TakeDevice(take)), Reply::Done);
    }

    fn history(&self) -> HistoryReader<'_> {
        let rows = |at: usize| ShardRows {
            name: NAMES[at],
            rows: &self.shards[at].store,
        };
        HistoryReader(vec![rows(0), rows(1)])
    }

    /// The command that repairs a device now.
    fn repair_of(&self, device: &str) -> Body {
        let (at, history) = (self.home_of(device), self.history());
        let state = &self.shards[at].state;
        let mut fences = FencesByTime::new(state.fences(), self.meta.fence_versions().clone());
        match history.repair(
            (history.0[at], device),
            (state.settings(), &mut fences),
            self.now_ms,
        ) {
            Some(RepairOutcome::Judged(repair)) => Body::Repair(Box::new(repair)),
            other => panic!("{device}: {other:?}"),
        }
    }

    /// Makes the next repair of each device that waits for one. Returns their number.
    fn repair_once(&mut self) -> usize {
        let mut count = 0;
        for at in 0..2 {
            for (device, _) in self.shards[at]
                .state
                .due_repairs(("", usize::MAX), i64::MAX)
            {
                assert_eq!(self.apply(at, self.repair_of(&device)), Reply::Done);
                count += 1;
            }
        }
        count
    }

    /// Does all that the leaders do within a minute or two without messages.
    fn settle(&mut self) {
        self.now_ms += 100_000;
        for at in 0..2 {
            while let Some(seen) = self.shards[at].admission.take_seen(0..SEEN_BUCKETS, 1000) {
                let devices = seen.devices.iter();
                devices.for_each(|seen| self.shards[at].admission.settled(&seen.device));
                self.apply(at, Body::LastSeen(seen));
            }
        }
        while self.repair_once() > 0 {}
        for at in 0..2 {
            while self.shards[at].state.next_due_ms(self.now_ms).is_some() {
                self.apply(at, Body::Tick(log::Tick::default()));
            }
            self.shards[at].state.check();
        }
        self.now_ms += 100_000;
        (0..2).for_each(|at| self.close(at));
    }

    /// The next periods of each of these devices, by the rows of `history`.
    fn closed(
        &self,
        history: &HistoryReader<'_>,
        at: usize,
        devices: &[&str],
    ) -> Vec<Option<log::ClosedDevice>> {
        let (rules, mut all) = (self.shards[at].state.settings().history, Vec::new());
        let mut add = |closed| {
            all.push(closed);
            true
        };
        history.close(
            (history.0[at], devices),
            &rules.unwrap(),
            self.now_ms,
            &mut add,
        );
        all
    }

    fn close(&mut self, at: usize) {
        if self.shards[at].state.settings().history.is_none() {
            return;
        }
        loop {
            let state = &mut self.shards[at].state;
            let (due, _) = state.due_closings(("", usize::MAX), self.now_ms);
            let closings = state.history().unwrap().closings;
            let outdated = state
                .history_days()
                .outdated_periods()
                .filter(|_| due.is_empty());
            let summed_periods: Vec<i64> = outdated.collect();
            let history = self.history();
            let own = history.0[at];
            let names = Vec::from_iter(due.iter().map(|(device, _)| device.as_str()));
            let close = log::CloseFigures {
                closings,
                devices: Vec::from_iter(self.closed(&history, at, &names).into_iter().flatten()),
                fences: summed_periods
                    .iter()
                    .flat_map(|starts| own.sum_fences(*starts))
                    .collect(),
                summed_periods,
            };
            assert_eq!(self.apply(at, Body::CloseFigures(close)), Reply::Done);
            if due.is_empty() {
                return;
            }
        }
    }

    /// Reads all states from their stores. The suppressed fixes of the leaders stay.
    fn restart(&mut self) {
        self.meta = MetaState::restore(&self.meta_store, FenceCatalog::default());
        for (shard, name) in self.shards.iter_mut().zip(NAMES) {
            let restored = ShardState::restore(name, FenceCatalog::default(), &shard.store);
            assert_eq!(
                restored.history_days().sizes().count(),
                shard.state.history_days().sizes().count()
            );
            shard.state = restored;
        }
    }

    fn points(&self, device: &str) -> Vec<TrackPoint> {
        let mut points = Vec::new();
        self.history()
            .of_device(device)
            .whole_hours(0..=i64::MAX, false, &mut |hour| {
                points.extend(hour);
                true
            });
        points
    }

    /// The alerts of a device in the history. A consumer that applies the corrections has the same.
    fn alerts(&self, device: &str) -> Vec<v1::Alert> {
        let mut consumed = BTreeMap::new();
        for event in &self.events {
            match event {
                event::Body::Alert(alert) if alert.device == device => {
                    assert!(consumed.insert(alert.event_id.clone(), &**alert).is_none());
                }
                event::Body::Correction(correction) if correction.device == device => {
                    let known = correction
                        .corrects
                        .as_ref()
                        .and_then(|id| consumed.remove(id));
                    assert_eq!(known, correction.before.as_ref());
                    let id = correction.corrects.as_ref().unwrap_or(&correction.event_id);
                    consumed.extend(correction.alert.as_ref().map(|alert| (id.clone(), alert)));
                }
                _ => {}
            }
        }
        let stored = self.history().of_device(device).alerts_since(0, i64::MAX);
        let by_id: BTreeMap<_, _> = stored
            .iter()
            .map(|alert| (alert.event_id.clone(), alert))
            .collect();
        assert_eq!((by_id.len(), &by_id), (stored.len(), &consumed), "{device}");
        stored
    }

    fn corrections(&self) -> Vec<&v1::Correction> {
        let events = self.events.iter();
        let corrections = events.filter_map(|event| match event {
            event::Body::Correction(correction) => Some(&**correction),
            _ => None,
        });
        corrections.collect()
    }

    /// The figures as a table has them: the last revision of each key, without ids and revisions.
    /// Those of a fence are added up over the shards, and left out if nothing remains.
    fn figures(&self) -> BTreeMap<(String, i64), v1::Figures> {
        let mut rows = BTreeMap::new();
        for event in &self.events {
            if let event::Body::Figures(new) = event {
                let name = format!("{}{}", new.device(), new.fence_id());
                let old = rows.insert((name, new.starts_ms, new.shard.clone()), new);
                assert_eq!(
                    new.revision,
                    old.map_or(0, |old| old.revision + 1),
                    "{new:?}"
                );
            }
        }
        let mut sums: BTreeMap<_, v1::Figures> = BTreeMap::new();
        for ((name, starts_ms, _), row) in rows {
            let mut row = v1::Figures {
                event_id: String::new(),
                shard: String::new(),
                revision: 0,
                ..row.clone()
            };
            if let Some(other) = sums.remove(&(name.clone(), starts_ms)) {
                assert!(row.device.is_none(), "two rows for {row:?}");
                row.entries = Some(row.entries() + other.entries());
                row.exits = Some(row.exits() + other.exits());
                row.stay_s = Some(row.stay_s() + other.stay_s());
                row.devices = Some(row.devices() + other.devices());
            }
            sums.insert((name, starts_ms), row);
        }
        sums.retain(|_, row| row.devices != Some(0));
        sums
    }

    /// Deletes the rows of a device, as the API does.
    fn erase(&mut self, device: &str) {
        let devices = BTreeSet::from([device.to_owned()]);
        for at in 0..2 {
            let forget = log::ForgetDevices {
                devices: vec![device.to_owned()],
                inputs: Vec::new(),
            };
            self.apply(at, Body::ForgetDevices(forget));
            let own = self.history().0[at];
            let days = own.days(&(0..=i64::MAX)).into_iter();
            let change = log::ChangeHistory {
                rows: days.flat_map(|day| own.erasure(&devices, day)).collect(),
                ..Default::default()
            };
            self.apply(at, Body::ChangeHistory(change));
        }
    }
}

/// Rules by which no recording is too late or too old.
fn lenient() -> log::HistoryRules {
    log::HistoryRules {
        keep_ms: 1 << 40,
        max_late_ms: Some(1 << 40),
        ..DEFAULT_RULES
    }
}
