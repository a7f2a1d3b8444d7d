//! Fetches the passwords that other nodes have verified, so that the clients of a lost node cost no
//! hash here.
//!
//! `verified passwords of another node ─► sealing ─► **exchange** ─► verified passwords`. Each node
//! asks each member for its entries after the last one that it got. A node that has started thus
//! gets all of them in the same way, and a lost answer needs no repair.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_auth::{SharedPassword, VerifiedPasswords};
use meridian_base::runtime::{self, join_all};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use prost::Message as _;
use ring::error::Unspecified;
use tokio::sync::watch;

use super::other_nodes::OtherNodes;
use super::requests::refusal;
use super::sealing::AnswerKey;

/// Interval between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Longest round. The next one continues where it has ended.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// An answer ends with the entry that reaches this size.
const ANSWER_BYTES_MAX: usize = 128 << 10;
/// Pause before entries that fitted no user are fetched again. It doubles each time.
const REPEAT_DELAY_MIN: Duration = Duration::from_secs(1);
const REPEAT_DELAY_MAX: Duration = Duration::from_secs(60);
/// Ranges of such entries for each node. The last range grows to cover further ones.
const UNFIT_RANGES_MAX: usize = 64;

/// Returns the hash of a user that is in force on this node.
pub type HashOfUser = dyn Fn(&str) -> Option<Arc<str>> + Send + Sync;

/// Gives the verified passwords of this node to the other members.
pub struct PasswordExchange {
    others: Arc<OtherNodes>,
    verified: Arc<VerifiedPasswords>,
    /// Random number of this run, in which the entries have their numbers.
    run: u64,
}

impl PasswordExchange {
    pub(super) fn new(others: &Arc<OtherNodes>, verified: &Arc<VerifiedPasswords>) -> Self {
        PasswordExchange {
            others: Arc::clone(others),
            verified: Arc::clone(verified),
            run: RandomState::new().hash_one(0_u8),
        }
    }

    /// Answers the request of the node `from`.
    pub(super) fn answer(
        &self,
        from: NodeId,
        asked: &v1::AskPasswords,
    ) -> Result<v1::SealedPasswords, v1::Refusal> {
        if !self.others.groups.meta.lock().nodes().contains_key(&from) {
            return Err(refusal(
                "only members of the cluster get verified passwords",
            ));
        }
        let sealed = self.seal_entries(asked);
        sealed.map_err(|Unspecified| refusal("could not encrypt for the key of the request"))
    }

    fn seal_entries(&self, asked: &v1::AskPasswords) -> Result<v1::SealedPasswords, Unspecified> {
        let after = if asked.run == self.run {
            asked.after
        } else {
            0
        };
        let (entries, last) = self.verified.share(after, ANSWER_BYTES_MAX);
        let mut answer = v1::SealedPasswords {
            run: self.run,
            last,
            ..Default::default()
        };
        if !entries.is_empty() {
            let key = AnswerKey::draw()?;
            answer.public_key = key.public();
            answer.sealed = key.seal(&asked.public_key, encode(entries))?;
        }
        Ok(answer)
    }

    /// All entries, **not encrypted**, for the process that replaces this one.
    #[must_use]
    pub fn export(&self) -> Vec<u8> {
        encode(self.verified.share(0, usize::MAX).0)
    }

    /// Takes the entries that fit the users of this node. Returns whether all of them did.
    ///
    /// # Errors
    /// `entries` is no list of entries.
    pub fn import(&self, entries: Bytes, hash_of: &HashOfUser) -> Result<bool, prost::DecodeError> {
        let mut all_fit = true;
        for entry in v1::KnownPasswords::decode(entries)?.entries {
            all_fit &= shared_password(entry).is_some_and(|shared| {
                hash_of(&shared.user).is_some_and(|hash| self.verified.adopt(&shared, hash))
            });
        }
        Ok(all_fit)
    }
}

fn encode(entries: Vec<SharedPassword>) -> Vec<u8> {
    let entries = entries.into_iter().map(|shared| v1::KnownPassword {
        user: shared.user,
        hash_id: Bytes::copy_from_slice(&shared.hash_id),
        tag: Bytes::copy_from_slice(&shared.tag),
    });
    let entries = entries.collect();
    v1::KnownPasswords { entries }.encode_to_vec()
}

