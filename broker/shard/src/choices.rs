//! The members that shared subscriptions have chosen for the messages of this shard.
//!
//! `events ─► **choices** ─► handover`. The first choice for a message and a subscription is final.
//! So one member gets the message, even if the event is processed again, the leader changes, or
//! members join and leave meanwhile. A choice is kept until every home shard has its messages of
//! the event.

use std::collections::BTreeMap;

use prost::Message as _;

use crate::store::{Reads, Writes};
use crate::{keys, log};

/// Choices by event. See the module.
#[derive(Debug, Default)]
pub(crate) struct Choices {
    /// Choices for events below this offset are deleted and no longer accepted.
    below: u64,
    /// By offset of the event and name of the shared subscription.
    kept: BTreeMap<(u64, String), log::Choice>,
}

impl Choices {
    pub(crate) fn restore(store: &dyn Reads, below: u64) -> Self {
        let mut kept = BTreeMap::new();
        store.scan(keys::CHOICE, &mut |key, value| {
            if let (Some((group, offset)), Ok(choice)) = (
                keys::split_numbered(keys::CHOICE, key),
                log::Choice::decode(value),
            ) {
                kept.insert((offset, group.to_owned()), choice);
            }
        });
        Choices { below, kept }
    }

    pub(crate) fn choose(&mut self, choose: log::Choose, writes: &mut dyn Writes) {
        self.below = choose.below.max(self.below);
        while let Some(first) = self.kept.first_entry()
            && first.key().0 < self.below
        {
            let (offset, group) = first.remove_entry().0;
            writes.delete(&keys::numbered(keys::CHOICE, &group, offset));
        }
        for choice in choose.choices {
            let at = (choice.offset, choice.group.clone());
            if choice.offset >= self.below && !self.kept.contains_key(&at) {
                let key = keys::numbered(keys::CHOICE, &choice.group, choice.offset);
                writes.put(&key, &choice.encode_to_vec());
                self.kept.insert(at, choice);
            }
        }
    }

    /// Panics if a choice is at the wrong place, or is no longer needed.
    pub(crate) fn check(&self) {
        for ((offset, group), choice) in &self.kept {
            assert_eq!((*offset, group), (choice.offset, &choice.group));
            assert!(*offset >= self.below, "the choice for {offset} was kept");
        }
    }

    pub(crate) fn below(&self) -> u64 {
        self.below
    }

    /// The choices for one event.
    pub(crate) fn of(&self, offset: u64) -> impl Iterator<Item = &log::Choice> {
        let of_event = (offset, String::new())..(offset.saturating_add(1), String::new());
        self.kept.range(of_event).map(|(_, choice)| choice)
    }
}
