//! The members that shared subscriptions have chosen for the messages of this shard.
//!
//! `events ─► **choices** ─► handover`. The first choice for a message and a subscription is final.
//! So one member gets the message, even if the event is processed again, the leader changes, or
//! members join and leave meanwhile. A choice is kept until every home shard has its messages of
//! the event.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use prost::Message as _;

use crate::store::{Reads, Writes};
use crate::{keys, log};

/// The offset of an event and the name of a shared subscription.
type Place = (u64, Arc<str>);

/// Choices by event. See the module.
#[derive(Debug, Default)]
pub(crate) struct Choices {
    /// Choices for events below this offset are deleted and no longer accepted.
    below: u64,
    /// The chosen members. Many events share one, so its own offset has no meaning.
    kept: BTreeMap<Place, Arc<log::Choice>>,
    /// The kind of each row in the store, by its last choice.
    rows: BTreeMap<Place, &'static [u8]>,
}

impl Choices {
    pub(crate) fn restore(store: &dyn Reads, below: u64) -> Self {
        let mut choices = Choices {
            below,
            ..Choices::default()
        };
        store.scan(keys::CHOICE, &mut |_, value| {
            if let Ok(choice) = log::Choice::decode(value) {
                choices.keep(keys::CHOICE, &mut run_of(choice));
            }
        });
        store.scan(keys::CHOICE_RUN, &mut |_, value| {
            if let Ok(mut run) = log::ChoiceRun::decode(value) {
                choices.keep(keys::CHOICE_RUN, &mut run);
            }
        });
        choices
    }

    pub(crate) fn choose(&mut self, choose: log::Choose, writes: &mut dyn Writes) {
        self.below = choose.below.max(self.below);
        let needed = (self.below, Arc::default());
        self.kept = self.kept.split_off(&needed);
        let rows = self.rows.split_off(&needed);
        for ((offset, group), kind) in std::mem::replace(&mut self.rows, rows) {
            writes.delete(&keys::numbered(kind, &group, offset));
        }
        for choice in choose.choices {
            let row = choice.encode_to_vec();
            if let Some(key) = self.keep(keys::CHOICE, &mut run_of(choice)) {
                writes.put(&key, &row);
            }
        }
        if let Some(mut run) = choose.run
            && let Some(key) = self.keep(keys::CHOICE_RUN, &mut run)
        {
            writes.put(&key, &run.encode_to_vec());
        }
    }

    /// Keeps the choices of `run` that are the first for their event and subscription, and removes
    /// the others from it. Returns the key of their row, if there are any.
    fn keep(&mut self, kind: &'static [u8], run: &mut log::ChoiceRun) -> Option<Vec<u8>> {
        let shared = |member: &log::Choice| (member.group[..].into(), Arc::new(member.clone()));
        let members: Vec<(Arc<str>, _)> = run.members.iter().map(shared).collect();
        let offsets = std::mem::take(&mut run.offsets);
        let mut last = None;
        for (offset, chosen) in offsets.into_iter().zip(std::mem::take(&mut run.chosen)) {
            let member = members.get(chosen as usize);
            let Some((group, member)) = member.filter(|_| offset >= self.below) else {
                continue;
            };
            if let Entry::Vacant(place) = self.kept.entry((offset, Arc::clone(group))) {
                place.insert(Arc::clone(member));
                run.offsets.push(offset);
                run.chosen.push(chosen);
                last = last.max(Some((offset, group)));
            }
        }
        let (offset, group) = last?;
        self.rows.insert((offset, Arc::clone(group)), kind);
        Some(keys::numbered(kind, group, offset))
    }

    /// Panics if a choice is at the wrong place, or is no longer needed.
    pub(crate) fn check(&self) {
        for ((offset, group), choice) in &self.kept {
            assert_eq!(**group, *choice.group);
            assert!(*offset >= self.below, "the choice for {offset} was kept");
        }
        for last in self.rows.keys() {
            assert!(self.kept.contains_key(last), "the row {last:?} was kept");
        }
    }

    pub(crate) fn below(&self) -> u64 {
        self.below
    }

    /// The members that were chosen for one event.
    pub(crate) fn of(&self, offset: u64) -> impl Iterator<Item = &Arc<log::Choice>> {
        let later = self.kept.range((offset, Arc::default())..);
        later.map_while(move |((of, _), member)| (*of == offset).then_some(member))
    }
}

fn run_of(choice: log::Choice) -> log::ChoiceRun {
    log::ChoiceRun {
        offsets: vec![choice.offset],
        chosen: vec![0],
        members: vec![log::Choice {
            offset: 0,
            ..choice
        }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryStore;

    fn choose(below: u64, members: &[&str], chosen: &[(u64, u32)]) -> log::Choose {
        let member = |client_id: &&str| log::Choice {
            group: "$share/g/t".to_owned(),
            client_id: (*client_id).to_owned(),
            ..Default::default()
        };
        let (offsets, chosen) = chosen.iter().copied().unzip();
        let run = log::ChoiceRun {
            members: members.iter().map(member).collect(),
            offsets,
            chosen,
        };
        log::Choose {
            below,
            choices: Vec::new(),
            run: Some(run),
        }
    }

    /// The members of the first events, before and after a restart.
    fn members(choices: &Choices, store: &MemoryStore) -> String {
        let [now, restored] = [choices, &Choices::restore(store, choices.below)].map(|choices| {
            choices.check();
            let of = |offset| choices.of(offset).next().map_or("-", |it| &it.client_id);
            (0..6).map(of).collect::<String>()
        });
        assert_eq!(now, restored);
        now
    }

    #[test]
    fn the_first_choice_counts_and_a_run_is_one_row_until_its_last_event_is_handed_over() {
        let (mut choices, mut store) = (Choices::default(), MemoryStore::default());
        let first = choose(0, &["a", "b"], &[(0, 0), (1, 1), (3, 0), (5, 9)]);
        choices.choose(first, &mut store);
        choices.choose(choose(1, &["c"], &[(0, 0), (2, 0), (3, 0)]), &mut store);
        assert_eq!(members(&choices, &store), "-bca--");
        assert_eq!(store.state.len(), 2);
        choices.choose(choose(3, &[], &[]), &mut store);
        assert_eq!(members(&choices, &store), "---a--");
        assert_eq!(store.state.len(), 1);
        choices.choose(choose(4, &[], &[]), &mut store);
        assert_eq!(store, MemoryStore::default());
    }
}
