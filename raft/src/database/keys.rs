//! The keys of a store. Each key of a group begins with the name of the group.

use std::ops::Range;

/// Precedes the keys of the state machine, so that they cannot collide with the group's own keys.
pub(crate) const USER: u8 = b'u';
pub(crate) const APPLIED: u8 = b'a';
/// Precedes the keys of the state machine whose values are attachments. The rows have the ids.
pub(crate) const ATTACHED: u8 = b'v';
/// Sorts before [`USER`], so that a snapshot begins with it.
pub(crate) const TERM_STARTS: u8 = b't';
// The records about sections sort between `TERM_STARTS` and `USER`, in this order. The receiver of
// a snapshot needs versions and gaps first, and the ranges of a journal before its rows.
/// The number of comparisons since the state has had sections.
pub(crate) const COMPARISONS: &[u8] = b"tc";
/// Precede the prefix of a section.
pub(crate) const GAP: &[u8] = b"tg";
pub(crate) const SECTION: &[u8] = b"ts";
/// Precedes both ends of a deleted range, and the length of the first one.
pub(crate) const JOURNAL_RANGE: &[u8] = b"tx";
/// Precedes a key of the state machine.
pub(crate) const JOURNAL_ROW: &[u8] = b"ty";
const INSTALLING: &[u8] = b"installing";
/// Precedes the name of a group in a [`vacancy_key`].
pub(crate) const VACANCY: &[u8] = b"\0vacancy";
/// Precedes the name of a group in a [`dropping_mark`].
pub(crate) const DROPPING: &[u8] = b"\0dropping";
/// Precedes the prefix of a group, among the events. The value is the offset of the first event
/// that the stored state does not know.
pub(crate) const EARLY_EVENTS: &[u8] = b"\0early";
/// The key of the name of the store's format.
pub(crate) const FORMAT_KEY: &[u8] = b"\0format";

/// The key prefix of a group. A NUL ends the name, so that no group's prefix is the start of
/// another's.
pub(crate) fn prefix(group: &str) -> Vec<u8> {
    assert!(
        !group.contains('\0') && !group.is_empty(),
        "a group's name ends where a NUL stands"
    );
    [group.as_bytes(), &[0]].concat()
}

/// The key prefix of the entries that the state machine writes.
pub(crate) fn user_prefix(group: &str) -> Vec<u8> {
    [&prefix(group), &[USER][..]].concat()
}

/// The first key after all keys of a group.
pub(crate) fn prefix_end(group: &str) -> Vec<u8> {
    [group.as_bytes(), &[1]].concat()
}

/// The key that notes the deletion of a group. No group has a name that begins with a NUL.
pub(crate) fn deleted_key(group: &str) -> Vec<u8> {
    [b"\0deleted", &prefix(group)[..]].concat()
}

/// The key that notes that this node has been without a replica of a group. The value is the
/// tombstone, or empty if the node has dropped no replica.
pub(crate) fn vacancy_key(group: &str) -> Vec<u8> {
    [VACANCY, &prefix(group)[..]].concat()
}

/// The key that is set from the deletion of a replica's state until its log is gone, too.
pub(crate) fn dropping_mark(group: &str) -> Vec<u8> {
    [DROPPING, &prefix(group)[..]].concat()
}

/// The key of a group's applied index and membership.
pub(crate) fn applied_key(group: &str) -> Vec<u8> {
    [&prefix(group), &[APPLIED][..]].concat()
}

/// The key of a group's [`crate::replica::term_starts::TermStarts`].
pub(crate) fn term_starts_key(group: &str) -> Vec<u8> {
    [&prefix(group), &[TERM_STARTS][..]].concat()
}

/// A prefix with a number that sorts in numeric order.
pub(crate) fn numbered(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, &number.to_be_bytes()].concat()
}

/// The key, in [`crate::database::Family::Meta`], that is set while the state of `group` is being
/// replaced.
pub(crate) fn installation_mark(group: &str) -> Vec<u8> {
    [&prefix(group), INSTALLING].concat()
}

/// The keys that begin with `prefix`, which begins with the letter of a kind.
pub(crate) fn starting_with(prefix: &[u8]) -> Range<Vec<u8>> {
    let mut end = prefix.to_vec();
    while end.pop_if(|last| *last == u8::MAX).is_some() {}
    *end.last_mut().expect("keys begin with a letter") += 1;
    prefix.to_vec()..end
}

/// The keys of a state that begin with none of `prefixes`, without the prefix of the group.
pub(crate) fn all_except(mut prefixes: Vec<Vec<u8>>) -> Vec<Range<Vec<u8>>> {
    prefixes.sort_unstable();
    let (mut ranges, mut from) = (Vec::new(), vec![0]);
    for prefix in prefixes {
        let skipped = starting_with(&prefix);
        ranges.push(std::mem::replace(&mut from, skipped.end)..skipped.start);
    }
    ranges.push(from..vec![u8::MAX]);
    ranges.retain(|keys| !keys.is_empty());
    ranges
}
