//! The interfaces through which a simulation replaces the store: see [`crate::stand_in`].

use bytes::Bytes;

/// Replaces the store of one group on one node, for readers.
pub trait StateStandIn: Send + Sync {
    /// Same as [`crate::StateReader::scan`].
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]));
    /// Same as [`crate::StateReader::events`].
    fn events(&self, from: u64, max: usize) -> Vec<(u64, Bytes)>;
}

/// Replaces the writes of one batch of commands to a group's store.
pub trait WritesStandIn: Send {
    /// Same as [`crate::StateWrites::put`].
    fn put(&mut self, key: &[u8], value: &[u8]);
    /// Same as [`crate::StateWrites::delete`].
    fn delete(&mut self, key: &[u8]);
    /// Same as [`crate::StateWrites::delete_range`].
    fn delete_range(&mut self, from: &[u8], to: &[u8]);
    /// Same as [`crate::StateWrites::append_event`].
    fn append_event(&mut self, offset: u64, record: &[u8]);
    /// Same as [`crate::StateWrites::purge_events_below`].
    fn purge_events_below(&mut self, offset: u64);
}
