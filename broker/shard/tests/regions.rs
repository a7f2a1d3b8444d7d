//! A region gets its own shard: the commands that the old shard rejects, and the state in the new
//! one.

use meridian_geo_engine::StopRules;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{
    Contents, Effect, FenceCatalog, MemoryStore, OpenedSession, Reply, ShardState, hash_of,
};

use crate::support::entry;

struct Shard {
    state: ShardState,
    store: MemoryStore,
    now_ms: i64,
    /// Effects of the last command.
    effects: Vec<Effect>,
}

impl Shard {
    fn new(name: &str) -> Shard {
        let store = MemoryStore::default();
        let mut shard = Shard {
            state: ShardState::restore(name, FenceCatalog::default(), &store),
            store,
            now_ms: 1_000_000,
            effects: Vec::new(),
        };
        let fence = r#"{"type":"Feature","id":"depot","properties":{"radius_m":100},
            "geometry":{"type":"Point","coordinates":[25.0,60.0]}}"#;
        shard.apply(Body::PutFences(log::PutFences {
            revision: 1,
            upserts: vec![log::FenceRecord {
                id: "depot".to_owned(),
                feature_json: fence.to_owned(),
                rev: 1,
                extended: true,
            }],
            replace_all: true,
            ..Default::default()
        }));
        shard
    }

    fn apply(&mut self, command: Body) -> Reply {
        self.apply_from(None, command)
    }

    fn apply_from(&mut self, connection: Option<log::Connection>, command: Body) -> Reply {
        self.now_ms += 1000;
        let entry = entry(self.now_ms, connection, command);
        self.effects.clear();
        let applied = self.state.apply(entry, &mut self.store, &mut self.effects);
        self.state.check();
        applied.replies.into_iter().next().unwrap()
    }

    /// Applies a fix of a device at this latitude. Returns the types of the alerts.
    fn fix(&mut self, region: &str, device: &str, lat_e7: i32) -> Vec<String> {
        let fix = log::Fix {
            ts_ms: self.now_ms,
            lat_e7,
            lon_e7: 250_000_000,
            ..Default::default()
        };
        let reply = self.apply(Body::Fixes(Box::new(log::Fixes {
            device: device.to_owned(),
            region: region.to_owned(),
            fixes: vec![fix],
            ..Default::default()
        })));
        assert_eq!(reply, Reply::Done);
        let alert = |effect: &Effect| match effect {
            Effect::Event { event, .. } => match event.body.as_ref()? {
                event::Body::Alert(alert) => Some(alert.r#type.clone()),
                _ => None,
            },
            _ => None,
        };
        self.effects.iter().filter_map(alert).collect()
    }

    fn open(&mut self, session: log::OpenSession) -> OpenedSession {
        match self.apply(Body::OpenSession(session)) {
            Reply::Opened(opened) => *opened,
            other => panic!("{other:?}"),
        }
    }

    /// Tries to close the shard. Returns the contents that prevent it.
    fn remains(&mut self) -> Contents {
        match self.apply(close_region()) {
            Reply::NotEmpty(contents) => *contents,
            other => panic!("{other:?}"),
        }
    }

    fn drop_region(&mut self, region: &str) {
        let region = region.to_owned();
        let dropped = self.apply(Body::DropRegion(log::DropRegion {
            region,
            keys: Vec::new(),
        }));
        assert_eq!(dropped, Reply::Done);
    }

    fn seal(&mut self, region: &str) {
        let seal = log::SealRegion {
            region: region.to_owned(),
            roots: vec!["gps".to_owned(), "geo".to_owned()],
            part: None,
        };
        assert_eq!(self.apply(Body::SealRegion(seal)), Reply::Done);
    }

    /// Imports the whole state of the region from the shard `from`.
    fn import(&mut self, from: &Shard, region: &str) {
        let mut part = from.state.export(region, &[], usize::MAX);
        assert!(part.complete);
        part.sources = vec![part.source.clone()];
        assert_eq!(self.apply(Body::ImportRegion(part)), Reply::Done);
    }

    fn restored(&self) -> ShardState {
        ShardState::restore(self.state.shard(), FenceCatalog::default(), &self.store)
    }
}

fn close_region() -> Body {
    Body::CloseRegion(log::CloseRegion {
        roots: vec!["gps".to_owned(), "geo".to_owned()],
        part: None,
    })
}

