//! Signs in to the HTTP API, with the users and the tokens of MQTT clients.
//!
//! `Authorization header, POST session ─► **sign-in** ─► role`. A device has a user, too. So a user
//! without a role is proved all the same, and may do nothing there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Instant, SystemTime};

use bytes::Bytes;

use super::tokens::{TokenError, ValidToken};
use super::{Authenticator, Grant, LoginError, Role, TokenValidator};

/// A proved user of the HTTP API.
#[derive(Debug, Clone)]
pub struct ApiUser {
    /// Name of the user.
    pub name: String,
    /// Role and regions. `None` if the user has no role.
    pub grant: Option<Grant>,
    /// Proof of the user.
    pub proof: ApiProof,
}

/// Proof of a user of the HTTP API.
#[derive(Debug, Clone)]
pub enum ApiProof {
    /// The password with this stamp, which changes with the password.
    Password(Arc<str>),
    /// A token.
    Token {
        /// Time until which it is valid.
        expires: SystemTime,
        /// Fingerprint of its key, for [`Authenticator::has_token_key`].
        key: String,
    },
}

/// Why a sign-in failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SignInError {
    /// The user, the password or the token is wrong.
    #[error("the user name, the password or the token is wrong")]
    Wrong,
    /// Too many passwords are being verified.
    #[error("too many passwords are being verified: try again in a moment")]
    Busy,
    /// The key of the token is not known, and its provider does not answer.
    #[error(
        "the key of the token is not known, and the identity provider's keys cannot be fetched"
    )]
    NoKeys,
}

impl Authenticator {
    /// Sets the highest role that a group of the company gives, if there is one.
    #[must_use]
    pub fn with_company_role(mut self, highest: Option<Role>) -> Self {
        self.company_role = highest;
        self
    }

    /// Whether [`Authenticator::sign_in`] decides about these credentials, and no directory: the
    /// name is that of a local user, or the password is a token.
    #[must_use]
    pub fn is_local(&self, name: &str, password: &Bytes) -> bool {
        self.user(name).is_some() || self.token_in(Some(password)).is_some()
    }

    /// Whether a user or a token can have a role, or a user had one since the node started.
    ///
    /// Without this, the HTTP API is open to all users of the machine. When the last user with a
    /// role is removed, or the users file is emptied by mistake, it must not open.
    #[must_use]
    pub fn gives_roles(&self) -> bool {
        let users = self.users.read().clone();
        let tokens = self.tokens.read().clone();
        users.is_some_and(|users| users.has_grants())
            || self.had_roles.load(Ordering::Relaxed)
            || self.company_role.is_some()
            || self.cluster.requires_sign_in()
            || tokens.is_some_and(|tokens| tokens.demands().grants.role.is_some())
    }

    /// Whether the users file has an admin whose name `counts`, or a provider or a directory can
    /// make one.
    #[must_use]
    pub fn has_configured_admin(&self, counts: impl Fn(&str) -> bool) -> bool {
        let users = self.users.read().clone();
        let tokens = self.tokens.read().clone();
        users.is_some_and(|users| users.has_admin(counts))
            || self.company_role == Some(Role::Admin)
            || tokens.is_some_and(|tokens| tokens.demands().grants.role.is_some())
    }

    /// The stamp of the password, and the grant of a user.
    #[must_use]
    pub fn api_user(&self, name: &str) -> Option<(Arc<str>, Option<Grant>)> {
        let user = self.user(name)?;
        Some((Arc::clone(user.stamp()), user.grant))
    }

    /// Whether tokens may still be signed with the key that has this fingerprint.
    #[must_use]
    pub fn has_token_key(&self, fingerprint: &str) -> bool {
        let tokens = self.tokens.read().clone();
        tokens.is_some_and(|tokens| tokens.has_key(fingerprint))
    }

    /// Proves a user by its password, or by a token in the place of the password. A bearer token
    /// has no user name. Waits until `until` for its turn.
    ///
    /// # Errors
    /// [`SignInError`].
    pub async fn sign_in(
        &self,
        name: Option<&str>,
        password: Bytes,
        peer: SocketAddr,
        until: Instant,
    ) -> Result<ApiUser, SignInError> {
        let tokens = self.tokens.read().clone();
        if let Some(tokens) = tokens
            && TokenValidator::looks_like_one(&password)
        {
            return by_token(self.verify_token(tokens, &password, until).await, name);
        }
        let name = name.ok_or(SignInError::Wrong)?;
        let user = self.verify(name, &password, (peer, until)).await;
        let user = user.map_err(|error| match error {
            LoginError::Busy => SignInError::Busy,
            _ => SignInError::Wrong,
        })?;
        Ok(ApiUser {
            name: name.to_owned(),
            proof: ApiProof::Password(Arc::clone(user.stamp())),
            grant: user.grant,
        })
    }
}

fn by_token(
    verified: Result<ValidToken, TokenError>,
    name: Option<&str>,
) -> Result<ApiUser, SignInError> {
    let proved = verified.map_err(|error| {
        tracing::debug!(%error, "Token refused");
        match error {
            TokenError::NoKeys => SignInError::NoKeys,
            _ => SignInError::Wrong,
        }
    })?;
    let user = proved.user.as_str();
    if name.is_some_and(|name| !name.is_empty() && name != user) {
        return Err(SignInError::Wrong);
    }
    Ok(ApiUser {
        name: user.to_owned(),
        grant: proved.grant,
        proof: ApiProof::Token {
            expires: proved.expires,
            key: proved.key.fingerprint(),
        },
    })
}
