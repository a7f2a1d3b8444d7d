//! Generates log entries with all commands, also such as no node sends.

use bytes::Bytes;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use proptest::prelude::*;
use prost::Message as _;

pub(super) const FENCE: &str = r#"{"type":"Feature","id":"f","properties":{"radius_m":500,"dwell_s":5},"geometry":{"type":"Point","coordinates":[24.94,60.17]}}"#;

fn client() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b", "c"]).prop_map(String::from)
}

fn filter() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["t/#", "x"]).prop_map(String::from)
}

fn message() -> impl Strategy<Value = log::Message> {
    (
        prop::sample::select(vec!["t/1", "t/2", "x"]),
        prop::collection::vec(any::<u8>(), 0..4),
        0..3_u32,
        any::<bool>(),
        prop::option::of(0..3_u32),
    )
        .prop_map(
            |(topic, payload, qos, retain, message_expiry_s)| log::Message {
                topic: topic.into(),
                payload: Bytes::from(payload),
                qos,
                retain,
                message_expiry_s,
                ..Default::default()
            },
        )
}

fn once() -> impl Strategy<Value = log::Once> {
    (client(), 0..6_u64, 0..4_u32).prop_map(|(client_id, epoch, packet_id)| log::Once {
        client_id,
        epoch,
        packet_id,
    })
}

fn lead() -> impl Strategy<Value = log::Lead> {
    ("home|other", 1..4_u64).prop_map(|(shard, term)| log::Lead { shard, term })
}

fn fix() -> impl Strategy<Value = log::Fix> {
    (0..40_i64, -30..30_i32, -30..30_i32).prop_map(|(t, lat, lon)| log::Fix {
        ts_ms: 1000 * t,
        lat_e7: 601_700_000 + lat * 3000,
        lon_e7: 249_400_000 + lon * 6000,
        ..Default::default()
    })
}

fn carrier() -> impl Strategy<Value = log::Carrier> {
    (1..3_u64, 0..3_u64).prop_map(|(boot, connection)| log::Carrier {
        node: 1,
        boot,
        connection,
    })
}

fn queued() -> impl Strategy<Value = log::QueuedMessage> {
    let groups = prop::collection::vec("\\$share/g/t", 0..2);
    (message(), 0..3_u32, groups).prop_map(|(message, qos, groups)| log::QueuedMessage {
        message: Some(message),
        qos,
        groups,
        ..Default::default()
    })
}

fn choice() -> impl Strategy<Value = log::Choice> {
    (0..12_u64, "\\$share/[gh]/t", client()).prop_map(|(offset, group, client_id)| log::Choice {
        offset,
        group,
        client_id,
        ..Default::default()
    })
}

fn choose() -> impl Strategy<Value = Body> {
    let choices = || prop::collection::vec(choice(), 0..4);
    let chosen = prop::collection::vec((0..12_u64, 0..4_u32), 0..6);
    (0..9_u64, choices(), choices(), chosen).prop_map(|(below, choices, members, chosen)| {
        let (offsets, chosen) = chosen.into_iter().unzip();
        let run = log::ChoiceRun {
            members,
            offsets,
            chosen,
        };
        Body::Choose(log::Choose {
            below,
            choices,
            run: Some(run),
        })
    })
}

/// Commands that move a region to its own shard. Most are for a region that has only messages, so
/// that the shard continues to accept fixes.
fn moving() -> impl Strategy<Value = Body> {
    let region = || prop::sample::select(vec!["1", "1", "1", "hel"]).prop_map(String::from);
    let retained = (message(), any::<bool>()).prop_map(|(message, readable)| {
        let body = log::retained::Body::Message(message.clone());
        let retained = log::Retained {
            body: Some(body),
            next_offset: 3,
        };
        log::StateRecord {
            key: format!("r/{}", message.topic).into(),
            value: if readable {
                retained.encode_to_vec()
            } else {
                vec![255]
            }
            .into(),
        }
    });
    let lead = lead().prop_map(|lead| log::StateRecord {
        key: format!("l/{}", lead.shard).into(),
        value: lead.term.to_be_bytes().to_vec().into(),
    });
    prop_oneof![
        region().prop_map(|region| {
            let roots = vec!["t".to_owned()];
            let part = None;
            Body::SealRegion(log::SealRegion {
                region,
                roots,
                part,
            })
        }),
        region().prop_map(|region| Body::DropRegion(log::DropRegion {
            region,
            keys: Vec::new()
        })),
        (prop_oneof![retained, lead], any::<bool>()).prop_map(|(record, complete)| {
            Body::ImportRegion(log::ImportRegion {
                source: "default-0".into(),
                records: vec![record],
                complete,
                sources: vec!["default-0".into()],
                epochs_above: 3,
                ..Default::default()
            })
        }),
    ]
}