fn connection(connection_epoch: u64) -> Option<log::Connection> {
    Some(log::Connection {
        client_id: "c".to_owned(),
        session_epoch: 1,
        connection_epoch,
    })
}

fn publish(topic: &str, once: Option<log::Once>) -> Body {
    Body::Publish(log::Publish {
        message: Some(log::Message {
            topic: topic.to_owned(),
            payload: "x".into(),
            qos: 1,
            retain: true,
            ..Default::default()
        }),
        once,
        lead: None,
    })
}

fn name(packet_id: u32) -> Option<log::Once> {
    Some(log::Once {
        client_id: "c".to_owned(),
        epoch: 1,
        packet_id,
    })
}

fn moved(body: Body) -> Reply {
    Reply::Moved(Box::new(log::Command {
        body: Some(body),
        connection: None,
    }))
}

const IN: i32 = 600_000_000;
const OUT: i32 = 600_050_000;

#[test]
fn a_sealed_region_returns_new_publications_and_recognises_resent_ones() {
    let mut shard = Shard::new("default-0");
    assert_eq!(shard.apply(publish("gps/mars/x", name(1))), Reply::Done);
    shard.seal("mars");
    let events = shard.state.next_offset();
    assert_eq!(shard.state.sealed_at("mars"), Some(events));
    let again = shard.apply(publish("gps/mars/x", name(1)));
    assert_eq!(again, Reply::Duplicate, "a resend of what was taken");
    for topic in ["gps/mars/y", "geo/mars-north/y"] {
        let late = publish(topic, name(2));
        assert_eq!(shard.apply(late.clone()), moved(late), "{topic}");
    }
    assert_eq!(shard.state.next_offset(), events, "nothing happened");
    assert!(!shard.state.holds(&name(2).unwrap()));
    for topic in ["gps/venus/x", "other/mars"] {
        assert_eq!(shard.apply(publish(topic, None)), Reply::Done, "{topic}");
    }
    shard.seal("mars");
    assert_eq!(shard.state.sealed_at("mars"), Some(events), "said again");
    assert!(shard.restored().is_sealed("mars", "d"));
}

#[test]
fn a_session_stays_where_it_is_and_new_ones_begin_elsewhere() {
    let mut shard = Shard::new("default-0");
    let session = |client: &str| log::OpenSession {
        client_id: client.to_owned(),
        expiry_s: 10,
        region: "mars".to_owned(),
        ..Default::default()
    };
    let opened = shard.open(session("old"));
    shard.seal("mars");
    let new = Body::OpenSession(session("new"));
    assert_eq!(shard.apply(new.clone()), moved(new));
    let again = shard.open(session("old"));
    assert_eq!(again.epoch, opened.epoch);
    let close = Body::CloseSession(log::CloseSession {
        client_id: "old".to_owned(),
        connection_epoch: again.connection_epoch.0,
        publish_will: false,
        expiry_s: 10,
        unsent_from: None,
    });
    assert_eq!(shard.apply(close), Reply::Done);
    shard.now_ms += 20_000;
    let late = Body::OpenSession(session("old"));
    assert!(matches!(shard.apply(late), Reply::Moved(_)));
    assert!(shard.state.session("old").is_none(), "its time was over");
}

