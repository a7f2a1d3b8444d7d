//! Authentication: turns the credentials of a client into an identity, or refuses them.
//!
//! `CONNECT ─► **identity** ─► rights, owner of the session`. The first method that decides is
//! final: the operator's service, if there is one; then the certificate; then the token or the
//! password. An unverified user name is no identity: rules for users do not apply to it, and it
//! owns no session.

mod accounts;
pub mod certificates;
mod cluster_user;
mod error;
mod foreign_hashes;
mod groups;
mod http;
mod listener_kind;
mod named_tokens;
pub mod password;
pub mod peer;
mod roles;
mod scope;
mod sign_in;
mod tenants;
pub mod tls;
mod token_keys;
mod tokens;
mod turns;
mod user_check;
mod users;
mod verified;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

pub use accounts::{AccountChanges, ClusterAccounts, RemovalMarks};
use bytes::Bytes;
pub use cluster_user::ClusterUser;
pub use error::LoginError;
pub use foreign_hashes::{ForeignHashes, ProvedPassword};
pub use groups::GroupGrants;
use http::{AuthDecision, AuthQuestion, ServiceGrant};
pub use http::{HttpAuth, HttpOptions};
use meridian_access::OwnRules;
use meridian_mqtt::packet::Version;
use meridian_mqtt::text::Text;
use meridian_thread_safe::ThreadSafe;
pub use named_tokens::{NamedToken, TokenRecord};
use parking_lot::RwLock;
pub use roles::{Grant, Role, VisibleRegions};
pub use scope::{RecordOwner, Scope};
pub use sign_in::{ApiProof, ApiUser, SignInError};
pub use tenants::{Tenant, TenantLimits, TenantRecord};
pub use tokens::{Demands, GrantClaims, KeyAddress, KeyProvider, KeyRefresh, TokenValidator};
use tokens::{Fetches, TokenError, ValidToken};
pub use tokens::{IdToken, IdTokenError, IdTokenKeys, claim_texts};
use turns::HashTurns;
pub use users::{UserRecord, Users, read_users, users_to_text};
pub use verified::{SharedPassword, VerifiedPasswords};

/// Longest time that a connection lasts on one credential.
const CREDENTIAL_LIFETIME: Duration = Duration::from_secs(365 * 86_400);
/// How long a client waits for a node that has not caught up with the meta group.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Credentials in CONNECT and in the TLS handshake.
#[derive(Debug, Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// The user that a client certificate names, or a key of DTLS.
    pub certificate: Option<&'a Text>,
    /// The user name.
    pub username: Option<&'a Text>,
    /// The password.
    pub password: Option<&'a Bytes>,
}

/// Connection attempt of a client that is not identified yet.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// Client id, which may be empty.
    pub client_id: &'a Text,
    /// Protocol version.
    pub version: Version,
    /// Address of the client.
    pub peer: SocketAddr,
    /// Listener: `tcp`, `tls`, `ws`, `wss`, `http_ingest`, `coap` or `coaps`.
    pub listener: &'static str,
    /// Time until which the decision may wait for its turn.
    pub until: Instant,
}

/// Identity of a client, and its proof.
#[derive(Debug, Clone, Default)]
pub struct ClientIdentity {
    /// The user, if one was proved.
    pub user: Option<Text>,
    /// Access rules that came with the proof, if any.
    pub rules: Option<Arc<OwnRules>>,
    proof: IdentityProof,
}

#[derive(Debug, Clone, Default)]
enum IdentityProof {
    #[default]
    None,
    /// Password with this stamp: its hash, or its id.
    Password(Arc<str>),
    /// Certificate, checked in the TLS handshake.
    Certificate,
    /// Token, valid until this time.
    Token(Box<ValidToken>, Instant),
    /// Decision of the operator's service, valid until this time if there is one.
    Service(Option<Instant>),
}

impl ClientIdentity {
    /// Whether the client proved its identity, or the service vouched for it.
    #[must_use]
    pub fn is_proved(&self) -> bool {
        !matches!(self.proof, IdentityProof::None)
    }

