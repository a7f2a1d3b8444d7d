//! The Redis sink against redis-server. redis-cli reads the data back.

mod cluster;
mod messages;
mod rights;
#[path = "support/redis.rs"]
mod server;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_proto::v1::{EnrichedPosition, Position};
use meridian_sinks::redis::{RedisOptions, RedisSink};
use meridian_sinks::{
    Confirmed, Cursors, Event, EventRecord, Pipeline, Sink, SinkError, SinkState, TlsFiles,
};
use server::Redis;

use crate::certificates::Authority;
use crate::support::{Logs, TS_MS, process, quick, records, until};

/// The rights that the documentation lists.
const RIGHTS: &str = "~meridian:* +@connection +select +eval +evalsha +script|load +hget +hmget +hgetall +hlen +hset \
    +del +geoadd +zadd +zrem +zrangebyscore +pexpireat";

fn options(redis: &Redis) -> RedisOptions {
    RedisOptions::new("live", &redis.url(), TlsFiles::default()).unwrap()
}

fn sink(redis: &Redis) -> RedisSink {
    RedisSink::new(options(redis))
}

fn cursors(next: u64) -> Cursors {
    Cursors::from([("s".to_owned(), next)])
}

fn position(device: &str, region: &str, offset: u64, ts_ms: i64) -> EnrichedPosition {
    EnrichedPosition {
        position: Some(Position {
            ts_ms,
            lat_deg: 60.17,
            lon_deg: 24.94 + offset as f64 / 1000.0,
            ..Position::default()
        }),
        event_id: format!("s-{offset}"),
        device: device.into(),
        region: region.into(),
        shard: "s".into(),
        offset,
        received_ts_ms: ts_ms,
        ..EnrichedPosition::default()
    }
}

fn record(position: EnrichedPosition) -> EventRecord {
    EventRecord {
        shard: "s".into(),
        offset: position.offset,
        at_ms: 0,
        event: Event::Position(position),
    }
}

async fn write(sink: &mut RedisSink, batch: &[EventRecord], next: u64) {
    let written = sink.write(batch, &cursors(next)).await;
    assert_eq!(written.unwrap(), Confirmed::default());
}

fn hash(redis: &Redis, key: &str) -> BTreeMap<String, String> {
    let fields = redis.ask(&["hgetall", key]);
    let pairs = fields
        .chunks(2)
        .map(|pair| (pair[0].clone(), pair[1].clone()));
    pairs.collect()
}

fn keys(redis: &Redis) -> Vec<String> {
    let mut keys = redis.ask(&["keys", "*"]);
    keys.sort();
    keys
}

/// Returns the offset of the stored position of each device.
fn offsets(redis: &Redis, devices: &[String]) -> BTreeMap<String, u64> {
    offsets_at(redis, devices, |device| format!("meridian:device:{device}"))
}

fn offsets_at(
    redis: &Redis,
    devices: &[String],
    key: impl Fn(&str) -> String,
) -> BTreeMap<String, u64> {
    let offset = |device: &String| {
        let fields = redis.ask(&["hget", &key(device), "offset"]);
        Some((device.clone(), fields.first()?.parse().ok()?))
    };
    devices.iter().filter_map(offset).collect()
}

