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

use super::provider::ProviderEndpoints;
use super::{CompanyError, CompanyUser, is_name};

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
            config.groups_claim,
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
    ) -> Result<(CompanyUser, String), CompanyError> {
        if !same(
            returned.state.as_bytes(),
            state_of(&returned.verifier).as_bytes(),
        ) {
            return Err(CompanyError::refused(
                "the state is that of another sign-in",
            ));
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
        let IdToken { mut claims, key } = self.keys.verify(&tokens.id_token, until).await?;
        let config = &self.config;
        check_recipient(&claims, &config.client_id, &nonce)?;
        let wanted = [&config.name_claim, &config.groups_claim];
        if wanted
            .iter()
            .any(|name| claim_texts(&claims, name).is_empty())
        {
            let ask = |turn| endpoints.user_info(&tokens.access_token, turn);
            if let Some(user_info) = self.request(ask).await? {
                claims = merged(claims, user_info)?;
            }
        }
        self.problems.resolve(PROBLEM, "");
        let names = [config.name_claim.as_str(), "sub"].map(|name| claim_texts(&claims, name));
        let name = names.into_iter().flatten().find(|name| is_name(name));
        let name = name.ok_or_else(|| CompanyError::refused("the ID token has no valid name"))?;
        let user = CompanyUser {
            name: format!("oidc:{name}"),
            grant: (config.grants).grant(&claim_texts(&claims, &config.groups_claim)),
        };
        Ok((user, key))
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
        let turn = Arc::clone(&self.turns).acquire_owned();
        let Ok(Ok(turn)) = runtime::timeout(WAIT_TIMEOUT, turn).await else {
            let reason = "too many sign-ins wait for the identity provider";
            return Err(CompanyError::Unavailable(reason.to_owned()));
        };
        let answer = request(turn).await;
        if let Err(CompanyError::Unavailable(reason)) = &answer {
            let next_step = "check the provider, and [auth.oidc]".to_owned();
            self.problems.report(PROBLEM, "", reason.clone(), next_step);
        }
        answer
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

/// The claims of an ID token, and those that it lacks from `user_info` (OpenID Connect Core
/// §5.3.2).
fn merged(
    claims: Map<String, Value>,
    mut user_info: Map<String, Value>,
) -> Result<Map<String, Value>, CompanyError> {
    if user_info.get("sub") != claims.get("sub") {
        return Err(CompanyError::refused(
            "the user info is about another user (sub)",
        ));
    }
    user_info.extend(claims);
    Ok(user_info)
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

    #[test]
    fn user_info_adds_claims_of_the_same_subject_only() {
        let token = claims(&json!({ "sub": "1", "name": "ann" }));
        let user_info = |sub: &str| claims(&json!({ "sub": sub, "name": "bob", "groups": "a" }));
        let all = merged(token.clone(), user_info("1")).unwrap();
        assert_eq!(
            all,
            claims(&json!({ "sub": "1", "name": "ann", "groups": "a" }))
        );
        assert!(merged(token, user_info("2")).is_err());
    }
}