    /// Time at which the proof expires by itself.
    #[must_use]
    pub fn expires(&self) -> Option<Instant> {
        match &self.proof {
            IdentityProof::Token(_, expires) => Some(*expires),
            IdentityProof::Service(expires) => *expires,
            IdentityProof::None | IdentityProof::Password(_) | IdentityProof::Certificate => None,
        }
    }
}

/// Decides which clients may connect.
#[derive(Debug, Default, ThreadSafe)]
pub struct Authenticator {
    /// Whether clients without a user name may connect.
    allow_anonymous: bool,
    /// `None` without a file.
    users: RwLock<Option<Arc<Users>>>,
    /// Whether an earlier version of the users file had a user with a role in the HTTP API.
    had_roles: AtomicBool,
    /// The highest role that a group of the company gives.
    company_role: Option<Role>,
    cluster: Arc<ClusterAccounts>,
    verified: Arc<VerifiedPasswords>,
    foreign_hashes: ForeignHashes,
    /// Turns for verifying passwords.
    turns: HashTurns,
    /// `None` without a file or a provider of keys.
    tokens: RwLock<Option<Arc<TokenValidator>>>,
    /// Set if the keys come from a provider.
    fetches: OnceLock<Fetches>,
    /// `None` without a service.
    service: Option<Arc<HttpAuth>>,
    bind_client_id: bool,
}

impl Authenticator {
    /// Creates the authentication. Without a users file, a user name that the cluster does not
    /// know is accepted unverified if anonymous clients are allowed.
    #[must_use]
    pub fn new(allow_anonymous: bool, users: Option<Arc<Users>>) -> Self {
        Authenticator {
            allow_anonymous,
            users: RwLock::new(users),
            had_roles: AtomicBool::new(false),
            company_role: None,
            cluster: Arc::default(),
            verified: Arc::default(),
            foreign_hashes: ForeignHashes::default(),
            turns: HashTurns::default(),
            tokens: RwLock::default(),
            fetches: OnceLock::new(),
            service: None,
            bind_client_id: false,
        }
    }

    /// Whether clients without a proved user may connect.
    #[must_use]
    pub fn allows_anonymous(&self) -> bool {
        self.allow_anonymous
    }

    /// Accepts tokens as passwords, if there is a key set.
    #[must_use]
    pub fn with_tokens(self, tokens: Option<Arc<TokenValidator>>) -> Self {
        *self.tokens.write() = tokens;
        self
    }

    /// Sets the service that is asked first, if there is one.
    #[must_use]
    pub fn with_service(mut self, service: Option<Arc<HttpAuth>>) -> Self {
        self.service = service;
        self
    }

    /// Replaces the keys for tokens. Connections check theirs with [`Authenticator::holds`].
    pub fn replace_tokens(&self, tokens: TokenValidator) {
        *self.tokens.write() = Some(Arc::new(tokens));
    }

    /// Binds client ids to credentials: a client's id is its user's name.
    #[must_use]
    pub fn with_bound_client_ids(mut self, bound: bool) -> Self {
        self.bind_client_id = bound;
        self
    }

    /// Replaces the users. Connections check theirs with [`Authenticator::holds`]. Returns the
    /// changes of users of the HTTP API, for the audit log: the action and its object.
    pub fn replace_users(&self, users: Users) -> Vec<(&'static str, String)> {
        let mut current = self.users.write();
        let before = current.take().unwrap_or_default();
        if before.has_grants() {
            self.had_roles.store(true, Ordering::Relaxed);
        }
        let mut changes = users.changes_since(&before);
        let removed = before.names().filter(|name| users.hash(name).is_none());
        let remaining = removed.filter(|name| self.cluster.user(name).is_some());
        changes.extend(remaining.map(|name| ("user.now_of_cluster", name.to_owned())));
        *current = Some(Arc::new(users));
        changes
    }

    /// Checks credentials. An unknown user takes as long as a wrong password, and an empty password
    /// is wrong.
    ///
    /// The user of a certificate is always the one that it names. Libraries and devices that were
    /// made for other services send further user names, which prove nothing. Such a name is refused
    /// only if its password can be checked, and is wrong.
    ///
    /// # Errors
    /// [`LoginError`], with the reason code for CONNACK.
    pub async fn check(
        &self,
        credentials: Credentials<'_>,
        attempt: Attempt<'_>,
    ) -> Result<ClientIdentity, LoginError> {
        let identity = self.identify(credentials, attempt).await?;
        match self.is_of_inactive_tenant(&identity) {
            true => Err(LoginError::InactiveTenant),
            false => Ok(identity),
        }
    }