/// Commands that delete the data of devices. Their messages have the topics of [`message`].
fn forgetting() -> impl Strategy<Value = Body> {
    let devices = || prop::collection::vec(prop::sample::select(vec!["a", "1", "2"]), 0..3);
    let owned = |devices: Vec<&str>| devices.into_iter().map(String::from).collect();
    let inputs = || vec!["{region}/{device}".to_owned()];
    prop_oneof![
        devices().prop_map(move |devices| Body::ForgetDevices(log::ForgetDevices {
            devices: owned(devices),
            inputs: inputs(),
        })),
        (devices(), client(), any::<bool>()).prop_map(move |(devices, upto, refuse_earlier)| {
            Body::EraseQueued(log::EraseQueued {
                devices: owned(devices),
                inputs: inputs(),
                after: String::new(),
                upto,
                refuse_earlier,
            })
        }),
    ]
}

fn epoch() -> impl Strategy<Value = u64> {
    0..6_u64
}

fn publish() -> impl Strategy<Value = Body> {
    (
        message(),
        prop::option::of(once()),
        prop::option::of(lead()),
    )
        .prop_map(|(message, once, lead)| {
            Body::Publish(log::Publish {
                message: Some(message),
                once,
                lead,
            })
        })
}

fn fixes() -> impl Strategy<Value = Body> {
    (
        client(),
        prop::collection::vec(fix(), 1..4),
        any::<bool>(),
        prop::option::of((fix(), 1..9_u64)),
        prop::option::of(carrier()),
        prop::collection::vec(status(), 0..3),
    )
        .prop_map(|(device, fixes, resend, pending, carrier, statuses)| {
            Body::Fixes(Box::new(log::Fixes {
                device,
                region: "hel".into(),
                fixes,
                pending: pending.map(|(last, count)| log::Suppressed {
                    count,
                    held: Vec::new(),
                    last: Some(last),
                    distance_m: 3.0,
                    ids: (0..count as u32).collect(),
                    long_ids: Vec::new(),
                }),
                resend,
                carrier,
                statuses,
                ..Default::default()
            }))
        })
}

fn status() -> impl Strategy<Value = log::Status> {
    let alarm = prop::option::of(prop_oneof![Just("sos"), Just("tow")]);
    let ts_ms = prop::option::of(0..9_i64);
    (
        ts_ms,
        prop::option::of(0..100_u8),
        any::<Option<bool>>(),
        alarm,
    )
        .prop_map(|(ts_ms, battery_pct, ignition, alarm)| log::Status {
            ts_ms: ts_ms.map(|seconds| 1000 * seconds),
            battery_pct: battery_pct.map(f64::from),
            ignition,
            alarm: alarm.map(str::to_owned),
            id: ts_ms.map(|seconds| seconds as u32),
            long_id: ts_ms
                .filter(|seconds| *seconds > 4)
                .map(|seconds| u64::MAX - seconds as u64),
        })
}

fn last_seen() -> impl Strategy<Value = Body> {
    (client(), fix()).prop_map(|(device, last)| {
        Body::LastSeen(log::LastSeen {
            devices: vec![log::SeenDevice {
                device,
                pending: Some(log::Suppressed {
                    count: 1,
                    held: Vec::new(),
                    last: Some(last),
                    distance_m: 1.0,
                    ids: Vec::new(),
                    long_ids: vec![7 << 32],
                }),
            }],
        })
    })
}