fn shared_password(entry: v1::KnownPassword) -> Option<SharedPassword> {
    Some(SharedPassword {
        hash_id: entry.hash_id[..].try_into().ok()?,
        tag: entry.tag[..].try_into().ok()?,
        user: entry.user,
    })
}

/// Fetches the entries of the other members, and deletes outdated ones.
pub struct PasswordFetcher {
    exchange: Arc<PasswordExchange>,
    hash_of: Box<HashOfUser>,
    cursors: BTreeMap<NodeId, PasswordCursor>,
}

impl PasswordFetcher {
    #[must_use]
    pub fn new(exchange: Arc<PasswordExchange>, hash_of: Box<HashOfUser>) -> Self {
        PasswordFetcher {
            exchange,
            hash_of,
            cursors: BTreeMap::new(),
        }
    }

    /// Fetches the new entries of all members that are connected.
    pub async fn round(&mut self) {
        let (exchange, hash_of) = (&*self.exchange, &*self.hash_of);
        let members = exchange.others.groups.peers.others();
        self.cursors.retain(|node, _| members.contains(node));
        for node in members.iter() {
            self.cursors.entry(*node).or_default();
        }
        let connected = exchange.others.connected_peers();
        let mut fetches = Vec::new();
        for (node, cursor) in &mut self.cursors {
            if connected.contains(node) {
                fetches.push(fetch(exchange, hash_of, *node, cursor));
            }
        }
        let round = runtime::timeout(ROUND_TIMEOUT, join_all(fetches)).await;
        if round.is_err() {
            tracing::debug!("Could not fetch all verified passwords in one round");
        }
    }

    /// Makes rounds until `stop` is set.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        while !*stop.borrow() {
            self.exchange.verified.sweep(&*self.hash_of);
            self.round().await;
            tokio::select! {
                () = runtime::sleep_interval(ROUND_INTERVAL) => {}
                _ = stop.changed() => {}
            }
        }
    }
}

/// Fetches the entries of `node` after `cursor`.
async fn fetch(
    exchange: &PasswordExchange,
    hash_of: &HashOfUser,
    node: NodeId,
    cursor: &mut PasswordCursor,
) {
    cursor.repeat_if_due(runtime::now());
    loop {
        match fetch_part(exchange, hash_of, node, cursor).await {
            Ok(true) => {}
            Ok(false) => return cursor.reach_end(),
            // Nodes that start, and those of earlier releases, refuse. That only costs hashes.
            Err(reason) => {
                tracing::debug!(node = node.0, reason, "Could not fetch verified passwords");
                return;
            }
        }
    }
}

/// Returns whether the answer had entries. An error is in words.
async fn fetch_part(
    exchange: &PasswordExchange,
    hash_of: &HashOfUser,
    node: NodeId,
    cursor: &mut PasswordCursor,
) -> Result<bool, String> {
    let key = AnswerKey::draw().map_err(|_| "the system gives no random bytes")?;
    let request = v1::AskPasswords {
        run: cursor.run,
        after: cursor.place(),
        public_key: key.public(),
    };
    let peers = &exchange.others.groups.peers;
    let answer = peers.call(node, request, ROUND_TIMEOUT).await;
    let answer = answer.map_err(|error| error.to_string())?;
    if answer.sealed.is_empty() {
        return Ok(false);
    }
    let entries = key.open(&answer.public_key, &answer.sealed);
    let entries = entries.map_err(|_| "the answer cannot be decrypted")?;
    let all_fit = exchange.import(entries, hash_of);
    let all_fit = all_fit.map_err(|error| error.to_string())?;
    cursor.advance(answer.run, answer.last, all_fit, runtime::now());
    Ok(true)
}

