//! The caller of the API: its user, its role and its scope.
//!
//! `request ─► guard ─► **caller** ─► handler`. A caller is proved by the API token, a named token,
//! a session, a user name with its password, a JSON Web Token, or a client certificate. Without any
//! way to prove one, all users of this machine are admins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_auth::{
    ApiProof, ApiUser, Grant, NamedToken, Role, Scope, SignInError, Tenant, VisibleRegions,
};
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_base::secret::same;
use meridian_gateways::http::HttpProblem;

use crate::Api;
use crate::access::client::ApiPeer;
use crate::access::sessions::{self, Holder, SessionClaims};
use crate::company::ldap::LdapSignIn;
use crate::company::{CompanyError, CompanyUser};

/// How long a password may wait for its turn to be verified.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the caller of an answer that lasts is proved again.
const REAUTHENTICATION_INTERVAL: Duration = Duration::from_secs(10);
/// While users or tokens of the cluster call, their node makes sure this often that it has all
/// changes of them.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node that cannot make sure of that still admits them, as during an election.
const ACCOUNTS_AGE_MAX: Duration = Duration::from_secs(30);
/// Characters of a refused user name that are logged.
const NAME_CHARS_MAX: usize = 128;
/// The answer for the token of a session that is not valid.
const SESSION_ENDED: &str = "the session has ended: sign in again";
/// The name of the user in the audit log that has the API token.
pub(crate) const API_TOKEN: &str = "api_token";
/// The same before the name of a named token.
pub(crate) const NAMED_TOKEN: &str = NamedToken::CALLER_PREFIX;

/// When a node has last made sure that it has all changes of the accounts.
#[derive(Default)]
pub struct LastCatchUp(parking_lot::Mutex<Option<Instant>>);

impl LastCatchUp {
    fn is_within(&self, age: Duration) -> bool {
        self.0.lock().is_some_and(|at| runtime::since(at) < age)
    }
}

/// See the module. The handlers get it from the guard.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// Name of the user; `None` if the API asks for no sign-in.
    pub(crate) user: Option<String>,
    pub(crate) role: Role,
    /// The session, if the request has its token.
    pub(crate) session: Option<SessionClaims>,
    /// The named token, if that is the proof.
    pub(crate) token: Option<Arc<NamedToken>>,
    scope: Scope,
}

/// A caller whose tenant is not looked up yet. [`ProvedCaller::confined`] makes a [`Caller`] of it,
/// and nothing else does.
pub(super) struct ProvedCaller {
    user: Option<String>,
    /// The rights that the proof names, which may exceed those of the tenant.
    pub(super) grant: Grant,
    session: Option<SessionClaims>,
    token: Option<Arc<NamedToken>>,
}

/// How a request proves its caller. The handlers get it from the guard.
#[derive(Clone)]
pub(crate) struct CallerProof {
    pub(crate) client: Arc<ApiPeer>,
    pub(crate) credentials: Option<RequestCredentials>,
    /// Whether the request names loopback as its host.
    pub(crate) is_local_name: bool,
    /// Whether an operator needs the route for a node that does not reach its cluster.
    pub(crate) is_for_repair: bool,
}

/// Credentials of a request.
#[derive(Clone)]
pub(crate) struct RequestCredentials {
    /// `None` for a bearer token.
    pub(crate) name: Option<String>,
    pub(crate) password: Bytes,
}

/// A proved user, with the proof that a session is bound to.
pub(crate) struct AuthenticatedUser {
    pub(super) caller: ProvedCaller,
    pub(crate) holder: Holder,
    pub(crate) secret: Vec<u8>,
    /// Fingerprint of the key that signed the JSON Web Token, if the user has one.
    pub(crate) token_key: Option<String>,
    /// When the proof expires, epoch seconds.
    pub(crate) expires_s: Option<u64>,
}

