//! Sessions of the HTTP API: signed tokens that are valid on every node.
//!
//! `POST session ─► **sessions** ─► guard`. A node signs with a key of its own. It notes the key in
//! the meta group, so every node can verify the token, and no configuration is needed. The
//! signature also covers what proved the user, such as the hash of the password. So a session ends
//! with the password, the user or the API token, and that of a JSON Web Token with the key of the
//! token. `DELETE session` notes its id.
//!
//! These facts are in backups, too. Therefore a key is replaced after half a day, and is useless
//! after a day.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_auth::{Grant, Scope};
use meridian_base::random::random;
use meridian_cluster::Member;
use meridian_core::shards::CommandRefusal;
use meridian_proto::NodeId;
use meridian_shard::{MetaState, facts};
use ring::hmac;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::sign_outs::{self, SignOutLimit};

/// How long a session lasts at most.
pub(crate) const SESSION_S: u64 = 12 * 3600;
/// How long a key signs new sessions.
const KEY_SIGNS_S: u64 = 12 * 3600;
/// Numbers of one key in a fact: the time of its creation, and the key.
const KEY_NUMBERS: usize = 5;
/// Distinguishes these tokens from JSON Web Tokens and from the API token.
const PREFIX: &str = "meridian-session.";

/// The content of a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SessionClaims {
    /// The node that signed it.
    node: NodeId,
    id: u64,
    /// Epoch seconds.
    pub(crate) expires_s: u64,
    pub(crate) holder: Holder,
    /// Fingerprint of the key that signed the holder's JSON Web Token. Sessions that a node of
    /// release 0.1 has begun have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    token_key: Option<String>,
}

/// The user of a session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Holder {
    /// A user of the users file or of the cluster, whose role is looked up for each request.
    User(String),
    /// The API token.
    ApiToken,
    /// The subject of a JSON Web Token, with the role in it.
    Subject(String, Grant),
    /// A user of the OpenID Connect provider, with the role of its groups at the sign-in.
    Oidc(String, Grant),
    /// A user of the directory, whose groups are looked up for each request.
    Ldap {
        /// The name that was typed.
        login: String,
        /// The entry that this name has found.
        dn: String,
    },
}

/// Why a session was not begun or ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("the cluster could not save it ({0}): try again")]
    Refused(#[from] CommandRefusal),
    #[error(transparent)]
    TooMany(#[from] SignOutLimit),
}

/// Begins and ends sessions on this node, one after the other: each changes a fact as a whole.
#[derive(Default)]
pub struct ApiSessions(Mutex<()>);

impl ApiSessions {
    /// Creates the token of a new session that ends at `expires_s`. `secret` is what proved the
    /// holder, and `token_key` the fingerprint of the key that signed its JSON Web Token.
    pub(crate) async fn begin(
        &self,
        cluster: &Member,
        scope: &Scope,
        (holder, token_key): (Holder, Option<String>),
        secret: &[u8],
        expires_s: u64,
    ) -> Result<String, SessionError> {
        let key = self.signing_key(cluster).await?;
        let session = SessionClaims {
            node: cluster.id,
            id: sign_outs::new_id(scope),
            expires_s,
            holder,
            token_key,
        };
        let claims = serde_json::to_vec(&session).expect("a session can be written as JSON");
        let claims = URL_SAFE_NO_PAD.encode(claims);
        let tag = hmac::sign(&key, &signed(&claims, secret));
        let tag = URL_SAFE_NO_PAD.encode(tag);
        Ok(format!("{PREFIX}{claims}.{tag}"))
    }

    /// Ends a session on all nodes.
    pub(crate) async fn end(
        &self,
        cluster: &Member,
        session: &SessionClaims,
    ) -> Result<(), SessionError> {
        let _one_at_a_time = self.0.lock().await;
        let name = facts::key(facts::ENDED_SESSIONS, cluster.id.0);
        let now_s = now_s();
        let mut ended: Vec<u64> = {
            #[expect(
                clippy::disallowed_methods,
                reason = "the keys and ids of sessions are in no answer"
            )]
            let numbers = cluster.meta.lock().facts().numbers(&name);
            let pairs = numbers.as_chunks::<2>().0.iter();
            pairs
                .filter(|pair| pair[1] > now_s)
                .flatten()
                .copied()
                .collect()
        };
        sign_outs::check_room(&ended, session.id)?;
        ended.extend([session.id, session.expires_s]);
        Ok(cluster
            .meta
            .change_fact(facts::put_numbers(&name, &ended))
            .await?)
    }

    /// The key with which this node signs. Creates a new one in time.
    async fn signing_key(&self, cluster: &Member) -> Result<hmac::Key, SessionError> {
        let _one_at_a_time = self.0.lock().await;
        let name = facts::key(facts::SESSION_KEYS, cluster.id.0);
        let now_s = now_s();
        #[expect(
            clippy::disallowed_methods,
            reason = "the keys and ids of sessions are in no answer"
        )]
        let mut numbers = cluster.meta.lock().facts().numbers(&name);
        // The newest key is the last one.
        let made_s = numbers.rchunks_exact(KEY_NUMBERS).next().map(|key| key[0]);
        let signs = |made_s: u64| made_s <= now_s && now_s - made_s < KEY_SIGNS_S;
        if !made_s.is_some_and(signs) {
            // The one before verifies the sessions that it has signed.
            let others = numbers.len().saturating_sub(KEY_NUMBERS);
            numbers.drain(..others);
            let key: [u8; 32] = random();
            let (parts, _) = key.as_chunks::<8>();
            numbers.push(now_s);
            numbers.extend(parts.iter().map(|part| u64::from_be_bytes(*part)));
            cluster
                .meta
                .change_fact(facts::put_numbers(&name, &numbers))
                .await?;
        }
        let newest = numbers.rchunks_exact(KEY_NUMBERS).next();
        Ok(key(newest.expect("a key was added if there was none")))
    }
}

