//! Right passwords whose users still have the hash of another product.
//!
//! `CONNECT, sign-in ─► **foreign hashes** ─► argon2id ─► meta group`. A client does not wait for
//! its new hash, so its password stays in memory until then.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_base::secret::Secret;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Bytes of all waiting names and passwords. A further one is left to the next sign-in.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// A password that matches a foreign hash.
#[derive(Debug)]
pub struct ProvedPassword {
    /// Name of its user.
    pub user: String,
    /// The foreign hash.
    pub hash: Secret<Arc<str>>,
    /// The password.
    pub password: Secret<Vec<u8>>,
}

impl ProvedPassword {
    fn bytes(&self) -> usize {
        self.user.len() + self.password.expose().len()
    }
}

#[derive(Debug, Default)]
struct WaitingPasswords {
    by_user: BTreeMap<String, ProvedPassword>,
    bytes: usize,
}

/// See the module.
#[derive(Debug, Default)]
pub struct ForeignHashes {
    waiting: Mutex<WaitingPasswords>,
    added: Notify,
}

impl ForeignHashes {
    pub(crate) fn add(&self, user: &str, hash: &Arc<str>, password: &[u8]) {
        let proved = ProvedPassword {
            user: user.to_owned(),
            hash: Secret::new(Arc::clone(hash)),
            password: Secret::new(password.to_vec()),
        };
        let mut waiting = self.waiting.lock();
        if waiting.bytes + proved.bytes() > WAITING_BYTES_MAX {
            return;
        }
        waiting.bytes += proved.bytes();
        if let Some(former) = waiting.by_user.insert(user.to_owned(), proved) {
            waiting.bytes -= former.bytes();
        }
        self.added.notify_one();
    }

    /// Waits for passwords, and takes at most `count_max` of them.
    pub async fn take(&self, count_max: usize) -> Vec<ProvedPassword> {
        loop {
            let taken = self.take_now(count_max);
            if !taken.is_empty() {
                return taken;
            }
            self.added.notified().await;
        }
    }

    fn take_now(&self, count_max: usize) -> Vec<ProvedPassword> {
        let mut waiting = self.waiting.lock();
        let taken = std::iter::from_fn(|| waiting.by_user.pop_first()).take(count_max);
        let taken: Vec<ProvedPassword> = taken.map(|(_, proved)| proved).collect();
        waiting.bytes -= taken.iter().map(ProvedPassword::bytes).sum::<usize>();
        taken
    }
}
