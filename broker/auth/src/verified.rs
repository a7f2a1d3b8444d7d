//! Passwords that were right, so that a client that connects again costs no hash.
//!
//! `right password, other node ─► **verified passwords** ─► next CONNECT, other nodes`. An entry is
//! an HMAC of the password under a key that is derived from the user's name and stored hash. It
//! thus proves nothing for another user or after a change of the password, wherever it came from.
//!
//! With the stored hash, an entry allows fast guessing. Entries therefore stay in memory, travel
//! only encrypted, and have no `Debug` output.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;
use ring::hmac;

/// Maximum number of entries. The passwords of further users are hashed each time.
const ENTRIES_MAX: usize = 1_000_000;
/// Entries that one step of the sweep compares with the users.
const SWEEP_ENTRIES_MAX: usize = 5_000;
/// Length of an HMAC-SHA256.
const TAG_BYTES: usize = 32;

/// The passwords that this node or another one has verified: at most one for each user.
#[derive(Default)]
pub struct VerifiedPasswords(Mutex<PasswordTable>);

/// An entry on its way to another node.
#[derive(Clone)]
pub struct SharedPassword {
    /// Name of the user.
    pub user: String,
    /// Tells whether the other node has the same hash, and does not disclose the hash.
    pub hash_id: [u8; TAG_BYTES],
    /// The HMAC of the password.
    pub tag: [u8; TAG_BYTES],
}

#[derive(Default)]
struct PasswordTable {
    by_user: HashMap<Arc<str>, PasswordEntry>,
    /// The users in the order in which their entries were made.
    by_number: BTreeMap<u64, Arc<str>>,
    /// Number of the newest entry. The first one is 1.
    newest: u64,
    /// The sweep continues after this number.
    swept: u64,
}

#[derive(Clone)]
struct PasswordEntry {
    number: u64,
    hash: Arc<str>,
    tag: [u8; TAG_BYTES],
}

impl VerifiedPasswords {
    /// Whether `password` was verified for `user` with `hash`, which must be the present hash of
    /// that user. The comparison takes constant time.
    #[must_use]
    pub fn knows(&self, user: &str, hash: &str, password: &[u8]) -> bool {
        let tag = self.0.lock().by_user.get(user).map(|entry| entry.tag);
        let is_right =
            |tag: [u8; TAG_BYTES]| hmac::verify(&key(user, hash), password, &tag).is_ok();
        let is_known = !password.is_empty() && tag.is_some_and(is_right);
        if is_known {
            metrics::counter!("meridian_password_checks_total", "method" => "recognised")
                .increment(1);
        }
        is_known
    }

    /// Records that `password` matches `hash`, in the place of an earlier entry of `user`.
    pub fn remember(&self, user: &str, hash: &str, password: &[u8]) {
        let tag = bytes_of(hmac::sign(&key(user, hash), password));
        self.0.lock().insert(user, hash.into(), tag);
    }

    /// Number of entries.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.lock().by_user.len()
    }

    /// Returns the entries after the number `after`, oldest first, until they have `bytes_max`.
    /// Also returns the number after which the next call continues.
    #[must_use]
    pub fn share(&self, after: u64, bytes_max: usize) -> (Vec<SharedPassword>, u64) {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (user, entry) in self.0.lock().after(after) {
            bytes += user.len() + 2 * TAG_BYTES;
            entries.push((user, entry));
            if bytes >= bytes_max {
                break;
            }
        }
        let last = entries.last().map_or(after, |(_, entry)| entry.number);
        let shared = entries.into_iter().map(|(user, entry)| SharedPassword {
            user: user.to_string(),
            hash_id: hash_id(&entry.hash),
            tag: entry.tag,
        });
        (shared.collect(), last)
    }

    /// Takes an entry of another node. `hash` is the present hash of its user on this node. Returns
    /// false, and changes nothing, if the entry was made for another hash.
    pub fn adopt(&self, shared: &SharedPassword, hash: Arc<str>) -> bool {
        if hash_id(&hash) != shared.hash_id {
            return false;
        }
        let mut table = self.0.lock();
        // With a new number, the entry would travel between the nodes for ever.
        let known = table.by_user.get(shared.user.as_str());
        if known.is_none_or(|known| known.hash != hash) {
            table.insert(&shared.user, hash, shared.tag);
        }
        true
    }

    /// Deletes the entries of removed users and changed passwords, in a part of the table. Each
    /// call takes the next part. `hash_of` returns the present hash of a user.
    pub fn sweep(&self, hash_of: impl Fn(&str) -> Option<Arc<str>>) {
        let mut part = self.0.lock().next_part();
        // Without the lock, because `hash_of` takes other locks.
        part.retain(|(user, entry)| hash_of(user).is_none_or(|hash| hash != entry.hash));
        let mut table = self.0.lock();
        for (user, entry) in part {
            // A number that is gone belongs to an entry that was replaced meanwhile.
            if table.by_number.remove(&entry.number).is_some() {
                table.by_user.remove(&user);
            }
        }
    }
}

impl fmt::Debug for VerifiedPasswords {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} verified passwords", self.count())
    }
}