impl CallerProof {
    /// Finds the caller.
    ///
    /// A node that has not caught up with the meta group, or has lost it, may not know that the API
    /// was closed, or a user removed. Then it admits callers that depend on this only to repair it.
    pub(crate) async fn caller(&self, api: &Api) -> Result<Caller, HttpProblem> {
        let is_current = api.node.broker.auth.cluster().is_current();
        let caller = match self.known_caller(api).await {
            Err(problem) if !is_current => return Err(not_known_yet(problem)),
            found => found?,
        };
        if !is_current && caller.may_have_unknown_tenant() {
            return Err(HttpProblem::unavailable(
                "this node may lack tenants of the cluster, and the name of the user may end with \
                 one: ask another node, or use auth.api_token or a user without `@`",
            ));
        }
        let is_certain = match caller.is_of_cluster(api) {
            _ if self.is_for_repair => true,
            false => is_current || caller.user.is_some(),
            true if !is_current => false,
            true if api.last_catch_up.is_within(CATCH_UP_INTERVAL) => true,
            true => {
                let asked = runtime::now();
                if api.node.cluster.meta.catch_up().await {
                    *api.last_catch_up.0.lock() = Some(asked);
                    return self.known_caller(api).await;
                }
                api.last_catch_up.is_within(ACCOUNTS_AGE_MAX)
            }
        };
        is_certain.then_some(caller).ok_or_else(not_current)
    }

    /// Finds the caller by the accounts that this node has.
    async fn known_caller(&self, api: &Api) -> Result<Caller, HttpProblem> {
        let proved = match self.credentials.clone() {
            _ if !must_sign_in(api) && self.is_local_name => Ok(ProvedCaller::local()),
            _ if !must_sign_in(api) => Err(wrong_host()),
            Some(credentials) => find(api, &self.client, credentials).await,
            None => by_certificate(api, &self.client)
                .unwrap_or_else(|| Err(HttpProblem::unauthorised())),
        };
        proved?.confined(api)
    }

    /// Whether callers must sign in, and the request has nothing that could prove one.
    pub(crate) fn is_missing(&self, api: &Api) -> bool {
        must_sign_in(api)
            && self.credentials.is_none()
            && by_certificate(api, &self.client).is_none()
    }

    /// Returns when the caller no longer has exactly the rights of `first`. An answer that lasts,
    /// such as a stream, ends then.
    pub(crate) async fn lapsed(self, api: Arc<Api>, first: Caller) {
        loop {
            runtime::sleep(REAUTHENTICATION_INTERVAL).await;
            let caller = self.caller(&api).await;
            let is_same = caller.is_ok_and(|caller| {
                let tenants = [&caller, &first].map(|it| it.scope.tenant().map(|it| &it.name));
                caller.role == first.role
                    && caller.scope.regions() == first.scope.regions()
                    && tenants[0] == tenants[1]
            });
            if !is_same || !self.client.has_valid_certificate() {
                return;
            }
        }
    }
}

impl RequestCredentials {
    /// Reads an Authorization header: a bearer token, or a user name with a password (RFC 7617).
    ///
    /// A browser sends these by itself, to this origin only. Requests that another origin's page
    /// makes with them change nothing, and that page cannot read the answers.
    pub(crate) fn read(authorization: &str) -> Option<Self> {
        let (scheme, credentials) = authorization.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(RequestCredentials {
                name: None,
                password: Bytes::copy_from_slice(credentials.as_bytes()),
            });
        }
        let pair = scheme
            .eq_ignore_ascii_case("basic")
            .then(|| STANDARD.decode(credentials));
        let pair = Bytes::from(pair?.ok()?);
        let colon = pair.iter().position(|byte| *byte == b':')?;
        Some(RequestCredentials {
            name: Some(String::from_utf8(pair[..colon].to_vec()).ok()?),
            password: pair.slice(colon + 1..),
        })
    }
}

impl ProvedCaller {
    fn new(user: String, grant: Grant) -> Self {
        ProvedCaller {
            user: Some(user),
            grant,
            session: None,
            token: None,
        }
    }

    /// A caller on this machine, while the API asks for no sign-in.
    fn local() -> Self {
        ProvedCaller {
            user: None,
            grant: everything(),
            session: None,
            token: None,
        }
    }

    /// Finds the tenant of the caller, and leaves the caller only the regions of that tenant.
    pub(super) fn confined(self, api: &Api) -> Result<Caller, HttpProblem> {
        let accounts = api.node.broker.auth.cluster();
        let tenant = match (&self.token, &self.user) {
            (Some(token), _) => accounts.tenant_of_id(&token.name),
            (None, Some(user)) => accounts.tenant_of_user(user),
            (None, None) => None,
        };
        if let Some(tenant) = tenant.as_ref().filter(|tenant| !tenant.is_active()) {
            return Err(HttpProblem::forbidden(format!(
                "the tenant {} is suspended or removed: ask the operator of the cluster",
                tenant.name
            )));
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "each request gets its scope here"
        )]
        let scope = Scope::of_caller(self.user.as_deref(), tenant, &self.grant.regions);
        Ok(Caller {
            user: self.user,
            role: self.grant.role,
            session: self.session,
            token: self.token,
            scope,
        })
    }
}