    fn is_of_inactive_tenant(&self, identity: &ClientIdentity) -> bool {
        let user = identity.user.as_ref();
        let tenant = user.and_then(|user| self.cluster.tenant_of_user(user));
        tenant.is_some_and(|tenant| !tenant.is_active())
    }

    async fn identify(
        &self,
        mut credentials: Credentials<'_>,
        attempt: Attempt<'_>,
    ) -> Result<ClientIdentity, LoginError> {
        // Any client may be subject to a rule that this node lacks.
        if !self.cluster.is_current() {
            let until = attempt.until.min(Instant::now() + CATCH_UP_TIMEOUT);
            if !self.cluster.is_current_by(until).await {
                return Err(LoginError::NotCurrent);
            }
        }
        if let (Some(named), Some(username)) = (credentials.certificate, credentials.username)
            && named != username
        {
            let password = credentials.password.filter(|password| !password.is_empty());
            if let Some(password) = password {
                self.check_other_user(username, password, &attempt).await?;
            }
            // The service might take a name beside a certificate for proved.
            (credentials.username, credentials.password) = (None, None);
        }
        if let Some(identity) = self.ask_service(&credentials, &attempt).await? {
            return Ok(identity);
        }
        if let Some(named) = credentials.certificate {
            return Ok(ClientIdentity {
                user: Some(named.clone()),
                rules: None,
                proof: IdentityProof::Certificate,
            });
        }
        if let Some((tokens, token)) = self.token_in(credentials.password) {
            let verified = self.verify_token(tokens, token, attempt.until).await;
            return by_token(verified, credentials.username);
        }
        let Some(username) = credentials.username else {
            return if self.allow_anonymous {
                Ok(ClientIdentity::default())
            } else {
                Err(LoginError::Anonymous)
            };
        };
        let has_file = self.users.read().is_some();
        if !has_file && self.cluster.user(username).is_none() {
            // The first user of the cluster must not lock out clients that send any name.
            if self.allow_anonymous {
                return Ok(ClientIdentity::default());
            }
            if self.cluster.user_count() == 0 {
                return Err(LoginError::NoUsers);
            }
        }
        let password = credentials.password.cloned().unwrap_or_default();
        let user = self.verify(username, &password, (attempt.peer, attempt.until));
        Ok(ClientIdentity {
            proof: IdentityProof::Password(Arc::clone(user.await?.stamp())),
            user: Some(username.detach()),
            rules: None,
        })
    }

    /// Checks the password of a user that the certificate of the client does not name. The password
    /// counts as right if no method knows the user.
    async fn check_other_user(
        &self,
        username: &Text,
        password: &Bytes,
        attempt: &Attempt<'_>,
    ) -> Result<(), LoginError> {
        let credentials = Credentials {
            certificate: None,
            username: Some(username),
            password: Some(password),
        };
        if self.ask_service(&credentials, attempt).await?.is_some() {
            return Ok(());
        }
        if let Some((tokens, token)) = self.token_in(Some(password)) {
            let verified = self.verify_token(tokens, token, attempt.until).await;
            return by_token(verified, Some(username)).map(|_| ());
        }
        if self.user(username).is_none() {
            return Ok(());
        }
        let verified = self.verify(username, password, (attempt.peer, attempt.until));
        verified.await.map(|_| ())
    }

    /// Asks the operator's service. Returns `None` if there is none, or if it leaves the decision
    /// to the other methods.
    async fn ask_service(
        &self,
        credentials: &Credentials<'_>,
        attempt: &Attempt<'_>,
    ) -> Result<Option<ClientIdentity>, LoginError> {
        let Some(service) = &self.service else {
            return Ok(None);
        };
        let question = AuthQuestion::new(credentials, attempt);
        match service.ask(&question, attempt.until).await {
            Ok(AuthDecision::Allow(granted)) => by_service(*granted, credentials).map(Some),
            Ok(AuthDecision::Deny) => Err(LoginError::Denied),
            Ok(AuthDecision::Ignore) => Ok(None),
            // The failure is already logged. The client may try again when the service answers.
            Err(_) => Err(LoginError::NoAnswer),
        }
    }