#[tokio::test]
async fn the_last_position_of_each_device_is_a_hash_and_a_place_on_the_map() {
    let redis = Redis::start();
    let mut sink = sink(&redis);
    assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
    write(&mut sink, &records("s", 0, 50), 50).await;
    // The last position of truck-4 has offset 49. The event at offset 44 is an alert.
    let hash = hash(&redis, "meridian:device:truck-4");
    let expected: BTreeMap<String, String> = [
        ("event_id", "s-49"),
        ("device", "truck-4"),
        ("region", "us-east"),
        ("shard", "s"),
        ("offset", "49"),
        ("ts", &(TS_MS + 49).to_string()),
        ("lat", "40.7128"),
        ("lon", "-74.006"),
        ("received_ts", &(TS_MS + 9).to_string()),
        ("odometer_calc_m", "1000000"),
        ("distance_m", "51.5"),
        ("speed_mps", "12.4"),
        ("fences", "[\"depot-3\",\"town\"]"),
        ("attrs", "{\"driver\":\"ann\",\"load\":[1,2.5]}"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into();
    assert_eq!(hash, expected);
    let mut near = redis.ask(&[
        "geosearch",
        "meridian:positions:us-east",
        "fromlonlat",
        "-74.006",
        "40.7128",
        "byradius",
        "1",
        "m",
    ]);
    near.sort();
    let all = ["truck-0", "truck-1", "truck-2", "truck-3", "truck-4"];
    assert_eq!(near, all);
    assert_eq!(redis.ask(&["hget", "meridian:cursors:live", "s"]), ["50"]);
    assert_eq!(self::sink(&redis).open(&[]).await.unwrap(), cursors(50));
}

#[tokio::test]
async fn an_older_position_never_replaces_a_newer_one() {
    let redis = Redis::start();
    let mut sink = sink(&redis);
    sink.open(&[]).await.unwrap();
    let at = |offset: u64, ts: i64| record(position("d", "hel", offset, TS_MS + ts));
    let offset = || redis.ask(&["hget", "meridian:device:d", "offset"]);
    write(&mut sink, &[at(5, 100)], 6).await;
    // An older position, and one with the same time but a lower offset: both have no effect.
    write(&mut sink, &[at(6, 99)], 7).await;
    write(&mut sink, &[at(4, 100)], 8).await;
    assert_eq!(offset(), ["5"]);
    let mut late = position("d", "hel", 8, TS_MS + 500);
    late.late = true;
    write(&mut sink, &[record(late)], 9).await;
    assert_eq!(offset(), ["5"]);
    write(&mut sink, &[at(9, 100)], 10).await;
    assert_eq!(offset(), ["9"]);
    write(&mut sink, &[at(10, 101)], 11).await;
    assert_eq!(offset(), ["10"]);
    // A writer without cursors sends everything again, in small batches.
    redis.ask(&["del", "meridian:cursors:live"]);
    sink.open(&[]).await.unwrap();
    for old in [at(5, 100), at(9, 100), at(10, 101)] {
        let next = old.offset + 1;
        write(&mut sink, &[old], next).await;
        assert_eq!(offset(), ["10"]);
    }
}

#[tokio::test]
async fn repeated_events_in_any_order_leave_the_newest_position() {
    let redis = Redis::start();
    write_in_any_order(&redis, sink(&redis)).await;
}

/// Writes positions in any order and repeatedly, and checks that the newest one of each device
/// remains. `redis` reads them back.
async fn write_in_any_order(redis: &Redis, mut sink: RedisSink) {
    let mut seed = 0x5EED_u64;
    let mut draw = |below: u64| {
        // xorshift64
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        seed % below
    };
    let devices: Vec<String> = (0..7).map(|number| format!("d{number}")).collect();
    let all: Vec<EnrichedPosition> = (0..400)
        .map(|offset| {
            let device = &devices[usize::try_from(draw(7)).unwrap()];
            let region = ["a", "b"][usize::try_from(draw(2)).unwrap()];
            let ts = TS_MS + i64::try_from(draw(50)).unwrap();
            position(device, region, offset, ts)
        })
        .collect();
    let mut expected: BTreeMap<String, &EnrichedPosition> = BTreeMap::new();
    for position in &all {
        let place = expected.entry(position.device.clone()).or_insert(position);
        let key = |of: &EnrichedPosition| (of.position.as_ref().unwrap().ts_ms, of.offset);
        if key(position) > key(place) {
            *place = position;
        }
    }
    sink.open(&[]).await.unwrap();
    let mut written = std::collections::BTreeSet::new();
    let mut batches = 0;
    while written.len() < all.len() {
        let batch: Vec<EventRecord> = (0..=draw(30))
            .map(|_| {
                let pick = usize::try_from(draw(400)).unwrap();
                written.insert(pick);
                record(all[pick].clone())
            })
            .collect();
        batches += 1;
        write(&mut sink, &batch, batches).await;
    }
    let found = offsets(redis, &devices);
    let wanted = expected.iter().map(|(d, p)| (d.clone(), p.offset));
    assert_eq!(found, wanted.collect());
    // Each device is in the GEO set of its own region only.
    for region in ["a", "b"] {
        let key = format!("meridian:positions:{region}");
        let mut on_map = redis.ask(&["zrange", &key, "0", "-1"]);
        on_map.sort();
        let here = expected.values().filter(|of| of.region == region);
        let mut here: Vec<&str> = here.map(|of| &*of.device).collect();
        here.sort_unstable();
        assert_eq!(on_map, here, "{region}");
    }
}

#[tokio::test]
async fn all_events_reach_redis_although_it_is_killed_and_frozen() {
    let mut redis = Redis::start();
    let logs = Logs::of([("s", 0), ("t", 0)]);
    let pipeline = Pipeline::start("live", sink(&redis), Arc::clone(&logs), quick());
    for step in 0..6 {
        logs.grow("s", 1000);
        logs.grow("t", 700);
        until(|| {
            pipeline
                .status()
                .cursors
                .get("s")
                .is_some_and(|next| *next > 1000 * step)
        })
        .await;
        match step % 3 {
            0 => {
                redis.kill();
                until(|| pipeline.status().state == SinkState::Retrying).await;
                redis.run();
            }
            1 => {
                redis.freeze();
                logs.grow("s", 1);
                until(|| pipeline.status().state == SinkState::Retrying).await;
                let error = pipeline.status().last_error.unwrap();
                assert!(error.contains("longer than"), "{error}");
                redis.thaw();
            }
            _ => {}
        }
    }
    until(|| pipeline.status().lag.events == 0).await;
    let written = hash(&redis, "meridian:cursors:live");
    let expected = [("s", "6002"), ("t", "4200")].map(|(s, n)| (s.to_owned(), n.to_owned()));
    assert_eq!(written, expected.into());
    // The events at offsets 5999, 6000 and 6001 are positions. The last one of each device counts.
    let devices: Vec<String> = (0..5).map(|number| format!("truck-{number}")).collect();
    for (device, offset) in offsets(&redis, &devices) {
        assert!(offset >= 5990, "{device}: {offset}");
    }
    pipeline.stop().await;
}

#[tokio::test]
async fn a_server_that_comes_back_empty_gets_everything_again() {
    let mut redis = Redis::prepare(&[]);
    redis.run();
    let logs = Logs::of([("s", 100)]);
    let pipeline = Pipeline::start("live", sink(&redis), Arc::clone(&logs), quick());
    until(|| pipeline.status().written == 100).await;
    redis.kill();
    redis.run();
    assert_eq!(keys(&redis), Vec::<String>::new());
    logs.grow("s", 1);
    until(|| redis.ask(&["hget", "meridian:cursors:live", "s"]) == ["101"]).await;
    let devices: Vec<String> = (0..5).map(|number| format!("truck-{number}")).collect();
    assert_eq!(offsets(&redis, &devices).len(), 5);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_former_writer_is_refused_and_writes_nothing() {
    let redis = Redis::start();
    let (mut old, mut new) = (sink(&redis), sink(&redis));
    old.open(&[]).await.unwrap();
    new.open(&[]).await.unwrap();
    write(&mut new, &[record(position("d", "hel", 0, TS_MS))], 1).await;
    let refused = old
        .write(&[record(position("e", "hel", 0, TS_MS))], &cursors(1))
        .await;
    assert!(
        matches!(&refused, Err(SinkError::Retry(error)) if error.contains("another writer")),
        "{refused:?}"
    );
    assert!(hash(&redis, "meridian:device:e").is_empty());
    assert_eq!(old.open(&[]).await.unwrap(), cursors(1));
    write(&mut old, &[record(position("e", "hel", 1, TS_MS))], 2).await;
}

#[tokio::test]
async fn device_names_are_never_run_as_commands_and_may_be_empty() {
    let redis = Redis::start();
    let mut sink = sink(&redis);
    sink.open(&[]).await.unwrap();
    let names = [
        "d\r\nFLUSHALL\r\n",
        "\"; redis.call('FLUSHALL')",
        "*",
        "a:b",
        "été",
        "",
        "a\0b",
    ];
    let batch = names.iter().zip(0..);
    let batch: Vec<EventRecord> = batch
        .map(|(name, offset)| record(position(name, "hel", offset, TS_MS)))
        .collect();
    write(&mut sink, &batch, 7).await;
    let on_map = redis.ask(&["zcard", "meridian:positions:hel"]);
    assert_eq!(on_map, ["7"]);
    assert_eq!(
        redis.ask(&["dbsize"]),
        ["9"],
        "the hashes, the map, the cursors"
    );
    assert_eq!(hash(&redis, "meridian:device:a:b")["device"], "a:b");
}

#[tokio::test]
async fn at_the_poles_there_is_a_hash_and_no_place_on_the_map() {
    let redis = Redis::start();
    let mut sink = sink(&redis);
    sink.open(&[]).await.unwrap();
    let mut walker = position("walker", "arctic", 0, TS_MS);
    write(&mut sink, &[record(walker.clone())], 1).await;
    walker.offset = 1;
    let fix = walker.position.as_mut().unwrap();
    (fix.ts_ms, fix.lat_deg, fix.lon_deg) = (TS_MS + 1, 90.0, 0.0);
    write(&mut sink, &[record(walker)], 2).await;
    assert_eq!(hash(&redis, "meridian:device:walker")["lat"], "90");
    let on_map = redis.ask(&["zcard", "meridian:positions:arctic"]);
    assert_eq!(
        on_map,
        ["0"],
        "a place where it no longer is would be a lie"
    );
}

#[tokio::test]
async fn a_device_that_reports_no_more_is_removed() {
    let redis = Redis::start();
    let mut options = options(&redis);
    options.ttl = Some(Duration::from_secs(3));
    options.prefix = "fleet:".into();
    let mut sink = RedisSink::new(options);
    sink.open(&[]).await.unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now_ms = i64::try_from(now.as_millis()).unwrap();
    let batch = [
        record(position("gone", "hel", 0, now_ms - 60_000)),
        record(position("brief", "hel", 1, now_ms)),
        record(position("long", "hel", 2, now_ms + 600_000)),
    ];
    write(&mut sink, &batch, 3).await;
    assert_eq!(
        keys(&redis),
        [
            "fleet:cursors:live",
            "fleet:device:brief",
            "fleet:device:long",
            "fleet:expiry",
            "fleet:positions:hel"
        ]
    );
    until(|| !keys(&redis).contains(&"fleet:device:brief".to_owned())).await;
    // Any write removes it from the GEO set, too.
    write(&mut sink, &[], 4).await;
    assert_eq!(
        redis.ask(&["zrange", "fleet:positions:hel", "0", "-1"]),
        ["long"]
    );
    assert_eq!(redis.ask(&["zcard", "fleet:expiry"]), ["1"]);
}

async fn blocked(sink: &mut RedisSink) -> String {
    match sink.open(&[]).await {
        Err(SinkError::Blocked(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_redis_key_of_another_program_is_not_overwritten() {
    let redis = Redis::start();
    redis.ask(&["set", "meridian:device:truck-1", "mine"]);
    let mut sink = sink(&redis);
    sink.open(&[]).await.unwrap();
    let refused = sink.write(&records("s", 0, 9), &cursors(9)).await;
    let Err(SinkError::Blocked(error)) = refused else {
        panic!("{refused:?}")
    };
    assert!(error.contains("prefix"), "{error}");
    assert_eq!(redis.ask(&["get", "meridian:device:truck-1"]), ["mine"]);
    assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
}

#[tokio::test]
async fn certificates_of_client_and_server_are_verified() {
    let folder = tempfile::tempdir().unwrap();
    let tls_port = process::free_port();
    let mut redis = Redis::prepare(&[
        "--tls-port",
        &tls_port.to_string(),
        "--tls-cert-file",
        "DIR/server.pem",
        "--tls-key-file",
        "DIR/server.key",
        "--tls-ca-cert-file",
        "DIR/ca.pem",
    ]);
    let ours = Authority::new(redis.folder(), "ca");
    ours.sign(redis.folder(), "server", &["localhost"]);
    let pair = ours.sign(folder.path(), "meridian", &["meridian"]);
    let foreign = Authority::new(folder.path(), "foreign");
    redis.run();
    let url = format!("rediss://localhost:{tls_port}/3");
    let open = async |ca: &Path, pair: Option<&(_, _)>| {
        let files = TlsFiles {
            ca: Some(ca.to_owned()),
            pair: pair.cloned(),
        };
        let mut sink = RedisSink::new(RedisOptions::new("live", &url, files).unwrap());
        sink.open(&[]).await?;
        sink.write(&records("s", 0, 20), &cursors(20)).await
    };
    open(&ours.ca, Some(&pair)).await.unwrap();
    assert_eq!(
        redis.ask_as(&["-n", "3"], &["hget", "meridian:cursors:live", "s"]),
        ["20"]
    );
    let blocked_error = |result: Result<_, SinkError>| match result {
        Err(SinkError::Blocked(error)) => error,
        other => panic!("{other:?}"),
    };
    let message = blocked_error(open(&foreign.ca, Some(&pair)).await);
    assert!(message.contains("and ca the file"), "{message}");
    let message = blocked_error(open(&ours.ca, None).await);
    assert!(message.contains("cert and key"), "{message}");
}
