//! The questions about the sessions whose queues refer to events.

use std::sync::Arc;

use meridian_shard::{EventRef, Offset, RefBlock, StoredSession};

use super::*;

/// Opens a session, and gives it references to these events of the shard `other`.
fn add_reader(shard: &mut Shard, client_id: &str, offsets: &[u64]) -> OpenedSession {
    let opened = shard.open(log::OpenSession {
        client_id: client_id.to_owned(),
        ..session(60)
    });
    let (mut block, from) = (RefBlock::default(), shard.state.handed("other").0);
    for offset in offsets {
        let kind = Arc::new(log::RefKind {
            source: "other".into(),
            ..Default::default()
        });
        let (offset, at_s) = (Offset(*offset), 0);
        block.push(&EventRef { kind, offset, at_s });
    }
    shard.apply(Body::Enqueue(log::Enqueue {
        source: "other".into(),
        from,
        upto: from + 1,
        items: vec![log::EnqueueItem {
            client_id: client_id.to_owned(),
            session_epoch: opened.epoch.0,
            refs: Some(block.to_log()),
            ..Default::default()
        }],
        ..Default::default()
    }));
    opened
}

fn ids<'a>(sessions: impl IntoIterator<Item = &'a StoredSession>) -> Vec<&'a str> {
    Vec::from_iter(sessions.into_iter().map(|it| &*it.record.client_id))
}

#[test]
fn the_readers_of_a_shard_come_by_their_oldest_references_from_any_place_on() {
    let mut shard = Shard::new();
    for (client_id, offsets) in [("a", [9, 7]), ("b", [3, 8]), ("d", [7, 8])] {
        add_reader(&mut shard, client_id, &offsets);
    }
    shard.open(session(60));
    let readers = shard.state.log_readers();
    let after = |after| ids(readers.referring_to("other", after).map(|(_, it)| it));
    assert_eq!(after(None), ["b", "a", "d"]);
    assert_eq!(after(Some((Offset(7), "a"))), ["d"]);
    assert_eq!(ids(readers.after("a")), ["b", "d"]);
    assert_eq!(readers.oldest_offset("other"), Some(Offset(3)));
    assert_eq!(readers.oldest_offset("s"), None);
}

#[test]
fn a_longer_queue_of_a_connected_client_does_not_hide_the_longest_offline_one() {
    let mut shard = Shard::new();
    add_reader(&mut shard, "oldest", &[1]);
    add_reader(&mut shard, "largest", &[5, 6, 7, 8]);
    add_reader(&mut shard, "unremarkable", &[5, 6, 7]);
    let opened = add_reader(&mut shard, "c", &[5, 6]);
    assert_eq!(shard.state.log_readers().offline_refs().messages, 0);
    shard.close(&opened, false, 60);
    let readers = shard.state.log_readers();
    let behind = ids(readers.furthest_behind("other", 1));
    assert_eq!(behind, ["c", "largest", "oldest"]);
    assert_eq!(readers.offline_refs().messages, 2);
    assert!(readers.offline_ref_counts().eq([2]));
    shard.pass(60);
    assert_eq!(shard.state.log_readers().offline_refs().messages, 0);
}
