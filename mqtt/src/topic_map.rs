//! Map from topic names to values, searched by topic filter: retained messages, last positions.
//!
//! `topic filter ─► **topic map** ─► values`, the reverse of [`crate::topic_tree`]. A B-tree
//! has the names ordered by levels, so that all topics below a level are adjacent. For a wildcard
//! in the middle, the scan skips ranges that cannot match. Order and results depend only on the
//! content, so all replicas of a shard return the same.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Bound, ControlFlow};

use meridian_prefetch::{Entry, PrefetchMap, likely_entries, prefetch};

use crate::topic::{TopicFilter, TopicName};

/// Values by topic name.
#[derive(Clone)]
pub struct TopicMap<V> {
    /// Most writes replace the value of a known topic, which then needs no search in the tree.
    /// The boxes keep the table small, because it is copied when it grows.
    values: PrefetchMap<TopicName, Box<V>>,
    names: BTreeSet<TopicKey>,
}

impl<V: fmt::Debug> fmt::Debug for TopicMap<V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

/// Position where a scan continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanCursor(String);

/// Topic name with an order that puts `/` before every other character.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TopicKey(TopicName);

/// Comparison of keys. Used as a trait object, so that a plain string can look up a key.
trait ByLevel {
    fn as_bytes(&self) -> &[u8];
}

impl ByLevel for TopicKey {
    fn as_bytes(&self) -> &[u8] {
        self.0.as_str().as_bytes()
    }
}

impl ByLevel for &str {
    fn as_bytes(&self) -> &[u8] {
        str::as_bytes(self)
    }
}

impl<'a> Borrow<dyn ByLevel + 'a> for TopicKey {
    fn borrow(&self) -> &(dyn ByLevel + 'a) {
        self
    }
}

impl Ord for dyn ByLevel + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        let (left, right) = (self.as_bytes(), other.as_bytes());
        // Neighbours in the tree have long beginnings in common, which are skipped by words.
        let mut same = 0;
        while let (Some(one), Some(other)) =
            (left[same..].first_chunk(), right[same..].first_chunk())
        {
            let differing = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
            if differing != 0 {
                let at = same + differing.trailing_zeros() as usize / 8;
                return rank(left[at]).cmp(&rank(right[at]));
            }
            same += 8;
        }
        let (left, right) = (&left[same..], &right[same..]);
        match left.iter().zip(right).find(|(left, right)| left != right) {
            None => left.len().cmp(&right.len()),
            Some((left, right)) => rank(*left).cmp(&rank(*right)),
        }
    }
}

impl PartialOrd for dyn ByLevel + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn ByLevel + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for dyn ByLevel + '_ {}

impl Ord for TopicKey {
    fn cmp(&self, other: &Self) -> Ordering {
        let (left, right): (&dyn ByLevel, &dyn ByLevel) = (self, other);
        left.cmp(right)
    }
}

impl PartialOrd for TopicKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Sort rank of a byte. U+0000 is in no topic, so 0 is free for the separator. [`AFTER`] then sorts
/// behind everything below a level.
const fn rank(byte: u8) -> u8 {
    if byte == b'/' { 0 } else { byte }
}

/// Sorts behind `/` and before all other characters of a topic, except for U+0001 itself.
const AFTER: char = '\u{1}';

impl<V> Default for TopicMap<V> {
    fn default() -> Self {
        Self {
            values: PrefetchMap::default(),
            names: BTreeSet::new(),
        }
    }
}

impl<V> TopicMap<V> {
    /// A map without topics.
    pub fn new() -> Self {
        Self::default()
    }

    /// How many topics have a value.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Sets the value of `topic` and returns the previous one. The name is stored as it is: detach
    /// it first if it is a slice of a read buffer.
    pub fn insert(&mut self, topic: TopicName, value: V) -> Option<V> {
        match self.values.entry(topic) {
            Entry::Occupied(mut known) => Some(std::mem::replace(known.get_mut(), value)),
            Entry::Vacant(new) => {
                self.names.insert(TopicKey(new.key().clone()));
                new.insert(Box::new(value));
                None
            }
        }
    }

    /// Removes and returns the value of `topic`.
    pub fn remove(&mut self, topic: &TopicName) -> Option<V> {
        let value = self.values.remove(topic)?;
        self.names.remove(&topic.as_str() as &dyn ByLevel);
        Some(*value)
    }

    /// The value of `topic`.
    pub fn get(&self, topic: &(impl Borrow<str> + ?Sized)) -> Option<&V> {
        self.values.get::<str>(topic.borrow()).map(Box::as_ref)
    }

    /// Mutable value of `topic`.
    pub fn get_mut(&mut self, topic: &(impl Borrow<str> + ?Sized)) -> Option<&mut V> {
        self.values.get_mut::<str>(topic.borrow()).map(Box::as_mut)
    }

    /// Prefetches the values of `topics`, and returns them: see [`likely_entries`].
    pub fn prefetch(&self, topics: impl Iterator<Item = String>) -> impl Iterator<Item = &V> {
        let known = likely_entries(&self.values, topics);
        for (topic, value) in &known {
            prefetch(topic.as_str());
            prefetch::<V>(value);
        }
        known.into_iter().map(|(_, value)| &**value)
    }

