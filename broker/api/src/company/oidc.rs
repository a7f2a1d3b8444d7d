//! The authorization code flow of OpenID Connect, with PKCE (RFC 7636).
//!
//! A node keeps nothing between the two steps. The browser keeps one secret, the verifier; the
//! challenge, the state and the nonce are hashes of it. So any node can finish a sign-in, and a
//! code is useless in another browser.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_auth::{IdToken, IdTokenError, IdTokenKeys, claim_texts};
use meridian_base::problems::Problems;
use meridian_base::runtime;
use meridian_base::secret::same;
use meridian_config::OidcConfig;
use meridian_node::node::Node;
use ring::digest;
use serde_json::{Map, Value, json};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use super::claims::UserClaims;
use super::provider::ProviderEndpoints;
use super::{CompanyError, CompanyUser, logged};

/// Requests to the provider at one time.
const REQUESTS_MAX: usize = 8;
/// How long a request waits for its turn, or for new keys.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the description of the provider is used.
const DESCRIPTION_LIFETIME: Duration = Duration::from_secs(60);
/// Pause after a failure to read it. Any client can begin a sign-in.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Code of the problem while the provider gives no usable answer.
const PROBLEM: &str = "oidc";

type Discovered = Result<Arc<ProviderEndpoints>, CompanyError>;

/// See the module.
pub(crate) struct OidcSignIn {
    pub(crate) config: Arc<OidcConfig>,
    /// The settings that decide the rights of a session. Its signature covers them.
    pub(crate) settings: Vec<u8>,
    keys: IdTokenKeys,
    problems: Problems,
    turns: Arc<Semaphore>,
    /// The last result, and the time until which it counts.
    endpoints: Mutex<Option<(Discovered, Instant)>>,
    /// The task that fetches the keys. It ends when the API is dropped.
    _key_refresh: JoinSet<()>,
}

/// The values with which a browser has come back from the provider.
pub(crate) struct ReturnedCode {
    pub(crate) code: String,
    pub(crate) state: String,
    pub(crate) verifier: String,
    pub(crate) redirect_url: String,
}

/// Why a code begins no session. The user may read the texts about groups.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OidcError {
    #[error(transparent)]
    NotProved(#[from] CompanyError),
    #[error(
        "the provider has left out the groups of user {name}, because they are too many: an \
         administrator lets it send only the groups that are assigned to the application, or uses \
         app roles with auth.oidc.groups_claim = \"roles\""
    )]
    TooManyGroups { name: String },
    #[error(
        "the ID token has no groups in `{claims}`, and the provider gives no user info: an \
         administrator adds that claim to the ID token, or corrects auth.oidc.groups_claim"
    )]
    NoGroups { claims: String },
}

impl OidcSignIn {
    pub(super) fn start(config: Arc<OidcConfig>, node: &Node, data_dir: &Path) -> Self {
        let problems = node.cluster.problems.clone();
        let provider = Arc::clone(&config.provider);
        let (keys, refresh) = IdTokenKeys::new(provider, data_dir, problems.clone());
        let mut key_refresh = JoinSet::new();
        key_refresh.spawn(refresh);
        let settings = json!([
            config.issuer,
            config.client_id,
            config.groups_claims.join(","),
            config.grants
        ]);
        OidcSignIn {
            config,
            settings: settings.to_string().into_bytes(),
            keys,
            _key_refresh: key_refresh,
            problems,
            turns: Arc::new(Semaphore::new(REQUESTS_MAX)),
            endpoints: Mutex::default(),
        }
    }

