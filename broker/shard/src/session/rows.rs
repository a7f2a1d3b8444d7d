//! The rows of the store that belong to sessions, in the form in which they go into an excerpt.

use meridian_proto::cluster::v1::{ExcerptRow, SessionHeading, excerpt_row::Content};
use prost::Message as _;

use super::{StoredSession, StoredSessions};
use crate::keys;

/// The kind of a row, with the rest of its key.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SessionRow<'a> {
    Record,
    Subscription(&'a str),
    Copy(u64),
    Refs(u64),
    NextSeq,
    Orphans(u64),
    Will(u64),
}

/// The client id and the kind of a row; `None` if no excerpt has such rows.
pub(crate) fn classify<'a>(key: &'a [u8]) -> Option<(&'a str, SessionRow<'a>)> {
    let prefix = key.get(..keys::SESSION.len())?;
    let numbered = |kind: fn(u64) -> SessionRow<'a>| {
        keys::split_numbered(prefix, key).map(|(client_id, number)| (client_id, kind(number)))
    };
    match prefix {
        keys::SESSION => Some((keys::name(prefix, key)?, SessionRow::Record)),
        keys::NEXT_SEQ => Some((keys::name(prefix, key)?, SessionRow::NextSeq)),
        keys::SUBSCRIPTION => {
            let (client_id, filter) = keys::name(prefix, key)?.split_once('\0')?;
            Some((client_id, SessionRow::Subscription(filter)))
        }
        keys::QUEUE => numbered(SessionRow::Copy),
        keys::QUEUE_REFS => numbered(SessionRow::Refs),
        keys::ORPHANS => numbered(SessionRow::Orphans),
        keys::WILL => numbered(SessionRow::Will),
        _ => None,
    }
}

fn row(key: Vec<u8>, value: Vec<u8>) -> ExcerptRow {
    ExcerptRow {
        key: key.into(),
        content: Some(Content::Value(value.into())),
    }
}

impl StoredSessions {
    /// The orphans and the due wills, which each excerpt has.
    pub(crate) fn common_rows(&self) -> impl Iterator<Item = ExcerptRow> {
        let orphans = self.orphans.refs.rows();
        let orphans = orphans.map(|(key, refs)| row(keys::numbered(keys::ORPHANS, "", key), refs));
        orphans.chain(self.leaving.iter().map(|((client_id, epoch), will)| {
            row(
                keys::numbered(keys::WILL, client_id, *epoch),
                will.encode_to_vec(),
            )
        }))
    }
}

impl StoredSession {
    /// The part that each node knows.
    #[must_use]
    pub fn heading(&self) -> SessionHeading {
        let record = &self.record;
        SessionHeading {
            epoch: record.epoch,
            connection_epoch: record.connection_epoch,
            owner: record.owner.clone(),
            node: record.connected.then_some(record.node),
            is_persistent: record.queued,
            has_delayed_will: record.will_due_ms.is_some(),
        }
    }

    /// All rows of the session, the record first.
    pub(crate) fn rows(&self) -> Vec<ExcerptRow> {
        let id = &self.record.client_id;
        let mut rows = vec![
            row(keys::named(keys::SESSION, id), self.record.encode_to_vec()),
            row(
                keys::named(keys::NEXT_SEQ, id),
                self.next_seq.to_be_bytes().to_vec(),
            ),
        ];
        for (filter, subscription) in self.own_records.iter().flat_map(|own| &own.by_filter) {
            let key = keys::of_two(keys::SUBSCRIPTION, id, filter);
            rows.push(row(key, subscription.encode_to_vec()));
        }
        for (seq, entry) in &self.queue {
            rows.push(row(
                keys::numbered(keys::QUEUE, id, *seq),
                entry.encode_to_vec(),
            ));
        }
        for (key, refs) in self.refs.rows() {
            rows.push(row(keys::numbered(keys::QUEUE_REFS, id, key), refs));
        }
        rows
    }
}