fn open_session() -> impl Strategy<Value = Body> {
    (
        client(),
        any::<bool>(),
        0..4_u32,
        prop::option::of((message(), 0..4_u32)),
    )
        .prop_map(|(client_id, clean_start, expiry_s, will)| {
            let will = will.map(|(message, delay_s)| log::Will {
                message: Some(message),
                delay_s,
            });
            Body::OpenSession(log::OpenSession {
                client_id,
                clean_start,
                expiry_s,
                will,
                ..Default::default()
            })
        })
}

fn close_session() -> impl Strategy<Value = Body> {
    (
        client(),
        epoch(),
        any::<bool>(),
        0..4_u32,
        prop::option::of(0..4_u64),
    )
        .prop_map(
            |(client_id, connection_epoch, publish_will, expiry_s, unsent_from)| {
                Body::CloseSession(log::CloseSession {
                    client_id,
                    connection_epoch,
                    publish_will,
                    expiry_s,
                    unsent_from,
                })
            },
        )
}

fn subscribe() -> impl Strategy<Value = Body> {
    (
        client(),
        epoch(),
        prop::collection::vec(queued(), 0..3),
        filter(),
        any::<bool>(),
    )
        .prop_map(|(client_id, session_epoch, retained, filter, own_record)| {
            let subscription = log::Subscription {
                filter,
                own_record,
                ..Default::default()
            };
            Body::Subscribe(log::Subscribe {
                client_id,
                session_epoch,
                subscriptions: vec![subscription],
                retained,
                ..Default::default()
            })
        })
}

fn unsubscribe() -> impl Strategy<Value = Body> {
    let parts = (client(), epoch(), filter(), any::<bool>());
    parts.prop_map(|(client_id, session_epoch, filter, revises)| {
        Body::Unsubscribe(log::Unsubscribe {
            revises,
            client_id,
            session_epoch,
            filters: vec![filter],
            ..Default::default()
        })
    })
}

fn enqueue() -> impl Strategy<Value = Body> {
    (
        0..10_u64,
        0..30_u64,
        prop::collection::vec((client(), epoch(), queued()), 0..3),
    )
        .prop_map(|(from, upto, items)| {
            let item = |(client_id, session_epoch, queued)| log::EnqueueItem {
                client_id,
                session_epoch,
                queued: Some(queued),
                ..Default::default()
            };
            Body::Enqueue(log::Enqueue {
                source_at: 0,
                source: "other".into(),
                upto,
                items: items.into_iter().map(item).collect(),
                from,
                revision: 9,
                erasures: u64::MAX,
                ..Default::default()
            })
        })
}

fn settle() -> impl Strategy<Value = Body> {
    (
        client(),
        epoch(),
        prop::collection::vec(0..5_u64, 0..3),
        prop::collection::vec(0..5_u64, 0..3),
    )
        .prop_map(|(client_id, session_epoch, settled, received)| {
            Body::Settle(log::Settle {
                client_id,
                session_epoch,
                settled,
                received,
                ..Default::default()
            })
        })
}

fn put_fences() -> impl Strategy<Value = Body> {
    (
        0..6_u64,
        prop::option::of(any::<bool>()),
        any::<[bool; 2]>(),
    )
        .prop_map(|(revision, readable, [replace_all, is_attached])| {
            let record = |readable| log::FenceRecord {
                id: "f".into(),
                feature_json: if readable { FENCE } else { "no fence" }.into(),
                rev: revision,
                extended: true,
            };
            let put = log::PutFences {
                revision,
                upserts: readable.map(record).into_iter().collect(),
                removes: vec![],
                replace_all,
                seed: false,
            };
            fences_command(put, is_attached)
        })
}

pub(super) fn fences_command(put: log::PutFences, is_attached: bool) -> Body {
    if !is_attached {
        return Body::PutFences(put);
    }
    Body::AttachedFences(log::AttachedFences {
        id: format!("{put:?}"),
        change: prost::Message::encode_to_vec(&put).into(),
    })
}