    /// The address at which the browser that keeps `verifier` signs in.
    pub(crate) async fn authorization_url(
        &self,
        verifier: &str,
        redirect_url: &str,
    ) -> Result<String, CompanyError> {
        let endpoints = self.endpoints().await?;
        let url = endpoints.authorization.url();
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.config.client_id)
            .append_pair("redirect_uri", redirect_url)
            .append_pair("scope", &self.config.scope)
            .append_pair("state", &state_of(verifier))
            .append_pair("nonce", &nonce_of(verifier))
            .append_pair("code_challenge", &hash(verifier))
            .append_pair("code_challenge_method", "S256")
            .finish();
        let glue = if url.query().is_some() { '&' } else { '?' };
        Ok(format!("{url}{glue}{query}"))
    }

    /// The user that a code proves, and the fingerprint of the key that has signed its ID token.
    pub(crate) async fn prove(
        &self,
        returned: ReturnedCode,
    ) -> Result<(CompanyUser, String), OidcError> {
        if !same(
            returned.state.as_bytes(),
            state_of(&returned.verifier).as_bytes(),
        ) {
            return Err(CompanyError::refused("the state is that of another sign-in").into());
        }
        let nonce = nonce_of(&returned.verifier);
        let endpoints = self.endpoints().await?;
        let form = [
            ("code", returned.code.as_str()),
            ("code_verifier", returned.verifier.as_str()),
            ("redirect_uri", returned.redirect_url.as_str()),
        ];
        let redeem = |turn| endpoints.redeem(&self.config, &form, turn);
        let tokens = self.request(redeem).await?;
        let until = runtime::now() + WAIT_TIMEOUT;
        let verified = self.keys.verify(&tokens.id_token, until).await;
        let IdToken { claims, key } = verified.map_err(CompanyError::from)?;
        let config = &self.config;
        check_recipient(&claims, &config.client_id, &nonce)?;
        let mut claims = UserClaims(claims);
        self.complete(&mut claims, &endpoints, &tokens.access_token)
            .await?;
        self.problems.resolve(PROBLEM, "");
        Ok((self.user_of(&claims)?, key))
    }

    /// Asks for the user info if the ID token lacks a claim. AD FS refuses that request, so its
    /// failure ends the sign-in only if the token says nothing about groups.
    async fn complete(
        &self,
        claims: &mut UserClaims,
        endpoints: &ProviderEndpoints,
        access_token: &str,
    ) -> Result<(), OidcError> {
        let wanted = &self.config.groups_claims;
        let has = |claim: &String| !claims.groups(claim).is_empty();
        if wanted.iter().all(has) && claims.name(&self.config.name_claim).is_some() {
            return Ok(());
        }
        let can_decide = wanted
            .iter()
            .any(|claim| has(claim) || claims.is_left_out(claim));
        match endpoints.user_info(access_token, self.turn().await?).await {
            Ok(Some(user_info)) => claims.add(user_info)?,
            Ok(None) => {}
            Err(error) if can_decide => {
                tracing::info!(%error, "A sign-in continues without the user info");
            }
            Err(error) => {
                let failure = OidcError::NoGroups {
                    claims: wanted.join(", "),
                };
                self.report(format!("{error}; {failure}"));
                return Err(failure);
            }
        }
        Ok(())
    }

    fn user_of(&self, claims: &UserClaims) -> Result<CompanyUser, OidcError> {
        let name = claims.name(&self.config.name_claim).or(claims.name("sub"));
        let name = name.ok_or_else(|| CompanyError::refused("the ID token has no valid name"))?;
        let (name, wanted) = (format!("oidc:{name}"), &self.config.groups_claims);
        let groups = wanted.iter().flat_map(|claim| claims.groups(claim));
        let groups = Vec::from_iter(groups.map(str::to_owned));
        let grant = self.config.grants.grant(&groups);
        if grant.is_none() {
            tracing::warn!(
                user = name,
                claims = logged(&Vec::from_iter(claims.0.keys().cloned())),
                groups = logged(&groups),
                "No group of the user is in auth.oidc.roles"
            );
            if wanted.iter().any(|claim| claims.is_left_out(claim)) {
                return Err(OidcError::TooManyGroups { name });
            }
        }
        Ok(CompanyUser { name, grant })
    }

    /// Requires that the provider still has the key of a session.
    pub(crate) async fn require_key(&self, fingerprint: &str) -> Result<(), CompanyError> {
        let until = runtime::now() + WAIT_TIMEOUT;
        Ok(self.keys.require(fingerprint, until).await?)
    }

    async fn endpoints(&self) -> Discovered {
        let mut last = self.endpoints.lock().await;
        if let Some((discovered, until)) = &*last
            && runtime::now() < *until
        {
            return discovered.clone();
        }
        let discover = |turn| ProviderEndpoints::discover(&self.config, turn);
        let discovered = self.request(discover).await.map(Arc::new);
        let lifetime = match discovered.is_ok() {
            true => DESCRIPTION_LIFETIME,
            false => RETRY_DELAY,
        };
        *last = Some((discovered.clone(), runtime::now() + lifetime));
        discovered
    }

    /// Makes a request in its turn, and reports a failure of the provider to the operator.
    async fn request<T, F: Future<Output = Result<T, CompanyError>>>(
        &self,
        request: impl FnOnce(OwnedSemaphorePermit) -> F,
    ) -> Result<T, CompanyError> {
        let answer = request(self.turn().await?).await;
        if let Err(CompanyError::Unavailable(reason)) = &answer {
            self.report(reason.clone());
        }
        answer
    }

    async fn turn(&self) -> Result<OwnedSemaphorePermit, CompanyError> {
        let turn = Arc::clone(&self.turns).acquire_owned();
        let Ok(Ok(turn)) = runtime::timeout(WAIT_TIMEOUT, turn).await else {
            let reason = "too many sign-ins wait for the identity provider";
            return Err(CompanyError::Unavailable(reason.to_owned()));
        };
        Ok(turn)
    }

    fn report(&self, reason: String) {
        let next_step = "check the provider, and [auth.oidc]".to_owned();
        self.problems.report(PROBLEM, "", reason, next_step);
    }
}