impl PasswordTable {
    fn insert(&mut self, user: &str, hash: Arc<str>, tag: [u8; TAG_BYTES]) {
        if self.by_user.len() >= ENTRIES_MAX && !self.by_user.contains_key(user) {
            return;
        }
        self.newest += 1;
        let (user, number) = (Arc::<str>::from(user), self.newest);
        self.by_number.insert(number, Arc::clone(&user));
        let entry = PasswordEntry { number, hash, tag };
        if let Some(replaced) = self.by_user.insert(user, entry) {
            self.by_number.remove(&replaced.number);
        }
    }

    fn after(&self, number: u64) -> impl Iterator<Item = (Arc<str>, PasswordEntry)> {
        let later = (Bound::Excluded(number), Bound::Unbounded);
        let users = self.by_number.range(later);
        users.filter_map(|(_, user)| Some((Arc::clone(user), self.by_user.get(user)?.clone())))
    }

    /// Returns the entries for one step of the sweep, and advances it.
    fn next_part(&mut self) -> Vec<(Arc<str>, PasswordEntry)> {
        let part: Vec<_> = self.after(self.swept).take(SWEEP_ENTRIES_MAX).collect();
        let last = part.get(SWEEP_ENTRIES_MAX - 1);
        self.swept = last.map_or(0, |(_, entry)| entry.number);
        part
    }
}

/// The key for the password of `user`.
fn key(user: &str, hash: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive(hash, "password of ", user))
}

/// Not the SHA-256 of the hash: HMAC replaces a long key by just that (RFC 2104 §2), so the id
/// would disclose the key of the entry.
fn hash_id(hash: &str) -> [u8; TAG_BYTES] {
    derive(hash, "id", "")
}

fn derive(hash: &str, purpose: &str, user: &str) -> [u8; TAG_BYTES] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, hash.as_bytes());
    let mut context = hmac::Context::with_key(&key);
    context.update(purpose.as_bytes());
    context.update(user.as_bytes());
    bytes_of(context.sign())
}

fn bytes_of(tag: hmac::Tag) -> [u8; TAG_BYTES] {
    let bytes = tag.as_ref().try_into();
    bytes.expect("an HMAC-SHA256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_ann() -> VerifiedPasswords {
        let verified = VerifiedPasswords::default();
        verified.remember("ann", "hash", b"secret");
        verified
    }

    #[test]
    fn an_entry_counts_only_for_its_user_its_hash_and_its_password() {
        let verified = with_ann();
        assert!(verified.knows("ann", "hash", b"secret"));
        assert!(!verified.knows("ann", "hash", b"guess"));
        assert!(!verified.knows("ann", "new hash", b"secret"));
        assert!(!verified.knows("bob", "hash", b"secret"));
        verified.remember("bob", "hash", b"");
        assert!(!verified.knows("bob", "hash", b""));
    }

    /// `tests-interop/test_reconnect.py` searches files and traffic for entries of this form.
    #[test]
    fn the_form_of_an_entry_stays_the_same_for_nodes_of_other_releases() {
        let (shared, _) = with_ann().share(0, usize::MAX);
        assert_eq!(shared[0].tag[..4], [0x91, 0xbd, 0xc3, 0x88]);
    }

    #[test]
    fn an_entry_of_another_node_is_taken_once_and_only_for_the_same_hash() {
        let (shared, _) = with_ann().share(0, usize::MAX);
        let other = VerifiedPasswords::default();
        assert!(!other.adopt(&shared[0], "new hash".into()));
        assert_eq!(other.count(), 0);
        assert!(other.adopt(&shared[0], "hash".into()));
        assert!(other.adopt(&shared[0], "hash".into()));
        assert!(other.knows("ann", "hash", b"secret"));
        assert_eq!(other.share(0, usize::MAX).1, 1);
    }

    #[test]
    fn an_entry_that_names_another_hash_or_user_proves_nothing() {
        let (shared, _) = with_ann().share(0, usize::MAX);
        for (user, hash) in [("ann", "new hash"), ("bob", "hash")] {
            let mislabelled = SharedPassword {
                user: user.to_owned(),
                hash_id: hash_id(hash),
                tag: shared[0].tag,
            };
            let other = VerifiedPasswords::default();
            assert!(other.adopt(&mislabelled, hash.into()));
            assert!(!other.knows(user, hash, b"secret"));
        }
    }

    #[test]
    fn entries_are_shared_in_parts_and_a_replaced_one_comes_last() {
        let verified = with_ann();
        verified.remember("bob", "hash", b"secret");
        verified.remember("ann", "new hash", b"secret");
        let (first, after) = verified.share(0, 1);
        let (second, after) = verified.share(after, 1);
        assert_eq!((first.len(), second.len()), (1, 1));
        assert_eq!([&first[0].user, &second[0].user], ["bob", "ann"]);
        assert!(verified.share(after, 1).0.is_empty());
    }

    #[test]
    fn the_sweep_deletes_the_entries_of_removed_users_and_changed_passwords() {
        let verified = with_ann();
        for number in 0..SWEEP_ENTRIES_MAX {
            verified.remember(&format!("removed-{number}"), "hash", b"secret");
        }
        verified.remember("bob", "old hash", b"secret");
        let hash_of = |user: &str| (!user.starts_with("removed")).then(|| Arc::from("hash"));
        verified.sweep(hash_of);
        assert_eq!(verified.count(), 3);
        verified.sweep(hash_of);
        assert_eq!(verified.count(), 1);
        assert!(verified.knows("ann", "hash", b"secret"));
    }
}