#[test]
fn the_new_shard_continues_where_the_old_one_stopped() {
    let (mut old, mut new) = (Shard::new("default-0"), Shard::new("mars"));
    for device in ["a", "b", "c"] {
        assert_eq!(old.fix("mars", device, IN), ["geofenceEnter"]);
        old.apply(publish(&format!("gps/mars/{device}/note"), None));
    }
    old.fix("venus", "elsewhere", IN);
    old.apply(publish("gps/venus/note", None));
    assert!(
        !old.state.export("mars", &[], 1).complete,
        "not before it is sealed"
    );
    old.seal("mars");
    let mut parts = 0;
    while !new.state.imported("default-0").complete {
        let upto = new.state.imported("default-0").upto;
        let mut part = old.state.export("mars", &upto, 1);
        part.sources = vec!["default-0".to_owned()];
        assert!(!new.state.is_open());
        assert_eq!(new.apply(Body::ImportRegion(part.clone())), Reply::Done);
        let again = new.apply(Body::ImportRegion(part));
        assert_eq!(again, Reply::Duplicate, "it came twice");
        parts += 1;
    }
    // Three devices, their three retained positions, and three records of connections, leaders and
    // wills.
    assert_eq!(parts, 9);
    assert!(new.state.is_open());
    assert_eq!(new.state.retained_count(), 6);
    assert_eq!(new.state.positions().len(), 3);
    for state in [&new.state, &new.restored()] {
        let ids: Vec<String> = state
            .positions_in_fence(&meridian_geo_engine::KeySelection::ALL, "depot", "", 10, 10)
            .found
            .into_iter()
            .map(|located| located.device)
            .collect();
        assert_eq!(ids.len(), 3, "{ids:?}");
        assert!(state.is_open());
    }
    new.now_ms = old.now_ms + 60_000;
    assert!(
        new.fix("mars", "a", IN).is_empty(),
        "it is in there already"
    );
    new.now_ms += 60_000;
    assert_eq!(new.fix("mars", "a", OUT), ["geofenceExit"]);
    old.drop_region("mars");
    old.drop_region("mars");
    for state in [&old.state, &old.restored()] {
        assert_eq!(state.positions().len(), 1, "of the other region");
        assert_eq!(state.retained_count(), 2);
        assert!(state.is_sealed("mars", "d"));
    }
    let opened = new.open(log::OpenSession {
        client_id: "c".to_owned(),
        ..Default::default()
    });
    assert!(
        opened.epoch.0 > 1 << 40,
        "no epoch of an old shard comes again"
    );
}

#[test]
fn commands_that_were_stale_in_the_old_shard_are_stale_in_the_new_shard() {
    let (mut old, mut new) = (Shard::new("default-0"), Shard::new("mars"));
    let will = |packet_id, term| {
        let Body::Publish(publish) = publish("gps/mars/x", name(packet_id)) else {
            unreachable!();
        };
        Body::Publish(log::Publish {
            lead: Some(log::Lead {
                shard: "home".to_owned(),
                term,
            }),
            ..publish
        })
    };
    let note = || publish("gps/mars/x", None);
    assert_eq!(old.apply_from(connection(5), note()), Reply::Done);
    assert_eq!(old.apply(will(0, 7)), Reply::Done);
    old.seal("mars");
    let Reply::Moved(late) = old.apply_from(connection(5), note()) else {
        panic!("it is sealed");
    };
    assert_eq!(late.connection, connection(5), "it goes on as it came");
    new.import(&old, "mars");
    assert_eq!(new.apply_from(connection(4), note()), Reply::Stale);
    assert_eq!(new.apply_from(connection(5), note()), Reply::Done);
    assert_eq!(new.apply(will(0, 6)), Reply::Stale);
    assert_eq!(new.apply(will(0, 8)), Reply::Duplicate, "it was said");
}

