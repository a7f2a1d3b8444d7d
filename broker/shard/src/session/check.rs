//! The rules that the sessions of a shard keep between two commands.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::log_readers::ReaderIndex;
use super::subscriptions::OwnRecords;
use super::{StoredSession, StoredSessions, run_of};
use crate::message::{MessageTotals, expires_ms, message_bytes};
use crate::node_run::NodeRun;

impl StoredSessions {
    /// Panics if the sessions disagree with what is counted and indexed of them. `epoch`: the
    /// latest epoch of the shard.
    pub(crate) fn check(&self, epoch: u64) {
        let mut timers = BTreeSet::new();
        let mut connected: HashMap<NodeRun, usize> = HashMap::new();
        let mut kept = MessageTotals::default();
        for (client_id, session) in &self.by_client {
            assert_eq!(*client_id, session.record.client_id);
            session.check(epoch, self.revision);
            timers.extend(session.due_ms().map(|due| (due, client_id.clone())));
            if let Some(run) = run_of(&session.record) {
                *connected.entry(run).or_default() += 1;
            }
            kept = kept + session.kept();
        }
        assert_eq!(self.readers, ReaderIndex::of(self.iter()));
        self.orphans.refs.check(self.orphans.next_seq);
        assert_eq!(self.timers, timers, "the due times of sessions");
        assert_eq!(self.connected, connected, "the nodes of connected sessions");
        assert_eq!(self.kept, kept, "the messages in all queues");
        assert!(
            self.returned.is_empty(),
            "a message was not given back to its shared subscriptions"
        );
        let recent = self.recent.iter().map(|(revision, _)| *revision);
        assert!(
            recent.eq(self.recent_from + 1..=self.revision),
            "a recent SUBSCRIBE is missing"
        );
    }
}

impl StoredSession {
    fn check(&self, epoch: u64, revision: u64) {
        let record = &self.record;
        let client_id = &record.client_id;
        assert!(
            record.epoch <= epoch && record.connection_epoch <= epoch,
            "a later session of {client_id} may get the same epoch"
        );
        assert!(
            !record.connected || record.will_due_ms.is_none(),
            "the will of {client_id} is due while it is connected"
        );
        self.check_queue();
        self.refs.check(self.next_seq);
        let filters: BTreeSet<&str> = self
            .subscriptions()
            .map(|subscription| subscription.filter.as_str())
            .collect();
        assert_eq!(
            filters.len(),
            self.subscription_count(),
            "{client_id} has two subscriptions with one filter"
        );
        let mut subscriptions = self.subscriptions();
        assert!(
            subscriptions.all(|subscription| subscription.revision <= revision),
            "{client_id} has a subscription of a later revision"
        );
        let mut in_record = record.subscriptions.iter();
        assert!(in_record.all(|subscription| !subscription.own_record));
        if let Some(own_records) = &self.own_records {
            own_records.check();
        }
    }

    fn check_queue(&self) {
        let client_id = &self.record.client_id;
        let messages = self.queue.values().filter_map(|entry| {
            let queued = entry.queued.as_ref()?;
            queued.message.as_ref()
        });
        assert_eq!(
            self.queue_bytes,
            messages.map(message_bytes).sum::<u64>(),
            "the bytes in the queue of {client_id}"
        );
        if let (Some((oldest, _)), Some((newest, _))) =
            (self.queue.first_key_value(), self.queue.last_key_value())
        {
            assert!(
                newest - oldest < u64::from(u16::MAX) || self.record.has_had_refs,
                "two messages for {client_id} have one packet identifier"
            );
            assert!(
                *newest < self.next_seq,
                "the next message for {client_id} would replace one"
            );
        }
        if !self.record.connected {
            let unsent = self.queue.range(self.record.unsent_from..);
            let expires = unsent.filter_map(|(_, entry)| {
                let queued = entry.queued.as_ref()?;
                queued.message.as_ref().and_then(expires_ms)
            });
            let first = expires.min().unwrap_or(i64::MAX);
            assert!(
                self.none_expires_before_ms <= first,
                "an expired message for {client_id} would not be found"
            );
        }
    }
}

impl OwnRecords {
    fn check(&self) {
        let mut by_revision = BTreeSet::new();
        for (filter, subscription) in &self.by_filter {
            assert_eq!(**filter, *subscription.filter);
            assert!(subscription.own_record, "{filter} is in no record");
            by_revision.insert((subscription.revision, Arc::clone(filter)));
        }
        assert_eq!(self.by_revision, by_revision);
    }
}