    /// All topics and values, in the order of levels.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicName, &V)> {
        self.names.iter().map(|key| (&key.0, &*self.values[&key.0]))
    }

    /// All topics, in the order of levels. Unlike [`Self::iter`], it looks up no value.
    pub fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.names.iter().map(|key| &key.0)
    }

    /// Calls `visit` for every topic that `filter` matches, in the order of levels, until it
    /// breaks.
    pub fn try_for_each_match<B>(
        &self,
        filter: &TopicFilter,
        mut visit: impl FnMut(&TopicName, &V) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let mut broken = None;
        self.scan(filter, None, usize::MAX, |topic, value| {
            match visit(topic, value) {
                ControlFlow::Continue(()) => ControlFlow::Continue(()),
                ControlFlow::Break(with) => {
                    broken = Some(with);
                    ControlFlow::Break(())
                }
            }
        });
        broken.map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }

    /// The topics from `first` on with their values, in the order of [`Self::scan`].
    pub fn iter_from(&self, first: &str) -> impl Iterator<Item = (&TopicName, &V)> {
        self.from(first).map(|key| (&key.0, &*self.values[&key.0]))
    }

    /// Does a part of [`Self::try_for_each_match`]: looks at no more than `visits_max` topics,
    /// matching or not, from `cursor` on. Returns a cursor behind the last topic that it looked at,
    /// or `None` if no more topics are left. If `visit` breaks, the topic that it broke at counts
    /// as visited.
    pub fn scan(
        &self,
        filter: &TopicFilter,
        cursor: Option<ScanCursor>,
        visits_max: usize,
        mut visit: impl FnMut(&TopicName, &V) -> ControlFlow<()>,
    ) -> Option<ScanCursor> {
        let pattern = filter.pattern();
        let mut seek = cursor.map_or_else(|| literal_prefix(pattern).to_owned(), |cursor| cursor.0);
        let mut at = self.from(&seek);
        for _ in 0..visits_max {
            let key = at.next()?;
            let topic = key.0.as_str();
            match step(pattern, topic) {
                ScanStep::Match if visit(&key.0, &self.values[&key.0]).is_break() => {
                    return Some(ScanCursor::behind(topic));
                }
                ScanStep::Match | ScanStep::Next => {}
                ScanStep::Seek { keep, then } => {
                    seek.clear();
                    seek.push_str(&topic[..keep]);
                    match then {
                        Then::Level(level) => seek.push_str(level),
                        Then::After => seek.push(AFTER),
                    }
                    at = self.from(&seek);
                }
                ScanStep::End => return None,
            }
        }
        at.next().map(|key| ScanCursor(key.0.as_str().to_owned()))
    }

    fn from(&self, seek: &str) -> std::collections::btree_set::Range<'_, TopicKey> {
        self.names
            .range::<dyn ByLevel, _>((Bound::Included(&seek as &dyn ByLevel), Bound::Unbounded))
    }
}

impl From<String> for ScanCursor {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<ScanCursor> for String {
    fn from(cursor: ScanCursor) -> Self {
        cursor.0
    }
}

impl ScanCursor {
    /// Cursor at the next possible name, `topic/`.
    #[must_use]
    pub fn behind(topic: &str) -> Self {
        Self(format!("{topic}/"))
    }
}

/// Levels before the first wildcard: the position of the first possible match.
fn literal_prefix(pattern: &str) -> &str {
    match pattern.find(['+', '#']) {
        Some(wildcard) => pattern[..wildcard].strip_suffix('/').unwrap_or(""),
        None => pattern,
    }
}

/// Next action of a scan after it looked at one topic.
enum ScanStep<'a> {
    Match,
    /// Look at the next topic.
    Next,
    /// Continue at `topic[..keep]` + `then`: nothing before it can match.
    Seek {
        keep: usize,
        then: Then<'a>,
    },
    End,
}

enum Then<'a> {
    Level(&'a str),
    /// Behind everything below the kept levels.
    After,
}

fn step<'a>(pattern: &'a str, topic: &str) -> ScanStep<'a> {
    let hidden = topic.starts_with('$') && pattern.starts_with(['+', '#']); // [MQTT-4.7.2-1]
    if hidden {
        return ScanStep::Seek {
            keep: topic.find('/').unwrap_or(topic.len()),
            then: Then::After,
        };
    }
    let mut start = 0; // of the topic's current level
    let mut last_plus_end = None; // behind the last level that a `+` took
    let mut levels = pattern.split('/').peekable();
    while let Some(level) = levels.next() {
        if level == "#" {
            return ScanStep::Match;
        }
        let end = topic[start..]
            .find('/')
            .map_or(topic.len(), |at| start + at);
        let is_last = end == topic.len();
        if level != "+" {
            match topic[start..end].cmp(level) {
                Ordering::Equal => {}
                Ordering::Less => {
                    return ScanStep::Seek {
                        keep: start,
                        then: Then::Level(level),
                    };
                }
                Ordering::Greater => return behind(last_plus_end),
            }
        } else {
            last_plus_end = Some(end);
        }
        match (is_last, levels.peek()) {
            (true, None | Some(&"#")) => return ScanStep::Match,
            (true, Some(_)) => return ScanStep::Next, // too short: its children come next
            // A pattern without `+` matches one name. Topics below and behind that name cannot
            // match.
            (false, None) if last_plus_end.is_none() => return ScanStep::End,
            (false, None) => {
                return ScanStep::Seek {
                    keep: end,
                    then: Then::After,
                };
            }
            (false, Some(_)) => start = end + 1,
        }
    }
    unreachable!("the last level of a pattern decides")
}

/// Continues behind the level that the last `+` matched. Ends the scan if the pattern has no `+`
/// yet.
fn behind<'a>(last_plus_end: Option<usize>) -> ScanStep<'a> {
    last_plus_end.map_or(ScanStep::End, |keep| ScanStep::Seek {
        keep,
        then: Then::After,
    })
}

#[cfg(test)]
mod tests;
