//! Finds a user in the users file or in the cluster, and checks its password.
//!
//! The file wins: it is the way in when the accounts of the cluster are wrong. Verifying a password
//! needs a turn (see `turns`). A password that was right before is recognised without one. Clients
//! that reconnect therefore wait neither for each other nor for wrong guesses.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::{Authenticator, LoginError, password};
use crate::accounts::ClusterAccounts;
use crate::cluster_user::ClusterUser;
use crate::foreign_hashes::ForeignHashes;
use crate::peer::AddressGroup;
use crate::turns::HashTurn;
use crate::users::Users;
use crate::verified::VerifiedPasswords;
use meridian_base::runtime;

/// A hash of no password, with the cost of those that [`password::hash`] makes.
const DECOY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$\
                          AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

impl Authenticator {
    /// The users and the tokens of the cluster.
    #[must_use]
    pub fn cluster(&self) -> &Arc<ClusterAccounts> {
        &self.cluster
    }

    /// The passwords that were right before.
    #[must_use]
    pub fn verified(&self) -> &Arc<VerifiedPasswords> {
        &self.verified
    }

    /// The passwords that wait for a hash of ours.
    #[must_use]
    pub fn foreign_hashes(&self) -> &ForeignHashes {
        &self.foreign_hashes
    }

    /// The hash that is in force for `user`.
    #[must_use]
    pub fn has_hash(&self, user: &str) -> Option<Arc<str>> {
        self.user(user).map(|user| user.hash)
    }

    /// The present version of the users file, if this node has one.
    #[must_use]
    pub fn file_users(&self) -> Option<Arc<Users>> {
        self.users.read().clone()
    }

    /// Whether the users file has a user of this name.
    #[must_use]
    pub fn is_in_file(&self, name: &str) -> bool {
        let users = self.users.read();
        users.as_ref().is_some_and(|all| all.hash(name).is_some())
    }

    /// Number of the users of the users file whose names are `wanted`.
    pub fn count_in_file(&self, wanted: impl Fn(&str) -> bool) -> usize {
        let users = self.users.read().clone();
        users.map_or(0, |all| all.names().filter(|name| wanted(name)).count())
    }

    /// The user of this name that is in force.
    pub(super) fn user(&self, name: &str) -> Option<ClusterUser> {
        let in_file = self.users.read().as_ref().and_then(|users| {
            Some(ClusterUser {
                hash: users.hash(name)?,
                password_id: None,
                grant: users.grant(name),
                tenant: None,
            })
        });
        in_file.or_else(|| self.cluster.user(name))
    }

    /// Returns the user if `password` is its password. Waits until `until` for its turn.
    #[runtime::boxed_future]
    pub(super) async fn verify(
        &self,
        name: &str,
        password: &Bytes,
        (peer, until): (SocketAddr, Instant),
    ) -> Result<ClusterUser, LoginError> {
        let is_known = |user: &ClusterUser| self.verified.knows(name, &user.hash, password);
        let user = match self.user(name).filter(is_known) {
            Some(user) => user,
            None => {
                let turn = self.turns.take(AddressGroup::of(peer.ip()), until).await;
                let turn = turn.ok_or(LoginError::Busy)?;
                // Meanwhile, another client of the user or another node may have verified it.
                match self.user(name).filter(is_known) {
                    Some(user) => user,
                    None => self.verify_by_hash(name, password, turn).await?,
                }
            }
        };
        // Some of these hashes ignore zeros at the end, and bcrypt all behind 72 bytes. Then other
        // passwords are right as well, and must stay so.
        let is_ambiguous =
            password.ends_with(&[0]) || user.hash.starts_with("$2") && password.len() >= 72;
        if user.password_id.is_some() && password::is_foreign(&user.hash) && !is_ambiguous {
            self.foreign_hashes.add(name, &user.hash, password);
        }
        Ok(user)
    }

    /// Hashes `password`. If it is right, returns the user as it is afterwards.
    async fn verify_by_hash(
        &self,
        name: &str,
        password: &Bytes,
        mut turn: HashTurn,
    ) -> Result<ClusterUser, LoginError> {
        let before = self.user(name);
        // An unknown name costs as much as a wrong password.
        let hash = before.as_ref().map(|user| Arc::clone(&user.hash));
        let hash = hash.or_else(|| self.decoy_hash());
        let (hash, tried) = (hash.ok_or(LoginError::UnknownUser)?, password.clone());
        metrics::counter!("meridian_password_checks_total", "method" => "hashed").increment(1);
        // Costly by design, so not on a thread that serves connections.
        let verified = tokio::task::spawn_blocking(move || {
            let is_right = password::verify(&hash, &tried, &mut turn.memory);
            (is_right && !tried.is_empty(), turn)
        });
        // The turn ends when the password is remembered, so that the next client finds it.
        let (is_right, _turn) = verified.await.map_err(|_| LoginError::Password)?;
        let (before, user) = before.zip(self.user(name)).ok_or(LoginError::UnknownUser)?;
        if !is_right || user.stamp() != before.stamp() {
            return Err(LoginError::Password);
        }
        if user.hash == before.hash {
            self.verified.remember(name, &user.hash, password);
        }
        Ok(user)
    }

    /// The hash that the password of an unknown name is tried with; `None` without any users.
    fn decoy_hash(&self) -> Option<Arc<str>> {
        let of_file = self.users.read().as_ref().and_then(|all| all.any_hash());
        of_file.or_else(|| (self.cluster.user_count() > 0).then(|| DECOY_HASH.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Users;

    #[tokio::test]
    async fn a_password_that_changes_while_its_client_waits_for_a_turn_is_wrong() {
        let users = |password: &[u8]| {
            let hash = password::hash(password).unwrap();
            Users::parse(&format!("[users.ann]\npassword = \"{hash}\"")).unwrap()
        };
        let auth = Authenticator::new(false, Some(Arc::new(users(b"old"))));
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let (origin, mut taken) = (AddressGroup::of(peer.ip()), Vec::new());
        while let Some(turn) = auth.turns.take(origin, Instant::now()).await {
            taken.push(turn);
        }
        let (old, until) = (
            Bytes::from("old"),
            Instant::now() + Duration::from_secs(600),
        );
        let change = async {
            tokio::task::yield_now().await;
            auth.replace_users(users(b"new"));
            drop(taken);
        };
        let (verified, ()) = tokio::join!(auth.verify("ann", &old, (peer, until)), change);
        assert_eq!(verified.unwrap_err(), LoginError::Password);
    }

    /// A hash that cannot be read would be refused at once, and tell that the name is unknown.
    #[test]
    fn the_decoy_is_a_valid_hash_of_ours() {
        assert_eq!(password::check_hash(DECOY_HASH), Ok(()));
        assert!(!password::is_foreign(DECOY_HASH));
    }
}