/// Whether a password is the token of a session.
pub(crate) fn is_token(password: &[u8]) -> bool {
    password.starts_with(PREFIX.as_bytes())
}

/// Reads the session of a token, if it has not expired. Its signature still has to be verified.
pub(crate) fn read(token: &[u8]) -> Option<Unverified<'_>> {
    let token = std::str::from_utf8(token).ok()?;
    let (claims, tag) = token.strip_prefix(PREFIX)?.split_once('.')?;
    let session = URL_SAFE_NO_PAD.decode(claims).ok()?;
    let session: SessionClaims = serde_json::from_slice(&session).ok()?;
    let tag = URL_SAFE_NO_PAD.decode(tag).ok()?;
    let is_current = session.expires_s > now_s();
    is_current.then_some(Unverified {
        session,
        claims,
        tag,
    })
}

/// A session whose signature was not verified yet.
pub(crate) struct Unverified<'a> {
    session: SessionClaims,
    claims: &'a str,
    tag: Vec<u8>,
}

impl Unverified<'_> {
    /// The holder that the token names.
    pub(crate) fn holder(&self) -> &Holder {
        &self.session.holder
    }

    /// The fingerprint of the key that signed the holder's JSON Web Token, if the session names it.
    pub(crate) fn token_key(&self) -> Option<&str> {
        self.session.token_key.as_deref()
    }

    /// Returns the session if a node has signed it for `secret`, and it was not ended.
    pub(crate) fn verify(self, meta: &MetaState, secret: &[u8]) -> Option<SessionClaims> {
        let name = facts::key(facts::SESSION_KEYS, self.session.node.0);
        let signed = signed(self.claims, secret);
        let now_s = now_s();
        let is_signed = |numbers: &[u64]| {
            let useful_until_s = numbers[0].saturating_add(KEY_SIGNS_S + SESSION_S);
            now_s < useful_until_s && hmac::verify(&key(numbers), &signed, &self.tag).is_ok()
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "the keys and ids of sessions are in no answer"
        )]
        let known = meta.facts();
        let keys = known.numbers(&name);
        let mut keys = keys.as_chunks::<KEY_NUMBERS>().0.iter().map(|key| &key[..]);
        let mut ended = known.below(facts::ENDED_SESSIONS).map(facts::to_numbers);
        let is_this = |pair: &[u64; 2]| pair[0] == self.session.id;
        let is_valid =
            keys.any(is_signed) && !ended.any(|pairs| pairs.as_chunks().0.iter().any(is_this));
        is_valid.then_some(self.session)
    }
}

