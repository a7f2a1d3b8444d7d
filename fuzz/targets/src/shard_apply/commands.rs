//! Commands as the rest of the broker would propose them, from random choices.

use arbitrary::{Arbitrary, Result, Unstructured};
use bytes::Bytes;
use meridian_geo_engine::{Coordinate, Fix, Residence, SentId, Status};
use meridian_mqtt::topic::TopicName;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{Admission, DeviceKeys, NewFixes, SEEN_BUCKETS, ShardState};

use super::START_MS;
use crate::topic_text;

/// Some are prefixes of others, which puts their keys beside each other in the store.
const CLIENTS: [&str; 5] = ["a", "ab", "a\u{1}", "\u{e9}", "b"];
const DEVICES: [&str; 3] = ["truck-1", "truck-10", "x"];
const FENCES: [&str; 4] = [
    r#"{"type":"Feature","id":"f","properties":{"radius_m":500,"dwell_s":5,"speed_limit_mps":3},"geometry":{"type":"Point","coordinates":[24.94,60.17]}}"#,
    r#"{"type":"Feature","id":"g","properties":{"min_samples":2,"hysteresis_m":40,"devices":["truck-*"]},"geometry":{"type":"Polygon","coordinates":[[[24.93,60.16],[24.95,60.16],[24.95,60.18],[24.93,60.18],[24.93,60.16]]]}}"#,
    r#"{"type":"Feature","id":"f","properties":{"radius_m":50},"geometry":{"type":"Point","coordinates":[24.94,60.17]}}"#,
    "no fence",
];

/// A small number, so that commands often concern the same object.
pub(super) fn few(input: &mut Unstructured<'_>, below: u64) -> Result<u64> {
    Ok(u64::from(u8::arbitrary(input)?) % below)
}

/// Mostly a few seconds, sometimes the maximum.
fn seconds(input: &mut Unstructured<'_>) -> Result<u32> {
    Ok(match u8::arbitrary(input)? {
        255 => u32::MAX,
        254 => u32::MAX - 1,
        other => u32::from(other % 8),
    })
}

fn client(input: &mut Unstructured<'_>) -> Result<String> {
    Ok((*input.choose(&CLIENTS)?).to_owned())
}

fn device(input: &mut Unstructured<'_>) -> Result<String> {
    Ok((*input.choose(&DEVICES)?).to_owned())
}

fn message(input: &mut Unstructured<'_>, now_ms: i64) -> Result<log::Message> {
    let size = few(input, 6)? as usize;
    let topic = topic_text::from_bytes(input.bytes(size.min(input.len()))?);
    let topic = topic
        .parse::<TopicName>()
        .map_or("t".to_owned(), |name| name.to_string());
    let payload_bytes = few(input, 40)? as usize;
    Ok(log::Message {
        topic,
        payload: Bytes::from(vec![b'x'; payload_bytes]),
        qos: few(input, 3)? as u32,
        retain: bool::arbitrary(input)?,
        message_expiry_s: match bool::arbitrary(input)? {
            true => Some(seconds(input)?),
            false => None,
        },
        received_ms: now_ms,
        ..Default::default()
    })
}

fn once(input: &mut Unstructured<'_>) -> Result<log::Once> {
    Ok(log::Once {
        client_id: client(input)?,
        epoch: few(input, 8)?,
        packet_id: few(input, 4)? as u32,
    })
}

