//! The keys of a shard's durable state: a letter for the kind of record, then the record's name.
//!
//! Client ids, topics, topic filters and device ids contain no U+0000 [MQTT-1.5.4-2], so U+0000 can
//! terminate them.

pub(crate) const META: &[u8] = b"m";
pub(crate) const FACT: &[u8] = b"t/";
pub(crate) const FENCE: &[u8] = b"f/";
/// Changes of the fences since the records of [`FENCE`], by revision.
pub(crate) const FENCE_JOURNAL: &[u8] = b"j/";
/// The parts of attached changes in the journal, by revision and number.
pub(crate) const FENCE_PART: &[u8] = b"k/";
pub(crate) const DEVICE: &[u8] = b"d/";
/// Ids of earlier positions of a device, by slot.
pub(crate) const IDS: &[u8] = b"h/";
pub(crate) const SESSION: &[u8] = b"s/";
/// Pointers to sessions in other shards.
pub(crate) const HOME_POINTER: &[u8] = b"s>";
pub(crate) const QUEUE: &[u8] = b"q/";
/// Blocks of references in the queues.
pub(crate) const QUEUE_REFS: &[u8] = b"p/";
/// Blocks of references that wait for another member, and the sequence number of the next one.
pub(crate) const ORPHANS: &[u8] = b"i/";
pub(crate) const NEXT_ORPHAN: &[u8] = b"i#";
pub(crate) const NEXT_SEQ: &[u8] = b"n/";
pub(crate) const WILL: &[u8] = b"w/";
pub(crate) const RETAINED: &[u8] = b"r/";
pub(crate) const NAME: &[u8] = b"o/";
pub(crate) const CONNECTION: &[u8] = b"c/";
pub(crate) const LEAD: &[u8] = b"l/";
pub(crate) const CHOICE: &[u8] = b"g/";
/// Runs of choices, by the subscription and the offset of their last one.
pub(crate) const CHOICE_RUN: &[u8] = b"e/";
pub(crate) const SUBSCRIPTION: &[u8] = b"u/";
/// In the meta group: the fences that each revision has replaced.
pub(crate) const FENCE_VERSION: &[u8] = b"v/";
/// In the meta group: the vehicles by the keys of their devices, and the number of their changes.
pub(crate) const VEHICLE: &[u8] = b"b/";
pub(crate) const VEHICLES_REVISION: &[u8] = b"b#";
/// In the meta group: users, tokens and access rules, and the number of their changes.
pub(crate) const ACCOUNT: &[u8] = b"a/";
pub(crate) const ACCOUNTS_REVISION: &[u8] = b"a#";
/// The rows of `history/keys.rs`, and a record for each of their days.
pub(crate) const HISTORY: &[u8] = b"x";
pub(crate) const HISTORY_DAY: &[u8] = b"y/";
/// Objects of the history's archive that wait for their deletion, by time and path.
pub(crate) const ARCHIVE_GARBAGE: &[u8] = b"z/";

/// `kind` and a name.
pub(crate) fn named(kind: &[u8], name: &str) -> Vec<u8> {
    [kind, name.as_bytes()].concat()
}

/// The name of a key made by [`named`].
pub(crate) fn name<'a>(kind: &[u8], key: &'a [u8]) -> Option<&'a str> {
    std::str::from_utf8(key.strip_prefix(kind)?).ok()
}

/// `kind` and two names.
pub(crate) fn of_two(kind: &[u8], first: &str, second: &str) -> Vec<u8> {
    [kind, first.as_bytes(), &[0], second.as_bytes()].concat()
}

/// The first name of a key made by [`of_two`].
pub(crate) fn first_of_two<'a>(kind: &[u8], key: &'a [u8]) -> Option<&'a str> {
    let names = key.strip_prefix(kind)?;
    let end = names.iter().position(|byte| *byte == 0)?;
    std::str::from_utf8(&names[..end]).ok()
}

/// `kind`, a name, and a number, so that the keys of one name sort by number.
pub(crate) fn numbered(kind: &[u8], name: &str, number: u64) -> Vec<u8> {
    [kind, name.as_bytes(), &[0], &number.to_be_bytes()].concat()
}

/// The beginning of all keys that [`numbered`] makes with a name.
pub(crate) fn all_numbered(kind: &[u8], name: &str) -> Vec<u8> {
    [kind, name.as_bytes(), &[0]].concat()
}

/// `kind`, a name, an epoch and a packet identifier.
pub(crate) fn once(name: &str, epoch: u64, packet_id: u32) -> Vec<u8> {
    let mut key = numbered(NAME, name, epoch);
    key.extend_from_slice(&packet_id.to_be_bytes());
    key
}

/// The name and the number of a key made by [`numbered`].
pub(crate) fn split_numbered<'a>(kind: &[u8], key: &'a [u8]) -> Option<(&'a str, u64)> {
    let rest = key.strip_prefix(kind)?;
    let (rest, number) = rest.split_at_checked(rest.len().checked_sub(8)?)?;
    let name = std::str::from_utf8(rest.strip_suffix(&[0])?).ok()?;
    Some((name, u64::from_be_bytes(number.try_into().ok()?)))
}

/// The parts of a key made by [`once`].
pub(crate) fn split_once(key: &[u8]) -> Option<(&str, u64, u32)> {
    let (rest, packet_id) = key.split_at_checked(key.len().checked_sub(4)?)?;
    let (name, epoch) = split_numbered(NAME, rest)?;
    Some((name, epoch, u32::from_be_bytes(packet_id.try_into().ok()?)))
}