impl Caller {
    /// Whether the caller would belong to a tenant that this node does not have.
    fn may_have_unknown_tenant(&self) -> bool {
        let named = self.user.as_deref().and_then(Tenant::name_in_user);
        self.scope.tenant().is_none() && named.is_some()
    }

    /// Whether the rights of the caller depend on a user, a token or a tenant of the cluster.
    fn is_of_cluster(&self, api: &Api) -> bool {
        let auth = &api.node.broker.auth;
        let is_user = |name: &str| auth.cluster().user(name).is_some() && !auth.is_in_file(name);
        self.token.is_some()
            || self.scope.tenant().is_some()
            || self.user.as_deref().is_some_and(is_user)
    }

    /// Counts a request against the rate of the caller's token.
    pub(crate) fn take_request(&self) -> Result<(), HttpProblem> {
        let Some(token) = &self.token else {
            return Ok(());
        };
        token.take_request(runtime::now()).map_err(|wait| {
            let (name, rate) = (&token.name, token.record.requests_per_s.unwrap_or_default());
            let detail = format!("the rate of the token {name} is {rate}/s: wait, and try again");
            HttpProblem::too_many(detail).retry_after(wait)
        })
    }

    /// The data that the caller may read and change.
    pub(crate) fn scope(&self) -> &Scope {
        &self.scope
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = HttpProblem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, HttpProblem> {
        let caller = parts.extensions.get::<Caller>().cloned();
        caller.ok_or_else(HttpProblem::unauthorised)
    }
}

fn everything() -> Grant {
    Grant::new(Role::Admin, VisibleRegions::default())
}

/// Whether callers must sign in.
pub(crate) fn must_sign_in(api: &Api) -> bool {
    !api.loopback || api.token.is_some() || api.node.broker.auth.gives_roles()
}

pub(crate) fn wrong_host() -> HttpProblem {
    HttpProblem::forbidden(
        "the Host header must be localhost or a loopback address; to serve the API under another name, set auth.api_token",
    )
    .at("Host")
}

fn not_current() -> HttpProblem {
    HttpProblem::unavailable(
        "this node may lack changes of the users and tokens of the cluster: ask another node, or see \
         `meridian cluster status`",
    )
}

/// The answer of a node that has not caught up: credentials that it refuses may be right.
pub(crate) fn not_known_yet(problem: HttpProblem) -> HttpProblem {
    match problem.status() {
        StatusCode::UNAUTHORIZED => not_current(),
        _ => problem,
    }
}

/// Finds the program that has a named token.
fn by_named_token(api: &Api, client: &ApiPeer, secret: &[u8]) -> Result<ProvedCaller, HttpProblem> {
    let Some(token) = api.node.broker.auth.cluster().token_of(secret) else {
        // The name in a damaged token might be a part of its secret.
        log_refusal(api, client, Some(NAMED_TOKEN), SignInError::Wrong);
        let detail = "the token is wrong, or was revoked";
        return Err(HttpProblem::not_authenticated(detail));
    };
    if (token.record.expires_ms).is_some_and(|end_ms| end_ms <= wall_ms()) {
        let detail = format!("the token {} has expired: create a new one", token.name);
        return Err(HttpProblem::not_authenticated(detail));
    }
    let name = format!("{NAMED_TOKEN}{}", token.name);
    let mut caller = ProvedCaller::new(name, token.record.grant.clone());
    caller.token = Some(token);
    Ok(caller)
}

/// Finds the caller that `credentials` prove.
async fn find(
    api: &Api,
    client: &ApiPeer,
    credentials: RequestCredentials,
) -> Result<ProvedCaller, HttpProblem> {
    if NamedToken::name_in(&credentials.password).is_some() {
        return by_named_token(api, client, &credentials.password);
    }
    if sessions::is_token(&credentials.password) {
        let session = sessions::read(&credentials.password);
        let holder = session.as_ref().map(|session| session.holder());
        if matches!(holder, Some(Holder::Oidc(..) | Holder::Ldap { .. })) {
            return by_company_session(api, client, &credentials.password).await;
        }
        if let Some(key) = session.as_ref().and_then(|session| session.token_key()) {
            let auth = &api.node.broker.auth;
            auth.look_for_token_key(key, runtime::now() + TURN_TIMEOUT)
                .await;
        }
        let ended = || Err(HttpProblem::not_authenticated(SESSION_ENDED));
        return by_session(api, &credentials.password).unwrap_or_else(ended);
    }
    let proved = prove(api, client, credentials).await?;
    Ok(proved.caller)
}

/// Finds the caller that a client certificate names.
fn by_certificate(api: &Api, client: &ApiPeer) -> Option<Result<ProvedCaller, HttpProblem>> {
    let name = client.user()?;
    let (_, grant) = api.node.broker.auth.api_user(name)?;
    Some(with_role(name, grant))
}

/// Returns `None` if the session has ended.
fn by_session(api: &Api, password: &[u8]) -> Option<Result<ProvedCaller, HttpProblem>> {
    let unverified = sessions::read(password)?;
    let (user, grant, secret) = match unverified.holder() {
        Holder::ApiToken => {
            let token = api.token.as_ref()?.expose().as_bytes().to_vec();
            (API_TOKEN.to_owned(), Some(everything()), token)
        }
        Holder::User(name) => {
            let (hash, grant) = api.node.broker.auth.api_user(name)?;
            (name.clone(), grant, hash.as_bytes().to_vec())
        }
        Holder::Subject(name, grant) => {
            let is_there = |key: &str| api.node.broker.auth.has_token_key(key);
            if !unverified.token_key().is_none_or(is_there) {
                return None;
            }
            (name.clone(), Some(grant.clone()), Vec::new())
        }
        Holder::Oidc(..) | Holder::Ldap { .. } => return None,
    };
    let session = unverified.verify(&api.node.cluster.meta.lock(), &secret)?;
    let caller = with_role(&user, grant);
    Some(caller.map(|caller| ProvedCaller {
        session: Some(session),
        ..caller
    }))
}

/// Finds the user of a session that has begun with an account of the company. The provider or the
/// directory is asked only after the signature is verified.
async fn by_company_session(
    api: &Api,
    client: &ApiPeer,
    token: &[u8],
) -> Result<ProvedCaller, HttpProblem> {
    let ended = || HttpProblem::not_authenticated(SESSION_ENDED);
    let refused = |error| company_problem(api, client, None, &error, SESSION_ENDED);
    let unverified = sessions::read(token).ok_or_else(ended)?;
    let holder = unverified.holder().clone();
    let key = unverified.token_key().unwrap_or_default().to_owned();
    let verify = |secret: &[u8]| unverified.verify(&api.node.cluster.meta.lock(), secret);
    let (session, caller) = match (holder, &api.company.oidc, &api.company.ldap) {
        (Holder::Oidc(name, grant), Some(oidc), _) => {
            let session = verify(&oidc.settings).ok_or_else(ended)?;
            oidc.require_key(&key).await.map_err(refused)?;
            (session, ProvedCaller::new(name, grant))
        }
        (Holder::Ldap { login, dn }, _, Some(ldap)) => {
            let session = verify(&[]).ok_or_else(ended)?;
            let entry = ldap.look_up(&login).await.map_err(refused)?;
            // The name belongs to another person now.
            if entry.dn != dn {
                return Err(ended());
            }
            (session, company_caller(entry.user, "auth.ldap")?)
        }
        _ => return Err(ended()),
    };
    Ok(ProvedCaller {
        session: Some(session),
        ..caller
    })
}

/// Proves a user by the API token, a password or a JSON Web Token.
pub(crate) async fn prove(
    api: &Api,
    client: &ApiPeer,
    credentials: RequestCredentials,
) -> Result<AuthenticatedUser, HttpProblem> {
    let RequestCredentials { name, password } = credentials;
    if let Some(token) = &api.token
        && same(token.expose().as_bytes(), &password)
    {
        return Ok(AuthenticatedUser {
            caller: ProvedCaller::new(API_TOKEN.to_owned(), everything()),
            holder: Holder::ApiToken,
            secret: password.to_vec(),
            token_key: None,
            expires_s: None,
        });
    }
    let until = runtime::now() + TURN_TIMEOUT;
    let auth = &api.node.broker.auth;
    if let (Some(ldap), Some(login)) = (&api.company.ldap, &name)
        && !auth.is_local(login, &password)
    {
        return by_directory(api, client, ldap, login, &password).await;
    }
    let signed_in = auth.sign_in(name.as_deref(), password, client.address, until);
    let user = signed_in.await.map_err(|error| {
        log_refusal(api, client, name.as_deref(), error);
        match error {
            SignInError::Wrong => HttpProblem::not_authenticated(error.to_string()),
            SignInError::Busy | SignInError::NoKeys => HttpProblem::unavailable(error.to_string()),
        }
    })?;
    let ApiUser { name, grant, proof } = user;
    let caller = with_role(&name, grant)?;
    Ok(match proof {
        ApiProof::Password(hash) => AuthenticatedUser {
            caller,
            holder: Holder::User(name),
            secret: hash.as_bytes().to_vec(),
            token_key: None,
            expires_s: None,
        },
        ApiProof::Token { expires, key } => {
            let since = expires.duration_since(std::time::UNIX_EPOCH);
            AuthenticatedUser {
                holder: Holder::Subject(name, caller.grant.clone()),
                caller,
                secret: Vec::new(),
                token_key: Some(key),
                expires_s: Some(since.map_or(0, |since| since.as_secs())),
            }
        }
    })
}

async fn by_directory(
    api: &Api,
    client: &ApiPeer,
    ldap: &LdapSignIn,
    login: &str,
    password: &[u8],
) -> Result<AuthenticatedUser, HttpProblem> {
    let wrong = SignInError::Wrong.to_string();
    let entry = ldap.prove(login, password, client.address.ip()).await;
    let entry = entry.map_err(|error| company_problem(api, client, Some(login), &error, &wrong))?;
    Ok(AuthenticatedUser {
        caller: company_caller(entry.user, "auth.ldap")?,
        holder: Holder::Ldap {
            login: login.to_owned(),
            dn: entry.dn,
        },
        secret: Vec::new(),
        token_key: None,
        expires_s: None,
    })
}

/// The caller for a user of the provider or the directory that `section` configures.
pub(super) fn company_caller(
    user: CompanyUser,
    section: &str,
) -> Result<ProvedCaller, HttpProblem> {
    let CompanyUser { name, grant } = user;
    match grant {
        Some(grant) => Ok(ProvedCaller::new(name, grant)),
        None => Err(HttpProblem::forbidden(format!(
            "user {name} is in no group that has a role: an administrator adds the user to a group of {section}.roles"
        ))),
    }
}

/// Logs the reason why a person is not proved, and returns the answer, which does not tell it.
/// `if_refused` is the text for wrong credentials.
pub(super) fn company_problem(
    api: &Api,
    client: &ApiPeer,
    name: Option<&str>,
    error: &CompanyError,
    if_refused: &str,
) -> HttpProblem {
    log_refusal(api, client, name, error);
    match error {
        CompanyError::Refused(_) => HttpProblem::not_authenticated(if_refused),
        CompanyError::Locked(wait) => {
            let detail = format!(
                "{error}: try again in {} min",
                wait.as_secs().div_ceil(60).max(1)
            );
            HttpProblem::too_many(detail).retry_after(*wait)
        }
        CompanyError::Unavailable(_) => HttpProblem::unavailable(
            "the company's sign-in server gives no usable answer: try again later, or sign in as a local user; the \
             log of the node has the reason",
        ),
    }
}

fn with_role(name: &str, grant: Option<Grant>) -> Result<ProvedCaller, HttpProblem> {
    let grant = grant.ok_or_else(|| {
        HttpProblem::forbidden(format!(
            "user {name} has no role, which the HTTP API requires: an administrator gives one with `meridian user role \
             {name} viewer`, or in the claim auth.jwt_role_claim of a token"
        ))
    })?;
    Ok(ProvedCaller::new(name.to_owned(), grant))
}

fn log_refusal(api: &Api, client: &ApiPeer, name: Option<&str>, error: impl std::fmt::Display) {
    let Some(left_out) = api.node.broker.refusals.take() else {
        return;
    };
    let name: String = name.unwrap_or("-").chars().take(NAME_CHARS_MAX).collect();
    tracing::warn!(user = name, address = %client.address, left_out, "Refused a sign-in to the HTTP API: {error}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_a_bearer_token_or_a_user_with_a_password() {
        let read = |header| {
            let read = RequestCredentials::read(header)?;
            let password = String::from_utf8(read.password.to_vec()).unwrap();
            Some((read.name, password))
        };
        assert_eq!(read("Bearer a:b"), Some((None, "a:b".to_owned())));
        // "anna:a:b"
        let anna = (Some("anna".to_owned()), "a:b".to_owned());
        assert_eq!(read("basic YW5uYTphOmI="), Some(anna));
        for none in ["", "Bearer", "Basic ?", "Basic YW5uYQ==", "Digest x"] {
            assert_eq!(read(none), None, "{none}");
        }
    }
}
