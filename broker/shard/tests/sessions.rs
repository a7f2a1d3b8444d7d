//! Sessions, wills and queues in the state machine.

mod connections;
mod expiry;
mod handover;
mod homes;
mod log_readers;
mod queues;
mod refs;
mod subscriptions;
mod wills;

use bytes::Bytes;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{Effect, FenceCatalog, MemoryStore, OpenedSession, Reply, ShardState};

use crate::support::entry;

struct Shard {
    state: ShardState,
    store: MemoryStore,
    now_ms: i64,
    effects: Vec<Effect>,
}

impl Shard {
    fn new() -> Self {
        let store = MemoryStore::default();
        Shard {
            state: ShardState::restore("s", FenceCatalog::default(), &store),
            store,
            now_ms: 1_000_000,
            effects: vec![],
        }
    }
    fn apply(&mut self, body: Body) -> Reply {
        self.apply_from(None, body)
    }
    /// Applies a command from a connection of the client's session 1.
    fn apply_from(&mut self, connection_epoch: Option<u64>, body: Body) -> Reply {
        let connection = connection_epoch.map(|connection_epoch| log::Connection {
            client_id: "c".into(),
            session_epoch: 1,
            connection_epoch,
        });
        let entry = entry(self.now_ms, connection, body);
        let applied = self.state.apply(entry, &mut self.store, &mut self.effects);
        self.state.check();
        applied.replies.into_iter().next().expect("a reply")
    }
    fn open(&mut self, open: log::OpenSession) -> OpenedSession {
        match self.apply(Body::OpenSession(open)) {
            Reply::Opened(opened) => *opened,
            other => panic!("{other:?}"),
        }
    }
    fn close(&mut self, opened: &OpenedSession, publish_will: bool, expiry_s: u32) -> Reply {
        let connection_epoch = opened.connection_epoch.0;
        self.apply(Body::CloseSession(log::CloseSession {
            client_id: "c".into(),
            connection_epoch,
            publish_will,
            expiry_s,
            unsent_from: None,
        }))
    }
    fn pass(&mut self, seconds: i64) {
        self.now_ms += 1000 * seconds;
        self.apply(Body::Tick(log::Tick::default()));
    }
    fn wills(&self) -> usize {
        self.effects
            .iter()
            .filter(|effect| matches!(effect, Effect::WillDue { .. }))
            .count()
    }
    fn ended(&self) -> bool {
        self.effects
            .iter()
            .any(|effect| matches!(effect, Effect::SessionEnded { .. }))
    }
}

fn session(expiry_s: u32) -> log::OpenSession {
    log::OpenSession {
        client_id: "c".into(),
        clean_start: false,
        expiry_s,
        ..Default::default()
    }
}

fn with_will(expiry_s: u32, delay_s: u32) -> log::OpenSession {
    let message = log::Message {
        topic: "w".into(),
        ..Default::default()
    };
    log::OpenSession {
        will: Some(log::Will {
            message: Some(message),
            delay_s,
        }),
        ..session(expiry_s)
    }
}

fn enqueue(shard: &mut Shard, epoch: u64, upto: u64, payload: &[u8]) -> Reply {
    let message = log::Message {
        topic: "t".into(),
        payload: Bytes::copy_from_slice(payload),
        ..Default::default()
    };
    let queued = log::QueuedMessage {
        message: Some(message),
        qos: 1,
        ..Default::default()
    };
    let item = log::EnqueueItem {
        client_id: "c".into(),
        session_epoch: epoch,
        queued: Some(queued),
        ..Default::default()
    };
    shard.apply(Body::Enqueue(log::Enqueue {
        source_at: 0,
        source: "other".into(),
        upto,
        items: vec![item],
        from: shard.state.handed("other").0,
        revision: shard.state.subscriptions_revision(),
        ..Default::default()
    }))
}
