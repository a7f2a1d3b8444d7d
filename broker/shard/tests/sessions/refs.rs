//! Queues with references to events.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_shard::{EventRef, Offset, QueueItem, RefBlock, StoredSession};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const GROUP: &str = "$share/g/t";

fn event(source: &str, group: &str, offset: u64) -> EventRef {
    let kind = log::RefKind {
        source: source.into(),
        group: group.into(),
        ..Default::default()
    };
    EventRef {
        kind: Arc::new(kind),
        offset: Offset(offset),
        at_s: 1_800_000_000 + offset as i64 / 3000,
    }
}

/// A connected member of [`GROUP`].
struct Consumer {
    shard: Shard,
    opened: OpenedSession,
}

impl Consumer {
    fn new() -> Self {
        let mut shard = Shard::new();
        let opened = shard.open(session(60));
        let mut consumer = Consumer { shard, opened };
        let member = log::Subscription {
            filter: GROUP.into(),
            ..Default::default()
        };
        consumer.subscribe(member, Vec::new());
        consumer
    }

    fn subscribe(&mut self, subscription: log::Subscription, replays: Vec<log::Replay>) {
        self.shard.apply(Body::Subscribe(log::Subscribe {
            client_id: "c".into(),
            session_epoch: self.opened.epoch.0,
            subscriptions: vec![subscription],
            replays,
            ..Default::default()
        }));
    }

    fn session(&self) -> &StoredSession {
        self.shard.state.session("c").unwrap()
    }

    /// Hands over events that were matched after the first SUBSCRIBE.
    fn add(&mut self, events: &[EventRef]) -> Reply {
        let mut block = RefBlock::default();
        events.iter().for_each(|event| block.push(event));
        let item = log::EnqueueItem {
            client_id: "c".into(),
            session_epoch: self.opened.epoch.0,
            queued: None,
            refs: Some(block.to_log()),
            loss: None,
        };
        let from = self.shard.state.handed("other").0;
        self.shard.apply(Body::Enqueue(log::Enqueue {
            source: "other".into(),
            from,
            upto: from + 10,
            items: vec![item],
            revision: 1,
            ..Default::default()
        }))
    }

    fn settle(&mut self, settle: log::Settle) {
        let (client_id, session_epoch) = ("c".into(), self.opened.epoch.0);
        self.shard.apply(Body::Settle(log::Settle {
            client_id,
            session_epoch,
            ..settle
        }));
    }

    fn expire(&mut self, source: &str, lost_below: u64) {
        self.shard.apply(Body::ExpireRefs(log::ExpireRefs {
            client_id: "c".into(),
            session_epoch: self.opened.epoch.0,
            source: source.into(),
            lost_below,
            ..Default::default()
        }));
    }

    fn orphans(&self) -> Vec<u64> {
        let oldest = self.shard.state.orphans().oldest("a", usize::MAX);
        oldest.iter().map(|(_, event)| event.offset.0).collect()
    }