pub(super) fn maybe<T>(
    input: &mut Unstructured<'_>,
    make: impl FnOnce(&mut Unstructured<'_>) -> Result<T>,
) -> Result<Option<T>> {
    match bool::arbitrary(input)? {
        true => make(input).map(Some),
        false => Ok(None),
    }
}

pub(super) fn several<T>(
    input: &mut Unstructured<'_>,
    make: impl Fn(&mut Unstructured<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    (0..few(input, 4)?).map(|_| make(input)).collect()
}

fn fix(input: &mut Unstructured<'_>, now_ms: i64) -> Result<Fix> {
    let ts_ms = (now_ms + 1000 * (i64::from(i8::arbitrary(input)?))).max(0);
    let (lat, lon) = match u8::arbitrary(input)? {
        // Anywhere on the globe.
        0 => (
            (i64::from(i32::arbitrary(input)?) * 900_000_000 / i64::from(i32::MAX)) as i32,
            (i64::from(i32::arbitrary(input)?) * 1_800_000_000 / i64::from(i32::MAX)) as i32,
        ),
        1 => (900_000_000, 1_800_000_000),
        _ => (
            601_700_000 + i32::from(i16::arbitrary(input)?) * 4,
            249_400_000 + i32::from(i16::arbitrary(input)?) * 8,
        ),
    };
    let at = Coordinate::from_e7(lat.max(-900_000_000), lon.max(-1_800_000_000));
    let mut fix = Fix::new(ts_ms, at.expect("within bounds"));
    fix.speed_mps = maybe(input, |input| Ok(few(input, 60)? as f64))?;
    fix.ignition = maybe(input, |input| input.arbitrary())?;
    fix.alarm = maybe(input, |input| Ok(format!("alarm {}", few(input, 3)?)))?;
    Ok(fix)
}

fn queued(input: &mut Unstructured<'_>, now_ms: i64) -> Result<log::QueuedMessage> {
    Ok(log::QueuedMessage {
        message: Some(message(input, now_ms)?),
        qos: few(input, 3)? as u32,
        retain: bool::arbitrary(input)?,
        subscription_ids: vec![1],
        groups: several(input, |_| Ok("$share/g/t/#".to_owned()))?,
    })
}

fn subscription(input: &mut Unstructured<'_>) -> Result<log::Subscription> {
    let filters = ["t/#", "#", "$share/g/t", "a/+"];
    let since = several(input, |input| {
        Ok((few(input, 2)?.to_string(), few(input, 30)?))
    })?;
    Ok(log::Subscription {
        filter: (*input.choose(&filters)?).to_owned(),
        since: since.into_iter().collect(),
        own_record: bool::arbitrary(input)?,
        ..Default::default()
    })
}

fn lead(input: &mut Unstructured<'_>) -> Result<log::Lead> {
    Ok(log::Lead {
        shard: (*input.choose(&["home", "other"])?).to_owned(),
        term: few(input, 4)?,
    })
}

fn carrier(input: &mut Unstructured<'_>) -> Result<log::Carrier> {
    Ok(log::Carrier {
        node: 1,
        boot: few(input, 2)?,
        connection: few(input, 3)?,
    })
}

/// A command as the rest of the broker would propose it.
pub(super) fn command(
    input: &mut Unstructured<'_>,
    leader: &mut Leader<'_>,
    now_ms: i64,
) -> Result<Option<Body>> {
    Ok(Some(match few(input, 21)? {
        0 => Body::Publish(log::Publish {
            message: Some(message(input, now_ms)?),
            once: maybe(input, once)?,
            lead: maybe(input, lead)?,
        }),
        1..4 => return leader.fixes(input, now_ms),
        4 => return Ok(leader.last_seen()),
        5 => Body::Tick(log::Tick {
            purge_events_below: few(input, 64)?,
        }),
        6 => Body::OpenSession(open_session(input, now_ms)?),
        7 => Body::CloseSession(log::CloseSession {
            client_id: client(input)?,
            connection_epoch: few(input, 16)?,
            publish_will: bool::arbitrary(input)?,
            expiry_s: seconds(input)?,
            unsent_from: maybe(input, |input| few(input, 16))?,
        }),
        8 => Body::Subscribe(log::Subscribe {
            client_id: client(input)?,
            session_epoch: few(input, 16)?,
            subscriptions: several(input, subscription)?,
            retained: several(input, |input| queued(input, now_ms))?,
            ..Default::default()
        }),
        9 => Body::Unsubscribe(unsubscribe(input)?),
        10 => Body::Enqueue(enqueue(input, leader.state, now_ms)?),
        11 => Body::Settle(log::Settle {
            client_id: client(input)?,
            session_epoch: few(input, 16)?,
            settled: several(input, |input| few(input, 12))?,
            received: several(input, |input| few(input, 12))?,
            ..Default::default()
        }),
        12 => Body::Release(log::Release {
            once: Some(once(input)?),
        }),
        13 => session_cleanup(input, leader.state)?,
        14 => Body::PutFences(put_fences(input, leader.state)?),
        15 => region_command(input, leader.state)?,
        16 => Body::DevicesLeft(log::DevicesLeft {
            carrier: Some(carrier(input)?),
            devices: several(input, device)?,
            on_purpose: bool::arbitrary(input)?,
        }),
        17 => Body::Returned(queued(input, now_ms)?),
        18 => Body::Choose(choose(input)?),
        19 => device_command(input, leader.state)?,
        _ => Body::Settings(settings(input)?),
    }))
}

fn session_cleanup(input: &mut Unstructured<'_>, state: &ShardState) -> Result<Body> {
    let (kind, client_id, epoch) = (few(input, 6)?, client(input)?, few(input, 16)?);
    let pointer = |client_id| log::HomePointer {
        client_id,
        home: "other".to_owned(),
        epoch,
    };
    Ok(match kind {
        0 => Body::WillPublished(log::WillPublished {
            client_id,
            connection_epoch: epoch,
        }),
        1 => Body::Forget(log::Forget { client_id, epoch }),
        2 => Body::PointToHome(pointer(client_id)),
        3 => Body::RevokePointers(log::RevokePointers { upto_epoch: epoch }),
        4 => Body::DeletePointers(log::DeletePointers {
            pointers: vec![
                state
                    .home_pointer(&client_id)
                    .cloned()
                    .unwrap_or(pointer(client_id)),
            ],
            epochs_above: epoch,
        }),
        _ => Body::EndSession(log::EndSession {
            client_id,
            session_epoch: epoch,
        }),
    })
}

fn unsubscribe(input: &mut Unstructured<'_>) -> Result<log::Unsubscribe> {
    Ok(log::Unsubscribe {
        client_id: client(input)?,
        session_epoch: few(input, 16)?,
        filters: several(input, |input| Ok(subscription(input)?.filter))?,
        revises: input.arbitrary()?,
        unsent_from: maybe(input, |input| few(input, 12))?,
    })
}

fn open_session(input: &mut Unstructured<'_>, now_ms: i64) -> Result<log::OpenSession> {
    Ok(log::OpenSession {
        client_id: client(input)?,
        clean_start: bool::arbitrary(input)?,
        expiry_s: seconds(input)?,
        will: maybe(input, |input| {
            Ok(log::Will {
                message: Some(message(input, now_ms)?),
                delay_s: seconds(input)?,
            })
        })?,
        node: few(input, 3)?,
        boot: few(input, 3)?,
        owner: input.choose(&["", "", "root", "guest"])?.to_string(),
        pointer_epoch: maybe(input, |input| few(input, 16))?,
        heard: input.choose(&[u64::MAX, 0, 1, 2, 3, 4])?.to_owned(),
        region: input.choose(&["", "", "esp"])?.to_string(),
    })
}

fn enqueue(input: &mut Unstructured<'_>, state: &ShardState, now_ms: i64) -> Result<log::Enqueue> {
    let source = few(input, 2)?.to_string();
    let from = state.handed(&source).0;
    Ok(log::Enqueue {
        upto: from + few(input, 12)?,
        from: from + u64::from(u8::arbitrary(input)? == 0),
        taken_back: several(input, |input| Ok(few(input, 2)?.to_string()))?,
        items: several(input, |input| {
            Ok(log::EnqueueItem {
                client_id: client(input)?,
                session_epoch: few(input, 16)?,
                queued: Some(queued(input, now_ms)?),
                ..Default::default()
            })
        })?,
        revision: state
            .subscriptions_revision()
            .saturating_sub(few(input, 3)?),
        from_client: state.handed_client(&source).to_owned(),
        upto_client: if bool::arbitrary(input)? {
            client(input)?
        } else {
            String::new()
        },
        source,
        source_at: few(input, 3)? as u32,
        erasures: state.erasures(),
        ..Default::default()
    })
}

fn put_fences(input: &mut Unstructured<'_>, state: &ShardState) -> Result<log::PutFences> {
    Ok(log::PutFences {
        revision: state.fences().revision + few(input, 3)?,
        upserts: several(input, |input| {
            Ok(log::FenceRecord {
                id: input.choose(&["f", "g"])?.to_string(),
                feature_json: input.choose(&FENCES)?.to_string(),
                rev: few(input, 9)?,
                extended: true,
            })
        })?,
        removes: several(input, |input| Ok(input.choose(&["f", "g"])?.to_string()))?,
        replace_all: bool::arbitrary(input)?,
        seed: bool::arbitrary(input)?,
    })
}

/// A command that seals, moves or removes a region.
fn region_command(input: &mut Unstructured<'_>, state: &ShardState) -> Result<Body> {
    // Seldom the region of the fixes, because a region that has moved away accepts none.
    let region = (*input.choose(&["x", "x", "x", "esp"])?).to_owned();
    Ok(match few(input, 10)? {
        0..=2 => Body::SealRegion(log::SealRegion {
            region,
            roots: vec!["t".to_owned(), "a".to_owned()],
            part: maybe(input, |input| {
                Ok(log::Part {
                    region: "esp".to_owned(),
                    first_hash: u32::arbitrary(input)?,
                    last_hash: u32::arbitrary(input)?,
                })
            })?,
        }),
        3..=5 => Body::DropRegion(log::DropRegion {
            region,
            keys: Vec::new(),
        }),
        6 => Body::CloseRegion(log::CloseRegion {
            roots: vec!["t".to_owned(), "a".to_owned()],
            part: None,
        }),
        kind => Body::ImportRegion(log::ImportRegion {
            returns: kind == 7,
            source: match kind {
                7 => region.clone(),
                _ => "other".to_owned(),
            },
            ..state.export(&region, &[], few(input, 200)? as usize)
        }),
    })
}

fn choose(input: &mut Unstructured<'_>) -> Result<log::Choose> {
    Ok(log::Choose {
        below: few(input, 16)?,
        choices: several(input, choice)?,
        run: maybe(input, |input| {
            Ok(log::ChoiceRun {
                members: several(input, choice)?,
                offsets: several(input, |input| few(input, 32))?,
                chosen: several(input, |input| Ok(few(input, 4)? as u32))?,
            })
        })?,
    })
}

fn choice(input: &mut Unstructured<'_>) -> Result<log::Choice> {
    Ok(log::Choice {
        offset: few(input, 32)?,
        group: input.choose(&["$share/g/t", "$share/h/t"])?.to_string(),
        client_id: client(input)?,
        session_epoch: few(input, 16)?,
        ..Default::default()
    })
}

fn settings(input: &mut Unstructured<'_>) -> Result<log::Settings> {
    Ok(log::Settings {
        min_distance_m: few(input, 200)? as f64,
        max_silence_ms: maybe(input, |input| Ok(1000 * few(input, 60)? as i64))?,
        max_speed_mps: maybe(input, |input| Ok(few(input, 100)? as f64))?,
        max_future_ms: 1000 * few(input, 100)? as i64,
        queue_messages_max: few(input, 8)?,
        queue_bytes_max: few(input, 250)?,
        offline_after_leaving_ms: maybe(input, |input| Ok(1000 * few(input, 9)? as i64))?,
        offline_after_silence_ms: maybe(input, |input| Ok(1000 * few(input, 60)? as i64))?,
        inactive_after_ms: maybe(input, |input| Ok(1000 * few(input, 60)? as i64))?,
        proximity_m: maybe(input, |input| Ok(few(input, 200)? as f64))?,
        devices_by_region: bool::arbitrary(input)?,
        devices_by_tenant: false,
        infers_unseen: true,
        staggers_blocks: true,
        uses_long_ids: true,
        limits_expiries: true,
        driving: maybe(input, |input| {
            Ok(log::DrivingRules {
                speed_limit_mps: maybe(input, |input| Ok(few(input, 60)? as f64))?,
                speeding_ms: 1000 * few(input, 30)? as i64,
                low_battery_pct: maybe(input, |input| Ok(few(input, 100)? as f64))?,
                ignition: bool::arbitrary(input)?,
            })
        })?,
        history: maybe(input, |_| Ok(meridian_shard::history::DEFAULT_RULES))?,
        stops: maybe(input, |input| {
            Ok(log::StopRules {
                radius_m: few(input, 200)? as f64,
                after_ms: 1000 * few(input, 60)? as i64,
            })
        })?,
    })
}

/// A command about one device, such as a move between shards, a change of its region, or its
/// deletion.
fn device_command(input: &mut Unstructured<'_>, state: &ShardState) -> Result<Body> {
    let device = device(input)?;
    let region = (*input.choose(&["hel", "esp", "x"])?).to_owned();
    let (moves, kept) = match state.residence(&device) {
        Residence::Here { moves, .. } => (moves, None),
        Residence::Released { moves, state, .. } => (moves, state.map(<[u8]>::to_vec)),
        Residence::Aside { moves } => (moves, None),
        Residence::Unknown => (0, None),
    };
    // Devices may have been deleted since.
    let erasures = state.erasures().saturating_sub(few(input, 2)?);
    Ok(match few(input, 8)? {
        0 => Body::ReleaseDevice(log::ReleaseDevice {
            device,
            moves,
            to: "other".to_owned(),
            pending: None,
            region,
            again: bool::arbitrary(input)?,
            erasures,
        }),
        // The device returns.
        1 => Body::TakeDevice(log::TakeDevice {
            device,
            moves: moves + few(input, 3)?,
            state: kept.unwrap_or_default().into(),
            region,
            retained: None,
            erasures,
        }),
        2 => Body::SettleDevice(log::SettleDevice {
            device,
            // It may belong to an earlier release.
            moves: moves.saturating_sub(few(input, 3)?),
            region,
            keeps_state: bool::arbitrary(input)?,
            erasures,
        }),
        3 => Body::SetRegion(log::SetRegion {
            device,
            region,
            last_ms: if bool::arbitrary(input)? { i64::MAX } else { 0 },
        }),
        4 => Body::ForgetDevices(log::ForgetDevices {
            devices: vec![device],
            inputs: several(input, |_| Ok("{region}/{device}/#".to_owned()))?,
        }),
        5 => Body::EraseEvents(log::EraseEvents {
            events: several(input, |input| {
                Ok(log::ErasedEvent {
                    offset: few(input, 32)?,
                    at_ms: START_MS,
                })
            })?,
        }),
        6 => Body::EraseQueued(log::EraseQueued {
            devices: vec![device],
            inputs: several(input, |_| Ok("{region}/{device}/#".to_owned()))?,
            after: client(input)?,
            upto: client(input)?,
            refuse_earlier: bool::arbitrary(input)?,
        }),
        _ => Body::ReviewDevices(log::ReviewDevices {
            devices: vec![device],
            done: bool::arbitrary(input)?,
        }),
    })
}

/// The leader before the log. It admits fixes by the state of the steady replica.
pub(super) struct Leader<'a> {
    pub(super) state: &'a mut ShardState,
    pub(super) admission: &'a mut Admission,
    /// The devices with a command under way.
    pub(super) in_flight: Vec<String>,
}

fn status(input: &mut Unstructured<'_>, now_ms: i64) -> Result<Status> {
    let ago_ms = 1000 * few(input, 600)? as i64;
    Ok(Status {
        ts_ms: maybe(input, |_| Ok(now_ms - ago_ms))?,
        battery_pct: maybe(input, |input| Ok(few(input, 100)? as f64))?,
        ignition: maybe(input, |input| input.arbitrary())?,
        alarm: maybe(input, |input| {
            Ok((*input.choose(&["sos", "tow"])?).to_owned())
        })?,
    })
}

impl Leader<'_> {
    fn last_seen(&mut self) -> Option<Body> {
        let seen = self.admission.take_seen(0..SEEN_BUCKETS, 2)?;
        let devices = seen.devices.iter().map(|device| device.device.clone());
        self.in_flight.extend(devices);
        Some(Body::LastSeen(seen))
    }

    fn fixes(&mut self, input: &mut Unstructured<'_>, now_ms: i64) -> Result<Option<Body>> {
        let device = device(input)?;
        let region = (*input.choose(&["hel", "esp"])?).to_owned();
        let fixes: Vec<Fix> = several(input, |input| fix(input, now_ms))?;
        let resend = bool::arbitrary(input)?;
        let name = maybe(input, once)?;
        let key = DeviceKeys::of(self.state.settings()).key(&region, &device);
        let arrival = NewFixes {
            device: &key,
            region: &region,
            fixes,
            statuses: several(input, |input| status(input, now_ms))?,
            known: several(input, |input| input.arbitrary().map(SentId))?,
            resend,
            is_exactly_once: false,
            must_log: bool::arbitrary(input)?,
            has_new_carrier: false,
            now_ms,
            max_future_ms: 1000 * few(input, 100)? as i64,
        };
        let mut commands = self.admission.admit(self.state, arrival).commands;
        // The last command takes the fixes of the others.
        (1..commands.len()).for_each(|_| self.admission.settled(&key));
        let Some(mut fixes) = commands.pop() else {
            return Ok(None);
        };
        fixes.part = few(input, 4)?;
        let earlier = commands.into_iter().map(|before| log::EarlierFixes {
            fixes: before.fixes,
            pending: before.pending,
        });
        fixes.earlier = earlier.collect();
        fixes.raw = maybe(input, |input| message(input, now_ms))?;
        fixes.once = name;
        fixes.hold_s = few(input, 100)? as u32;
        fixes.carrier = maybe(input, carrier)?;
        self.in_flight.push(key.into_owned());
        Ok(Some(Body::Fixes(Box::new(fixes))))
    }
}