    /// The password as a token, with the keys for tokens, if it looks like one.
    fn token_in<'a>(
        &self,
        password: Option<&'a Bytes>,
    ) -> Option<(Arc<TokenValidator>, &'a Bytes)> {
        let password = password.filter(|password| TokenValidator::looks_like_one(password))?;
        let tokens = self.tokens.read().clone()?;
        Some((tokens, password))
    }

    /// Returns the client id that `identity` is bound to, if it is bound.
    ///
    /// # Errors
    /// The client `asked` for another id, or has no proved user.
    pub fn client_id(
        &self,
        asked: &Text,
        identity: &ClientIdentity,
    ) -> Result<Option<Text>, LoginError> {
        match &identity.user {
            // A token may be valid for one client id only.
            _ if let IdentityProof::Token(proved, _) = &identity.proof
                && let Some(bound) = proved.client_id.as_ref().filter(|id| *id != asked) =>
            {
                let tokens = self.tokens.read().clone().unwrap_or_default();
                Err(LoginError::TokenOfOtherClient {
                    claim: tokens.demands().binding_claim().to_owned(),
                    bound: bound.to_string(),
                })
            }
            _ if !self.bind_client_id => Ok(None),
            Some(user) if asked.is_empty() || asked == user => Ok(Some(user.clone())),
            Some(_) | None => Err(LoginError::ClientIdOfOtherUser),
        }
    }

    /// Whether the proof of `identity` is still valid, and its tenant still active.
    #[must_use]
    pub fn holds(&self, identity: &ClientIdentity) -> bool {
        match (&identity.proof, &identity.user) {
            _ if self.is_of_inactive_tenant(identity) => false,
            (IdentityProof::Password(stamp), Some(user)) => {
                self.user(user).is_some_and(|user| user.stamp() == stamp)
            }
            (IdentityProof::Token(proved, _), _) => {
                let tokens = self.tokens.read();
                tokens
                    .as_ref()
                    .is_some_and(|tokens| tokens.has(&proved.key))
            }
            _ => true,
        }
    }
}

/// The identity by a verified token. A user name in CONNECT must be the token's subject.
fn by_token(
    verified: Result<ValidToken, TokenError>,
    username: Option<&Text>,
) -> Result<ClientIdentity, LoginError> {
    let proved = verified.map_err(|error| match error {
        TokenError::NoKeys => LoginError::NoKeys,
        error => LoginError::Token(error.to_string()),
    })?;
    if username.is_some_and(|username| !username.is_empty() && *username != proved.user) {
        return Err(LoginError::OtherSubject);
    }
    let expires = end_of(proved.expires).ok_or(LoginError::Expired)?;
    Ok(ClientIdentity {
        user: Some(proved.user.clone()),
        rules: None,
        proof: IdentityProof::Token(Box::new(proved), expires),
    })
}

/// Creates the identity of a client that the service allows. The user name from the service counts.
/// Without one, it is that of the certificate, or else that of CONNECT, which the service has
/// accepted.
fn by_service(
    granted: ServiceGrant,
    credentials: &Credentials<'_>,
) -> Result<ClientIdentity, LoginError> {
    let username = || credentials.username.filter(|name| !name.is_empty());
    let user = match (granted.user, credentials.certificate) {
        (Some(user), _) => Some(user),
        (None, Some(named)) => Some(named.clone()),
        (None, None) => username().map(Text::detach),
    };
    let expires = match granted.expires {
        None => None,
        Some(at) => Some(end_of(at).ok_or(LoginError::ExpiredAnswer)?),
    };
    Ok(ClientIdentity {
        user,
        rules: granted.rules.map(Arc::new),
        proof: IdentityProof::Service(expires),
    })
}

/// Converts `at` to the monotonic clock. Returns `None` if it has passed. Later changes of the
/// system clock have no effect.
fn end_of(at: SystemTime) -> Option<Instant> {
    let left = at.duration_since(SystemTime::now()).ok()?;
    Some(Instant::now() + left.min(CREDENTIAL_LIFETIME))
}

#[cfg(test)]
mod tests;