/// The key in a part of a fact.
fn key(numbers: &[u64]) -> hmac::Key {
    let bytes: Vec<u8> = numbers[1..]
        .iter()
        .flat_map(|number| number.to_be_bytes())
        .collect();
    hmac::Key::new(hmac::HMAC_SHA256, &bytes)
}

/// The text that is signed. The claims have no zero byte, which separates them from the secret.
fn signed(claims: &str, secret: &[u8]) -> Vec<u8> {
    [claims.as_bytes(), &[0], secret].concat()
}

/// The time of the wall clock, epoch seconds.
pub(crate) fn now_s() -> u64 {
    u64::try_from(meridian_base::clock::wall_ms() / 1000).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use meridian_shard::MemoryStore;

    use super::*;

    fn noted(entries: &[(&str, Vec<u64>)]) -> MetaState {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        for (name, numbers) in entries {
            meta.apply(&facts::put_numbers(name, numbers), &mut store);
        }
        meta
    }

    fn token(numbers: &[u64], session: &SessionClaims, secret: &[u8]) -> String {
        let claims = URL_SAFE_NO_PAD.encode(serde_json::to_vec(session).unwrap());
        let tag = URL_SAFE_NO_PAD.encode(hmac::sign(&key(numbers), &signed(&claims, secret)));
        format!("{PREFIX}{claims}.{tag}")
    }

    #[test]
    fn a_session_is_valid_until_it_ends_or_its_secret_or_its_key_is_gone() {
        let now_s = now_s();
        let keys = [
            vec![now_s - KEY_SIGNS_S, 2, 3, 4, 5],
            vec![now_s, 7, 8, 9, 10],
        ];
        let session = SessionClaims {
            node: NodeId(3),
            id: 77,
            expires_s: now_s + 60,
            holder: Holder::User("ann".to_owned()),
            token_key: None,
        };
        let names = [
            facts::key(facts::SESSION_KEYS, 3),
            facts::key(facts::ENDED_SESSIONS, 1),
        ];
        let [of_keys, of_ended] = names.each_ref().map(String::as_str);
        let meta = noted(&[(of_keys, keys.concat()), (of_ended, vec![76, u64::MAX])]);
        for key in &keys {
            let token = token(key, &session, b"hash");
            let verify = |meta: &MetaState, secret: &[u8]| {
                read(token.as_bytes()).unwrap().verify(meta, secret)
            };
            assert_eq!(verify(&meta, b"hash"), Some(session.clone()));
            assert_eq!(verify(&meta, b"other"), None);
            assert_eq!(verify(&noted(&[]), b"hash"), None);
            let ended = noted(&[(of_keys, keys.concat()), (of_ended, vec![77, u64::MAX])]);
            assert_eq!(verify(&ended, b"hash"), None);
        }
        let useless = vec![now_s - KEY_SIGNS_S - SESSION_S, 2, 3, 4, 5];
        let by_useless = token(&useless, &session, b"hash");
        let meta_before = noted(&[(of_keys, useless)]);
        let verified = read(by_useless.as_bytes())
            .unwrap()
            .verify(&meta_before, b"hash");
        assert_eq!(verified, None);
        let old = SessionClaims {
            expires_s: now_s - 1,
            ..session.clone()
        };
        assert!(read(token(&keys[0], &old, b"hash").as_bytes()).is_none());
        let mut changed = session;
        changed.holder = Holder::User("bob".to_owned());
        let [forged, right] = [&changed, &old].map(|session| token(&keys[0], session, b"hash"));
        let (claims, _) = forged.rsplit_once('.').unwrap();
        let (_, tag) = right.rsplit_once('.').unwrap();
        let forged = format!("{claims}.{tag}");
        assert!(
            read(forged.as_bytes())
                .unwrap()
                .verify(&meta, b"hash")
                .is_none()
        );
    }
}