    fn restart(&mut self) {
        let restored = ShardState::restore("s", FenceCatalog::default(), &self.shard.store);
        restored.check();
        let refs = |state: &ShardState| state.session("c").map(|session| session.refs.clone());
        assert_eq!(refs(&restored), refs(&self.shard.state));
        assert_eq!(restored.orphans(), self.shard.state.orphans());
        self.shard.state = restored;
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        rng_seed: RngSeed::Fixed(7),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_queue_of_blocks_equals_a_plain_map_also_after_restarts(
        steps in prop::collection::vec((0..6_u8, 0..4000_u64, 1..1500_u64, 1..4_u64), 1..16),
    ) {
        let (mut consumer, mut model) = (Consumer::new(), BTreeMap::new());
        let (mut seqs, mut lost) = (1_u64.., 0);
        for (action, first, count, stride) in steps {
            let numbers: Vec<u64> = (0..count).map(|at| first + at * stride).collect();
            match action {
                0..3 => {
                    let of = |at: &u64| event(["a", "b"][*at as usize / 50 % 2], "", at ^ 5);
                    let events: Vec<EventRef> = numbers.iter().map(of).collect();
                    consumer.add(&events);
                    model.extend(events.into_iter().map(|it| (seqs.next().unwrap(), it)));
                }
                3 => {
                    numbers.iter().for_each(|seq| drop(model.remove(seq)));
                    consumer.settle(log::Settle { settled: numbers, ..Default::default() });
                }
                4 => {
                    let moved: Vec<_> = numbers.iter().filter_map(|it| model.remove(it)).collect();
                    model.extend(moved.into_iter().map(|it| (seqs.next().unwrap(), it)));
                    consumer.settle(log::Settle { again: numbers, ..Default::default() });
                }
                _ => {
                    let is_old = |it: &EventRef| it.kind.source == "a" && it.offset.0 < first;
                    lost += model.extract_if(.., |_, it| is_old(it)).count() as u64;
                    consumer.expire("a", first);
                }
            }
            consumer.restart();
            let session = consumer.session();
            prop_assert!(session.refs.iter_from(0).eq(model.clone()));
            prop_assert!(session.refs.iter_from(first).eq(model.clone().split_off(&first)));
            prop_assert_eq!(session.record.lost_count, lost);
            let of_a = model.values().filter(|it| it.kind.source == "a");
            let mut offsets: Vec<Offset> = of_a.map(|it| it.offset).collect();
            offsets.sort();
            let oldest = session.refs.oldest("a", 700).into_iter().map(|(_, it)| it.offset);
            prop_assert!(oldest.eq(offsets.into_iter().take(700)));
        }
    }
}

#[test]
fn a_long_queue_takes_under_two_bytes_for_an_event_and_no_packet_identifier_is_sent_twice() {
    let mut consumer = Consumer::new();
    let of_fleet = |at: u64| event(["a", "b", "c"][at as usize / 40 % 3], "", 2 * at);
    consumer.add(&(0..70_000).map(of_fleet).collect::<Vec<_>>());
    assert!(consumer.session().queue_size() < 2 * 70_000);
    enqueue(&mut consumer.shard, consumer.opened.epoch.0, 11, b"copy");
    let last = consumer.session().items_from(70_000).last();
    assert!(matches!(last, Some((70_001, QueueItem::Copy(_)))));
    assert_eq!(consumer.session().sendable_below(), 16_385);
    consumer.settle(log::Settle {
        settled: (2..65_000).collect(),
        ..Default::default()
    });
    assert_eq!(consumer.session().sendable_below(), 65_536);
}

#[test]
fn the_references_of_a_group_outlive_their_member_also_those_that_were_on_their_way() {
    for is_ended in [false, true] {
        let mut consumer = Consumer::new();
        consumer.add(&[
            event("a", GROUP, 1),
            event("a", "", 2),
            event("a", GROUP, 3),
        ]);
        let away = Body::MemberAway(log::MemberAway {
            client_id: "c".into(),
            connection_epoch: consumer.opened.connection_epoch.0,
            group: GROUP.into(),
        });
        assert_eq!(consumer.shard.apply(away.clone()), Reply::Stale);
        consumer
            .shard
            .close(&consumer.opened, false, if is_ended { 0 } else { 60 });
        consumer.shard.apply(away);
        consumer.add(&[event("a", GROUP, 4)]);
        consumer.restart();
        assert_eq!(consumer.orphans(), [1, 3, 4]);
        let done = Body::Reassign(log::Reassign {
            done: vec![0, 1, 2],
            ..Default::default()
        });
        consumer.shard.apply(done.clone());
        consumer.restart();
        consumer.add(&[event("a", GROUP, 5)]);
        consumer.shard.apply(done);
        assert_eq!(consumer.orphans(), [5], "a late command removes no others");
    }
}

#[test]
fn a_loss_stays_until_the_client_is_told_all_of_it() {
    let mut consumer = Consumer::new();
    consumer.add(&[1, 2, 3].map(|offset| event("a", "", offset)));
    consumer.expire("a", 2);
    let told = consumer.session().record.lost.clone();
    consumer.expire("a", 3);
    consumer.settle(log::Settle {
        told,
        ..Default::default()
    });
    let told = consumer.session().record.lost.clone();
    assert_eq!(
        (told[0].count, told[0].first_offset, told[0].last_offset),
        (2, 1, 2)
    );
    consumer.settle(log::Settle {
        told,
        ..Default::default()
    });
    assert_eq!(consumer.session().record.lost, []);
}

#[test]
fn parked_references_return_in_the_order_of_their_events_also_after_restarts() {
    let mut consumer = Consumer::new();
    let sendable = |consumer: &mut Consumer| -> Vec<u64> {
        consumer.restart();
        let refs = consumer.session().refs.iter_from(0);
        refs.map(|(_, event)| event.offset.0).collect()
    };
    consumer.add(&[event("a", "", 1), event("a", "", 2), event("b", "", 70)]);
    for (first, left) in [(2, &[1, 70][..]), (1, &[70])] {
        consumer.settle(log::Settle {
            parked: [("a".to_owned(), first)].into(),
            ..Default::default()
        });
        assert_eq!(sendable(&mut consumer), left);
    }
    consumer.add(&[event("a", "", 3), event("b", "", 71)]);
    assert_eq!(sendable(&mut consumer), [70, 71]);
    assert_eq!(consumer.session().queue_len(), 5);
    assert_eq!(consumer.session().oldest_offset("a"), Some(Offset(1)));
    consumer.settle(log::Settle {
        unparked: vec!["a".into()],
        ..Default::default()
    });
    assert_eq!(sendable(&mut consumer), [70, 71, 1, 2, 3]);
}

#[test]
fn a_recall_leaves_a_connected_member_what_it_may_have_got_until_that_is_overdue() {
    let mut consumer = Consumer::new();
    consumer.add(&Vec::from_iter((0..18_000).map(|at| event("a", GROUP, at))));
    consumer.add(&[event("a", "", 18_000), event("b", GROUP, 0)]);
    for (is_overdue, kept) in [(false, 16_384), (true, 0)] {
        let recall = log::Recall {
            client_id: "c".into(),
            session_epoch: consumer.opened.epoch.0,
            source: "a".into(),
            group: GROUP.into(),
            division: 0,
            is_overdue,
        };
        consumer.shard.apply(Body::Reassign(log::Reassign {
            recalls: vec![recall],
            ..Default::default()
        }));
        consumer.restart();
        assert_eq!(consumer.orphans(), Vec::from_iter(kept..18_000));
        assert!(
            consumer
                .session()
                .refs
                .recalled_upto(u64::MAX)
                .into_iter()
                .eq(1..=kept)
        );
        assert_eq!(consumer.session().queue_len(), kept + 2);
    }
}

#[test]
fn a_returned_reference_becomes_an_orphan_although_a_copy_was_planned_before_its_recall() {
    let mut consumer = Consumer::new();
    let (wanted, session_epoch) = (event("a", GROUP, 7), consumer.opened.epoch.0);
    let copy = wanted.to_copy(Some(log::Message {
        topic: "t".into(),
        ..Default::default()
    }));
    consumer.add(&[wanted]);
    let recall = log::Recall {
        client_id: "c".into(),
        session_epoch,
        source: "a".into(),
        group: GROUP.into(),
        ..Default::default()
    };
    consumer.shard.apply(Body::Reassign(log::Reassign {
        recalls: vec![recall],
        ..Default::default()
    }));
    let expire = log::ExpireRefs {
        client_id: "c".into(),
        session_epoch,
        source: "a".into(),
        copies: [(1, copy)].into(),
        ..Default::default()
    };
    assert_eq!(consumer.shard.apply(Body::ExpireRefs(expire)), Reply::Done);
    consumer.settle(log::Settle {
        returned: vec![1],
        settled: vec![1],
        ..Default::default()
    });
    assert_eq!(consumer.orphans(), [7]);
}

#[test]
fn only_the_newest_connection_parks_references() {
    let mut consumer = Consumer::new();
    consumer.add(&[event("a", "", 1)]);
    let old = consumer.opened.connection_epoch.0;
    let new = consumer.shard.open(session(60)).connection_epoch.0;
    for (connection, parked) in [(old, 0), (new, 1)] {
        let park = Body::Settle(log::Settle {
            client_id: "c".into(),
            session_epoch: consumer.opened.epoch.0,
            parked: [("a".to_owned(), 1)].into(),
            ..Default::default()
        });
        consumer.shard.apply_from(Some(connection), park);
        assert_eq!(consumer.session().refs.parked().len(), parked);
    }
}

#[test]
fn a_replay_ends_only_where_the_handover_can_still_take_over() {
    let mut consumer = Consumer::new();
    let at = |offset| BTreeMap::from([("other".to_owned(), offset)]);
    let subscription = log::Subscription {
        filter: "t".into(),
        since: at(u64::MAX),
        ..Default::default()
    };
    let replay = log::Replay {
        filters: vec!["t".into()],
        next: at(0),
        at_ms: 0,
    };
    consumer.subscribe(subscription, vec![replay]);
    assert_eq!(consumer.add(&[]), Reply::Done);
    for (next, known, since, replays) in [
        (9, "other", u64::MAX, 1),
        (10, "older", u64::MAX, 1),
        (10, "other", 10, 0),
    ] {
        consumer
            .shard
            .apply(Body::AdvanceReplay(log::AdvanceReplay {
                client_id: "c".into(),
                connection_epoch: consumer.opened.connection_epoch.0,
                next: at(next),
                is_at_present: true,
                known: vec![known.into()],
                ..Default::default()
            }));
        consumer.restart();
        let record = &consumer.session().record;
        assert_eq!(record.subscriptions[1].since, at(since));
        assert_eq!(record.replays.len(), replays);
        assert_eq!(consumer.add(&[]), Reply::Stale, "it waits for the replay");
    }
    consumer.shard.pass(1);
    assert_eq!(consumer.add(&[]), Reply::Stale, "it lacks the subscription");
}