/// The place of this node in the entries of another one.
///
/// An entry may come before its user does, because files are copied to one node after the other.
/// Such an entry is not kept, but fetched again.
#[derive(Debug, Default)]
struct PasswordCursor {
    run: u64,
    /// Number of the newest entry that was fetched.
    after: u64,
    /// The answers with entries that fitted no user, each from its `after` to its `last`.
    unfit: VecDeque<Range<u64>>,
    /// The time to fetch those again.
    due: Option<Instant>,
    /// The ranges that are being fetched again, before any new entries.
    repeating: VecDeque<Range<u64>>,
    /// The last pause before such a repetition; zero if all entries have fitted since.
    pause: Duration,
}

impl PasswordCursor {
    /// The number after which the next answer is to begin.
    fn place(&self) -> u64 {
        self.repeating
            .front()
            .map_or(self.after, |range| range.start)
    }

    /// Passes an answer that ends with the entry `last` of `run`.
    fn advance(&mut self, run: u64, last: u64, all_fit: bool, now: Instant) {
        if run != self.run {
            *self = PasswordCursor {
                run,
                ..Default::default()
            };
        }
        let mut passed = self.place()..last;
        match self.repeating.pop_front() {
            Some(range) if last < range.end => self.repeating.push_front(last..range.end),
            Some(range) => passed.end = range.end,
            None => self.after = last,
        }
        if !all_fit {
            self.repeat_later(passed, now);
        }
    }

    fn repeat_later(&mut self, range: Range<u64>, now: Instant) {
        let is_full = self.unfit.len() >= UNFIT_RANGES_MAX;
        match self.unfit.back_mut() {
            Some(last) if is_full || last.end == range.start => last.end = range.end,
            _ => self.unfit.push_back(range),
        }
        if self.due.is_none() {
            self.pause = (self.pause * 2).clamp(REPEAT_DELAY_MIN, REPEAT_DELAY_MAX);
            self.due = Some(now + self.pause);
        }
    }

    fn repeat_if_due(&mut self, now: Instant) {
        if self.repeating.is_empty() && self.due.take_if(|due| *due <= now).is_some() {
            self.repeating = std::mem::take(&mut self.unfit);
        }
    }

    /// Notes that the node has no entry after this place.
    fn reach_end(&mut self) {
        self.repeating.clear();
        if self.unfit.is_empty() {
            self.pause = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_that_did_not_fit_are_fetched_again_after_longer_and_longer_pauses() {
        let (mut cursor, mut now) = (PasswordCursor::default(), Instant::now());
        for (last, all_fit) in [(10, true), (20, false), (30, false), (90, true)] {
            cursor.advance(7, last, all_fit, now);
        }
        for pause_s in [1, 2, 4, 8, 16, 32, 60, 60] {
            cursor.reach_end();
            now += Duration::from_secs(pause_s);
            cursor.repeat_if_due(now - Duration::from_millis(1));
            assert_eq!(cursor.place(), 90);
            cursor.repeat_if_due(now);
            assert_eq!(cursor.place(), 10);
            cursor.advance(7, 25, false, now);
            assert_eq!(cursor.place(), 25);
            cursor.advance(7, 40, false, now);
        }
        cursor.repeat_if_due(now + REPEAT_DELAY_MAX);
        cursor.advance(7, 40, true, now);
        cursor.reach_end();
        assert_eq!((cursor.due, cursor.pause), (None, Duration::ZERO));
    }

    #[test]
    fn the_last_range_covers_those_beyond_the_limit() {
        let (mut cursor, now) = (PasswordCursor::default(), Instant::now());
        for last in 1..=1001 {
            cursor.advance(7, last, last % 2 == 0, now);
        }
        assert_eq!(cursor.unfit.len(), UNFIT_RANGES_MAX);
        assert_eq!(cursor.unfit.back(), Some(&(126..1001)));
    }

    #[test]
    fn the_entries_of_a_restarted_node_count_from_the_beginning() {
        let (mut cursor, now) = (PasswordCursor::default(), Instant::now());
        cursor.advance(7, 500, true, now);
        cursor.advance(8, 3, false, now);
        cursor.repeat_if_due(now + REPEAT_DELAY_MIN);
        assert_eq!((cursor.run, cursor.place()), (8, 0));
    }
}
