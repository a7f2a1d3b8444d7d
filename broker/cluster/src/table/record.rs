//! Describes a kind of record to its table: key, owner and limits.

use meridian_auth::RecordOwner;
use meridian_shard::{facts, log};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A kind of record. Each record is one fact of the meta group, as JSON, under `PREFIX` and its id.
pub trait TableRecord: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Begins the keys of the facts: a constant of [`facts`].
    const PREFIX: &'static str;
    /// Its name in messages, such as `customer link`.
    const NOUN: &'static str;
    /// The limits that a new record must meet, in this order. Each node has all records in memory,
    /// so a comment on an empty list says what else bounds their number.
    const LIMITS: &'static [RoomLimit];

    /// Decides which scopes cover the record, and with which user or tenant it is removed.
    fn owner(&self) -> RecordOwner<'_>;

    /// The key of the device that the record with this id is about. Erasing the device removes it.
    fn device<'a>(&'a self, _id: &'a str) -> Option<&'a str> {
        None
    }

    /// Epoch milliseconds. A limit displaces the records with the earliest time first.
    fn time_ms(&self) -> i64 {
        0
    }

    /// Whether the record with this id counts against [`TableRecord::LIMITS`].
    fn is_counted(_id: &str) -> bool {
        true
    }
}

/// A limit for the number of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoomLimit {
    pub of: LimitOf,
    pub max: usize,
    pub(super) displaces: bool,
}

/// The records that count together against a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitOf {
    Cluster,
    /// Those of no tenant.
    Provider,
    EachTenant,
    AllTenants,
    /// Those with the same [`TableRecord::device`].
    EachDevice,
    /// Those with the same [`TableRecord::owner`].
    EachOwner,
}

impl RoomLimit {
    /// At this limit, a new record is refused.
    #[must_use]
    pub const fn refusing(of: LimitOf, max: usize) -> Self {
        RoomLimit {
            of,
            max,
            displaces: false,
        }
    }

    /// At this limit, a new record displaces the oldest one of the tenant that has most.
    #[must_use]
    pub const fn displacing(of: LimitOf, max: usize) -> Self {
        RoomLimit {
            of,
            max,
            displaces: true,
        }
    }
}

/// The key of the fact of a record.
#[must_use]
pub fn key_of<R: TableRecord>(id: &str) -> String {
    const {
        assert!(
            facts::is_declared(R::PREFIX),
            "declare the prefix in facts.rs"
        )
    };
    format!("{}{id}", R::PREFIX)
}

/// The entry that stores a record, for [`Lead::change`](crate::duty::Lead::change).
#[must_use]
pub fn put_entry<R: TableRecord>(id: &str, record: &R) -> log::MetaEntry {
    facts::put_json(&key_of::<R>(id), record)
}

/// The entry that deletes a record, for [`Lead::change`](crate::duty::Lead::change).
#[must_use]
pub fn delete_entry<R: TableRecord>(id: &str) -> log::MetaEntry {
    facts::delete(&key_of::<R>(id))
}
