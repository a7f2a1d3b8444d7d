//! Cost of one command on a replica: decoding its entry, and `apply`.
#![allow(missing_docs, reason = "the macro makes a public function")]

use std::f64::consts::TAU;
use std::hint::black_box;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use fastrand::Rng;
use meridian_shard::history::DEFAULT_RULES;
use meridian_shard::log::{self, command::Body};
use meridian_shard::{FenceCatalog, MemoryStore, ShardState, Writes};
use prost::Message as _;

/// The fleet of `bench/fleet-day`, whose states do not fit into the cache of a processor.
const DEVICES: usize = 50_000;
const INTERVAL_MS: i64 = 10_000;
const FENCES: u32 = 333;
/// The commands that a region of that fleet gets in one batch tick.
const ENTRY_COMMANDS: usize = 40;
const STEP_DEGREES: f64 = 0.001;

/// Discards all writes, so that only `apply` is measured.
struct Nowhere;
impl Writes for Nowhere {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        black_box((key, value));
    }
    fn delete(&mut self, key: &[u8]) {
        black_box(key);
    }
    fn delete_range(&mut self, _: &[u8], _: &[u8]) {}
    fn append_event(&mut self, offset: u64, record: &[u8]) {
        black_box((offset, record));
    }
    fn purge_events_below(&mut self, _offset: u64) {}
}

fn shard(random: &mut Rng) -> ShardState {
    let settings = log::Settings {
        min_distance_m: 50.0,
        max_silence_ms: Some(300_000),
        max_speed_mps: Some(100.0),
        max_future_ms: i64::MAX,
        offline_after_leaving_ms: Some(30_000),
        stops: Some(log::StopRules {
            radius_m: 50.0,
            after_ms: 300_000,
        }),
        history: Some(DEFAULT_RULES),
        infers_unseen: true,
        staggers_blocks: true,
        uses_long_ids: true,
        ..Default::default()
    };
    let fence = |number: u32| {
        let Vehicle { lat, lon, .. } = Vehicle::anywhere(random);
        let geometry = format!(r#"{{"type":"Point","coordinates":[{lon},{lat}]}}"#);
        let fields = format!(r#""properties":{{"radius_m":300}},"geometry":{geometry}"#);
        log::FenceRecord {
            id: format!("f{number}"),
            feature_json: format!(r#"{{"type":"Feature","id":"f{number}",{fields}}}"#),
            rev: 1,
            extended: true,
        }
    };
    let put = log::PutFences {
        revision: 1,
        upserts: (0..FENCES).map(fence).collect(),
        replace_all: true,
        ..Default::default()
    };
    let mut state = ShardState::restore("r0", FenceCatalog::default(), &MemoryStore::default());
    let commands = [Body::Settings(settings), Body::PutFences(put)].map(command);
    apply(&mut state, entry(1, commands.into()));
    state
}

fn command(body: Body) -> log::Command {
    log::Command {
        body: Some(body),
        connection: None,
    }
}

fn entry(at_ms: i64, commands: Vec<log::Command>) -> Bytes {
    let entry = log::Entry {
        proposed_at_ms: at_ms,
        commands,
        ..Default::default()
    };
    entry.encode_to_vec().into()
}

fn apply(state: &mut ShardState, bytes: Bytes) {
    let mut entry = log::Entry {
        commands: Vec::with_capacity(ENTRY_COMMANDS),
        ..Default::default()
    };
    entry.merge(bytes).unwrap();
    black_box(state.apply(entry, &mut Nowhere, &mut Vec::new()));
}

fn message(topic: String, publisher: &str, received_ms: i64) -> log::Message {
    log::Message {
        topic,
        payload: Bytes::from_static(&[b'x'; 100]),
        qos: 1,
        publisher: publisher.into(),
        received_ms,
        ..Default::default()
    }
}

struct Vehicle {
    lat: f64,
    lon: f64,
    course: f64,
}

impl Vehicle {
    fn anywhere(random: &mut Rng) -> Self {
        Vehicle {
            lat: 40.0 + 0.4 * random.f64(),
            lon: 0.5 * random.f64(),
            course: TAU * random.f64(),
        }
    }

    /// The next fix, which passes the movement filter.
    fn drive(&mut self, ts_ms: i64, random: &mut Rng) -> log::Fix {
        self.course = (self.course + 0.6 * (random.f64() - 0.5)).rem_euclid(TAU);
        self.lat += STEP_DEGREES * self.course.cos();
        self.lon += STEP_DEGREES * self.course.sin();
        log::Fix {
            ts_ms,
            lat_e7: (self.lat * 1e7) as i32,
            lon_e7: (self.lon * 1e7) as i32,
            speed_mps: Some(12.0),
            course_deg: Some(self.course.to_degrees().floor()),
            ..Default::default()
        }
    }
}

/// Vehicles that send one after the other.
struct Fleet {
    vehicles: Vec<Vehicle>,
    sent: usize,
    random: Rng,
}

impl Fleet {
    fn now_ms(&self) -> i64 {
        1_800_000_000_000 + self.sent as i64 * INTERVAL_MS / DEVICES as i64
    }

    fn next_command(&mut self) -> log::Command {
        let (number, now_ms) = (self.sent % DEVICES, self.now_ms());
        self.sent += 1;
        let device = format!("vehicle-{number}");
        let fixes = log::Fixes {
            device: device.clone(),
            region: "r0".into(),
            fixes: vec![self.vehicles[number].drive(now_ms, &mut self.random)],
            raw: Some(message(
                format!("gps/r0/{device}/position"),
                &device,
                now_ms,
            )),
            carrier: Some(log::Carrier {
                node: 1,
                boot: 1,
                connection: number as u64,
            }),
            heard: true,
            report_every_exit: true,
            compare_all_neighbours: true,
            ..Default::default()
        };
        command(Body::Fixes(Box::new(fixes)))
    }

    fn next_entry(&mut self) -> Bytes {
        let commands = (0..ENTRY_COMMANDS).map(|_| self.next_command()).collect();
        entry(self.now_ms(), commands)
    }
}

fn commands(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    group.throughput(criterion::Throughput::Elements(ENTRY_COMMANDS as u64));
    let mut random = Rng::with_seed(1);
    let mut state = shard(&mut random);
    let publish = command(Body::Publish(log::Publish {
        message: Some(message("a/b/c".into(), "client", 1)),
        ..Default::default()
    }));
    let publishes = entry(1, vec![publish; ENTRY_COMMANDS]);
    group.bench_function("publish of 100 bytes", |bencher| {
        bencher.iter(|| apply(&mut state, publishes.clone()));
    });
    let mut fleet = Fleet {
        vehicles: Vec::from_iter((0..DEVICES).map(|_| Vehicle::anywhere(&mut random))),
        sent: 0,
        random,
    };
    // The first fix of a device costs more than later ones.
    while fleet.sent < DEVICES {
        apply(&mut state, fleet.next_entry());
    }
    group.bench_function("fix of a fleet", |bencher| {
        bencher.iter_batched(
            || fleet.next_entry(),
            |entry| apply(&mut state, entry),
            BatchSize::PerIteration,
        );
    });
    group.finish();
}

criterion_group!(benches, commands);
criterion_main!(benches);