/// Consecutive changes of four fences, and whether each is attached.
pub(super) fn fence_changes() -> impl Strategy<Value = Vec<(log::PutFences, bool)>> {
    let id = || (0..4_u8).prop_map(|number| format!("f{number}"));
    let change = (
        prop::collection::vec((id(), prop::bool::weighted(0.9)), 0..3),
        prop::collection::vec(id(), 0..2),
        prop::bool::weighted(0.15),
        any::<bool>(),
    );
    prop::collection::vec(change, 1..12).prop_map(|changes| {
        let changes = (1..).zip(changes);
        let changes = changes.map(|(revision, (upserts, removes, replace_all, is_attached))| {
            let record = |(id, readable)| log::FenceRecord {
                id,
                feature_json: if readable { FENCE } else { "no fence" }.into(),
                rev: revision,
                extended: true,
            };
            let put = log::PutFences {
                revision,
                upserts: upserts.into_iter().map(record).collect(),
                removes,
                replace_all,
                seed: true,
            };
            (put, is_attached)
        });
        changes.collect()
    })
}

/// With `counts_messages`, every message counts, and not only new positions.
fn settings(counts_messages: bool) -> Body {
    Body::Settings(log::Settings {
        max_silence_ms: counts_messages.then_some(4000),
        max_speed_mps: counts_messages.then_some(1000.0),
        stops: counts_messages.then_some(log::StopRules {
            radius_m: 50.0,
            after_ms: 3000,
        }),
        history: counts_messages.then_some(meridian_shard::history::DEFAULT_RULES),
        min_distance_m: 30.0,
        queue_messages_max: 2,
        queue_bytes_max: 100,
        max_future_ms: 1 << 50,
        offline_after_leaving_ms: Some(2000),
        offline_after_silence_ms: Some(5000),
        inactive_after_ms: Some(9000),
        proximity_m: Some(60.0),
        devices_by_region: false,
        devices_by_tenant: false,
        infers_unseen: counts_messages,
        staggers_blocks: counts_messages,
        uses_long_ids: counts_messages,
        limits_expiries: counts_messages,
        driving: Some(log::DrivingRules {
            speed_limit_mps: Some(10.0),
            speeding_ms: 2000,
            low_battery_pct: Some(20.0),
            ignition: true,
        }),
    })
}

fn devices_left() -> impl Strategy<Value = Body> {
    (client(), carrier()).prop_map(|(device, carrier)| {
        let devices = if carrier.connection == 0 {
            vec![]
        } else {
            vec![device]
        };
        Body::DevicesLeft(log::DevicesLeft {
            on_purpose: carrier.boot % 2 == 0,
            carrier: Some(carrier),
            devices,
        })
    })
}

fn command() -> impl Strategy<Value = Body> {
    prop_oneof![
        publish(),
        fixes(),
        last_seen(),
        (0..20_u64).prop_map(|purge_events_below| Body::Tick(log::Tick { purge_events_below })),
        open_session(),
        close_session(),
        queued().prop_map(Body::Returned),
        choose(),
        subscribe(),
        unsubscribe(),
        enqueue(),
        settle(),
        once().prop_map(|once| Body::Release(log::Release { once: Some(once) })),
        (client(), epoch())
            .prop_map(|(client_id, epoch)| Body::Forget(log::Forget { client_id, epoch })),
        put_fences(),
        (client(), epoch()).prop_map(|(client_id, connection_epoch)| Body::WillPublished(
            log::WillPublished {
                client_id,
                connection_epoch
            }
        )),
        (prop::sample::select(vec!["far", "hook"]), 0..20_u64).prop_map(|(sink, next)| {
            let next = [(sink.to_owned(), next)].into();
            Body::MoveSinkCursors(log::MoveSinkCursors { next })
        }),
        moving(),
        forgetting(),
        any::<bool>().prop_map(settings),
        devices_left(),
    ]
}

pub(super) fn entries() -> impl Strategy<Value = Vec<log::Entry>> {
    let entry = (0..2500_i64, prop::collection::vec(command(), 1..5));
    prop::collection::vec(entry, 1..40).prop_map(|entries| {
        let mut now_ms = 1_000_000;
        entries
            .into_iter()
            .map(|(passed, commands)| {
                // Sometimes the time stays the same, as for entries within a millisecond.
                now_ms += passed - passed.min(300);
                let commands = commands
                    .into_iter()
                    .map(|body| log::Command {
                        connection: None,
                        body: Some(body),
                    })
                    .collect();
                log::Entry {
                    proposed_at_ms: now_ms,
                    commands,
                    ..Default::default()
                }
            })
            .collect()
    })
}