impl From<IdTokenError> for CompanyError {
    fn from(error: IdTokenError) -> Self {
        match error {
            IdTokenError::Refused(_) => CompanyError::Refused(error.to_string()),
            IdTokenError::NoKeys => CompanyError::Unavailable(error.to_string()),
        }
    }
}

/// The state with which the browser that keeps `verifier` must come back.
pub(crate) fn state_of(verifier: &str) -> String {
    hash(&format!("state {verifier}"))
}

fn nonce_of(verifier: &str) -> String {
    hash(&format!("nonce {verifier}"))
}

fn hash(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, text.as_bytes()))
}

/// Requires an ID token for this client and this sign-in (OpenID Connect Core §3.1.3.7).
fn check_recipient(
    claims: &Map<String, Value>,
    client_id: &str,
    nonce: &str,
) -> Result<(), CompanyError> {
    let is_for_client = match claims.get("azp") {
        Some(party) => party.as_str() == Some(client_id),
        None => claim_texts(claims, "aud") == [client_id],
    };
    let found = claims.get("nonce").and_then(Value::as_str);
    if !is_for_client {
        Err(CompanyError::refused(
            "the ID token is for another client (azp, aud)",
        ))
    } else if !found.is_some_and(|found| same(found.as_bytes(), nonce.as_bytes())) {
        Err(CompanyError::refused(
            "the ID token is for another sign-in (nonce)",
        ))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(value: &Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn an_id_token_counts_only_for_its_client_and_its_nonce() {
        for (token, is_right) in [
            (json!({ "aud": "m", "nonce": "n" }), true),
            (json!({ "aud": ["m", "x"], "azp": "m", "nonce": "n" }), true),
            (json!({ "aud": ["m", "x"], "nonce": "n" }), false),
            (json!({ "aud": "m", "azp": "x", "nonce": "n" }), false),
            (json!({ "aud": "m", "nonce": "other" }), false),
            (json!({ "aud": "m" }), false),
        ] {
            let checked = check_recipient(&claims(&token), "m", "n");
            assert_eq!(checked.is_ok(), is_right, "{token}");
        }
    }
}
