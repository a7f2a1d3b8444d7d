//! The form of facts up to log format 5, that of release 0.2. No other module knows it.
//!
//! There, a fact is the placement of a group whose name is a zero byte and the key, and the numbers
//! of its voters hold the value. Old logs have such entries, and a node of release 0.3 writes them
//! until the facts are moved. They are stored byte for byte as in those releases, because the
//! replicas are compared.

use std::collections::BTreeMap;

use prost::Message as _;

use crate::facts::{self, from_numbers};
use crate::store::{Reads, Writes};
use crate::{keys, log};

/// Begins the key of a placement that has a record of its own in the store.
const RECORD: &[u8] = b"p/";
/// From this placement on, each one has a record of its own. Before, they are in the `MetaRecord`.
const SEPARATE: &str = "\0separate";

/// Whether the voters are the numbers of the fact. Otherwise they are the length of its value, and
/// then eight bytes each.
fn is_numbers(key: &str) -> bool {
    let prefixes = [facts::SESSION_KEYS, facts::ENDED_SESSIONS];
    let keys = [
        facts::CLUSTER_ID,
        facts::ACCEPTED,
        facts::BACKUP,
        facts::PROMOTED,
    ];
    keys.contains(&key) || prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// The change of a fact that `placement` stands for; `None` for the placement of a real group.
pub fn fact_in(placement: &log::Placement) -> Option<log::Fact> {
    let key = placement.group.strip_prefix('\0')?;
    let value = match placement.voters.split_first() {
        None => None,
        Some(_) if placement.group == SEPARATE => None,
        Some(_) if is_numbers(key) => Some(from_numbers(&placement.voters)),
        Some((length, chunks)) => {
            let bytes = from_numbers(chunks);
            let value = usize::try_from(*length)
                .ok()
                .and_then(|end| bytes.get(..end));
            value.map(<[u8]>::to_vec)
        }
    };
    Some(log::Fact {
        key: key.to_owned(),
        value: value.map(Into::into),
    })
}

/// The placements that stand for facts, on one replica. Deleted facts stay, without voters.
#[derive(Debug, Default)]
pub(crate) struct OldFacts(BTreeMap<String, log::Placement>);

impl OldFacts {
    /// Reads them from `store`, and takes them out of the `placements` of its `MetaRecord`.
    pub(crate) fn restore(store: &dyn Reads, placements: &mut Vec<log::Placement>) -> Self {
        let is_fact = |placement: &mut log::Placement| placement.group.starts_with('\0');
        let mut found: Vec<log::Placement> = placements.extract_if(.., is_fact).collect();
        store.scan(RECORD, &mut |_, value| {
            found.extend(log::Placement::decode(value));
        });
        let named = |placement: log::Placement| (placement.group.clone(), placement);
        OldFacts(found.into_iter().map(named).collect())
    }

    pub(crate) fn get(&self, group: &str) -> Option<&log::Placement> {
        self.0.get(group)
    }

    pub(crate) fn facts(&self) -> impl Iterator<Item = log::Fact> {
        let facts = self.0.values().filter_map(fact_in);
        facts.filter(|fact| fact.value.is_some())
    }

    /// Those that belong into the `MetaRecord`, before the placements of real groups.
    pub(crate) fn in_meta_record(&self) -> impl Iterator<Item = &log::Placement> {
        let are_separate = self.0.contains_key(SEPARATE);
        self.0.values().filter(move |_| !are_separate)
    }

    /// Keeps a placement. The caller writes the `MetaRecord` afterwards.
    pub(crate) fn insert(&mut self, placement: &log::Placement, writes: &mut dyn Writes) {
        self.0.insert(placement.group.clone(), placement.clone());
        let mut write = |placement: &log::Placement| {
            let key = keys::named(RECORD, &placement.group);
            writes.put(&key, &placement.encode_to_vec());
        };
        if placement.group == SEPARATE {
            self.0.values().for_each(write);
        } else if self.0.contains_key(SEPARATE) {
            write(placement);
        }
    }

    /// Deletes all of them. The caller writes the `MetaRecord` afterwards.
    pub(crate) fn clear(&mut self, writes: &mut dyn Writes) {
        for group in std::mem::take(&mut self.0).keys() {
            writes.delete(&keys::named(RECORD, group));
        }
    }
}