#[test]
fn a_retained_message_is_counted_and_cleared_in_one_shard_only() {
    let (mut old, mut new) = (Shard::new("default-0"), Shard::new("mars"));
    let retained = |topic: &str| {
        Body::Publish(log::Publish {
            message: Some(log::Message {
                topic: topic.to_owned(),
                payload: "x".into(),
                retain: true,
                publisher: "c".to_owned(),
                publisher_user: "u".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        })
    };
    for topic in ["gps/mars/x", "gps/mars-north/x", "gps/venus/x"] {
        old.apply(retained(topic));
    }
    // The longer name is sealed first, and the old shard has not dropped either region yet.
    let mut north = Shard::new("mars-north");
    old.seal("mars-north");
    north.import(&old, "mars-north");
    old.seal("mars");
    new.import(&old, "mars");
    let counts = |shards: [&Shard; 3]| shards.map(|shard| shard.state.retained_count_of("u"));
    assert_eq!(counts([&old, &new, &north]), [1, 1, 1]);
    assert_eq!(old.restored().retained_count_of("u"), 1);
    let clear = || {
        Body::ClearRetained(log::ClearRetained {
            topic: "gps/mars/x".to_owned(),
            publisher: "c".to_owned(),
            publisher_user: "u".to_owned(),
            received_ms: 0,
        })
    };
    old.apply(clear());
    assert_eq!((old.effects.len(), old.state.retained_count()), (0, 3));
    new.apply(clear());
    assert_eq!((new.effects.len(), new.state.retained_count()), (1, 0));
    for region in ["mars", "mars-north"] {
        old.drop_region(region);
    }
    assert_eq!(counts([&old, &new, &north]), [1, 0, 1]);
    assert_eq!(old.state.retained_count(), 1);
}

#[test]
fn half_of_the_devices_move_to_another_shard_and_the_others_stay() {
    let (mut old, mut new) = (Shard::new("mars"), Shard::new("mars#8"));
    let devices: Vec<String> = (0..20).map(|number| format!("d{number}")).collect();
    for device in &devices {
        assert_eq!(old.fix("mars", device, IN), ["geofenceEnter"]);
    }
    let seal = log::SealRegion {
        region: "mars#8".to_owned(),
        roots: vec!["gps".to_owned(), "geo".to_owned()],
        part: Some(log::Part {
            region: "mars".to_owned(),
            first_hash: 1 << 31,
            last_hash: u32::MAX,
        }),
    };
    assert_eq!(old.apply(Body::SealRegion(seal)), Reply::Done);
    new.import(&old, "mars#8");
    old.drop_region("mars#8");
    assert_eq!(
        (old.state.positions().len(), old.state.retained_count()),
        (
            20 - new.state.positions().len(),
            20 - new.state.retained_count()
        )
    );
    new.now_ms = old.now_ms;
    let mut moved = 0;
    for device in &devices {
        let has_moved = hash_of(device) >= 1 << 31;
        moved += usize::from(has_moved);
        let topic = format!("gps/mars/{device}/note");
        let (here, there) = match has_moved {
            true => (&mut new, &mut old),
            false => (&mut old, &mut new),
        };
        assert_eq!(here.fix("mars", device, OUT), ["geofenceExit"], "{device}");
        assert!(there.state.positions().get(device).is_none());
        let refused = matches!(old.apply(publish(&topic, None)), Reply::Moved(_));
        assert_eq!(refused, has_moved);
    }
    assert!((4..17).contains(&moved), "{moved} of 20");
}

#[test]
fn small_parts_have_the_records_of_a_whole_export_and_are_dropped_like_it() {
    let [mut whole, mut parts] = [(); 2].map(|()| Shard::new("default-0"));
    for shard in [&mut whole, &mut parts] {
        // With these rules, a message without a position gives its device a state.
        let StopRules { radius_m, after_ms } = StopRules::default();
        let stops = Some(log::StopRules { radius_m, after_ms });
        let settings = *shard.state.settings();
        shard.apply(Body::Settings(log::Settings { stops, ..settings }));
        for (region, device) in [("hel", "a"), ("osl", "b"), ("hel", "c"), ("hel", "c-1")] {
            shard.fix(region, device, IN);
            let status = publish(&format!("gps/{region}/{device}/status"), None);
            shard.apply_from(connection(1), status);
        }
        let alarm_only = log::Fixes {
            device: "b-1".to_owned(),
            region: "hel".to_owned(),
            statuses: vec![log::Status {
                alarm: Some("sos".to_owned()),
                ..Default::default()
            }],
            ..Default::default()
        };
        shard.apply(Body::Fixes(Box::new(alarm_only)));
        shard.seal("hel");
    }
    let records = whole.state.export("hel", &[], usize::MAX).records;
    let devices = records.iter().filter_map(|it| it.key.strip_prefix(b"d/"));
    assert!(devices.eq(["a", "b-1", "c", "c-1"].map(str::as_bytes)));
    let mut after = &[][..];
    for record in &records {
        let part = parts.state.export("hel", after, 0);
        assert_eq!(part.records, std::slice::from_ref(record));
        after = &record.key;
        parts.apply(Body::DropRegion(log::DropRegion {
            region: "hel".to_owned(),
            keys: vec![
                record.key.clone(),
                "d/b".into(),
                "r/gps/osl/b/status".into(),
            ],
        }));
    }
    whole.drop_region("hel");
    assert_eq!(parts.state.contents(), whole.state.contents());
    assert_eq!(parts.state.contents().devices, 1);
}

#[test]
fn a_shard_closes_only_when_it_is_empty_and_otherwise_returns_its_contents() {
    let mut shard = Shard::new("mars");
    shard.fix("mars", "d", IN);
    let device = Contents {
        devices: 1,
        retained: 1,
        ..Default::default()
    };
    assert_eq!(shard.remains(), device);
    let forget = log::ForgetDevices {
        devices: vec!["d".to_owned()],
        ..Default::default()
    };
    shard.apply(Body::ForgetDevices(forget));
    let open = log::OpenSession {
        client_id: "c".to_owned(),
        expiry_s: 1,
        region: "mars".to_owned(),
        ..Default::default()
    };
    let opened = shard.open(open.clone());
    let session = Contents {
        sessions: 1,
        ..Default::default()
    };
    assert_eq!(shard.remains(), session);
    shard.apply(Body::CloseSession(log::CloseSession {
        client_id: "c".to_owned(),
        connection_epoch: opened.connection_epoch.0,
        ..Default::default()
    }));
    assert_eq!(shard.apply(publish("gps/mars/x", name(1))), Reply::Done);
    let publication = Contents {
        retained: 1,
        unfinished: 1,
        ..Default::default()
    };
    assert_eq!(shard.remains(), publication);
    assert!(!shard.state.is_closed());
    assert_eq!(shard.apply(publish("gps/mars/x", None)), Reply::Done);

    // After the last of it has gone, each command is given back, also after a restart.
    shard.apply(Body::Release(log::Release { once: name(1) }));
    let Body::Publish(mut clear) = publish("gps/mars/x", None) else {
        unreachable!();
    };
    clear.message.as_mut().unwrap().payload = Default::default();
    shard.apply(Body::Publish(clear));
    let end = shard.state.next_offset();
    for _ in 0..2 {
        assert_eq!(shard.apply(close_region()), Reply::Done);
    }
    assert_eq!(shard.state.closed_at(), Some(end));
    assert_eq!(shard.restored().closed_at(), Some(end));
    let late = publish("gps/mars-north/x", None);
    assert_eq!(shard.apply(late.clone()), moved(late));
    assert!(matches!(
        shard.apply(Body::OpenSession(open)),
        Reply::Moved(_)
    ));
    let returned = Body::Returned(log::QueuedMessage::default());
    assert_eq!(shard.apply(returned.clone()), moved(returned));
    assert_eq!(shard.state.next_offset(), end, "nothing happened");
}

#[test]
fn a_region_that_returns_to_its_former_shard_keeps_outdated_commands_stale() {
    let (mut old, mut own) = (Shard::new("default-0"), Shard::new("mars"));
    old.seal("mars");
    own.import(&old, "mars");
    let Body::Publish(mut note) = publish("gps/mars/x", None) else {
        unreachable!();
    };
    note.message.as_mut().unwrap().retain = false;
    let note = || Body::Publish(note.clone());
    assert_eq!(own.apply_from(connection(5), note()), Reply::Done);
    let closed = own.apply(Body::CloseRegion(log::CloseRegion {
        roots: vec!["gps".to_owned()],
        part: None,
    }));
    assert_eq!(closed, Reply::Done);
    assert!(matches!(old.apply(note()), Reply::Moved(_)));
    let mut part = own.state.export("mars", &[], usize::MAX);
    part.returns = true;
    assert_eq!(
        old.apply(Body::ImportRegion(part.clone())),
        Reply::Done,
        "{part:?}"
    );
    assert_eq!(old.apply(Body::ImportRegion(part)), Reply::Duplicate);
    assert_eq!(old.state.taken_back(), ["mars"]);
    assert_eq!(old.apply_from(connection(4), note()), Reply::Stale);
    assert_eq!(old.apply_from(connection(5), note()), Reply::Done);
    assert_eq!(old.fix("mars", "d", IN), ["geofenceEnter"]);

    // A subscription that was made while the region had its own shard matches the old shard, too.
    let subscribe = |old: &mut Shard, client: &str, since: &str| {
        let opened = old.open(log::OpenSession {
            client_id: client.to_owned(),
            expiry_s: 60,
            ..Default::default()
        });
        let before = old.state.subscriptions_revision();
        old.apply(Body::Subscribe(log::Subscribe {
            client_id: client.to_owned(),
            session_epoch: opened.epoch.0,
            subscriptions: vec![log::Subscription {
                filter: "gps/mars/#".to_owned(),
                since: [(since.to_owned(), 7)].into(),
                shards: 9,
                ..Default::default()
            }],
            ..Default::default()
        }));
        before
    };
    let taken_back = old.state.taken_back().to_vec();
    let since = |old: &Shard, before| {
        let source = ("default-1", 2);
        let since = old.state.newer_since(source, &taken_back, before);
        since.map(|since| since.0)
    };
    let before = subscribe(&mut old, "elsewhere", "venus");
    assert_eq!(since(&old, before), None);
    let before = subscribe(&mut old, "here", "mars");
    assert_eq!(since(&old, before), Some(0));
}
