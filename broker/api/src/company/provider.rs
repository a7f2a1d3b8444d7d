//! The requests to an OpenID Connect provider. Each keeps its turn until it ends.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_base::runtime;
use meridian_config::OidcConfig;
use meridian_sinks::http::{
    HttpClient, HttpClientLimits, HttpTarget, OutgoingRequest, ServerAnswer, reason,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::sync::OwnedSemaphorePermit;
use ureq::http::{StatusCode, header};

use super::CompanyError;

const LIMITS: HttpClientLimits = HttpClientLimits {
    timeout: Duration::from_secs(5),
    idle_max: 0,
    answer_bytes_max: 1 << 20,
};

/// The members of a provider's description that are needed (OpenID Connect Discovery §3).
#[derive(Deserialize)]
struct ProviderDescription {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

/// The addresses of a provider.
pub(super) struct ProviderEndpoints {
    pub(super) authorization: HttpTarget,
    token: HttpTarget,
    user_info: Option<HttpTarget>,
    /// Whether the provider takes the client's secret only in the body.
    wants_secret_in_body: bool,
}

/// The answer for a code (OpenID Connect Core §3.1.3.3).
#[derive(Deserialize)]
pub(super) struct IssuedTokens {
    pub(super) id_token: String,
    pub(super) access_token: String,
}

/// RFC 6749 §5.2.
#[derive(Deserialize)]
struct TokenRefusal {
    error: String,
}

impl ProviderEndpoints {
    /// Reads the description of the provider.
    pub(super) async fn discover(
        config: &OidcConfig,
        turn: OwnedSemaphorePermit,
    ) -> Result<Self, CompanyError> {
        let from = config.provider.address.target();
        let description: ProviderDescription = get(from, None, turn).await?;
        // OpenID Connect Discovery §4.3.
        if description.issuer != config.issuer {
            let issuer = description.issuer;
            let detail = format!("it names the issuer {issuer:?}: write this as auth.oidc.issuer");
            return Err(failed(from, detail));
        }
        let endpoint = |url: &str| {
            let target = HttpTarget::new(url, from.ca());
            let target = target.and_then(HttpTarget::with_cleartext_on_loopback);
            let is_as_safe = |target: &HttpTarget| is_encrypted(target) || !is_encrypted(from);
            let target = target.ok().filter(is_as_safe);
            target.ok_or_else(|| failed(from, format!("{url:?} is no allowed https:// address")))
        };
        let methods = &description.token_endpoint_auth_methods_supported;
        let has = |wanted: &str| methods.iter().any(|method| method == wanted);
        let user_info = description.userinfo_endpoint.as_deref();
        Ok(ProviderEndpoints {
            authorization: endpoint(&description.authorization_endpoint)?,
            token: endpoint(&description.token_endpoint)?,
            user_info: user_info.map(endpoint).transpose()?,
            wants_secret_in_body: has("client_secret_post") && !has("client_secret_basic"),
        })
    }

    /// Exchanges a code for tokens (RFC 6749 §4.1.3). `form` has the parameters of the code.
    pub(super) async fn redeem(
        &self,
        config: &Arc<OidcConfig>,
        form: &[(&str, &str)],
        turn: OwnedSemaphorePermit,
    ) -> Result<IssuedTokens, CompanyError> {
        let target = &self.token;
        let settings = Arc::clone(config);
        let read_secret = move || settings.client_secret.as_ref().map(|secret| secret.read());
        let secret = runtime::blocking(read_secret).await;
        let secret = secret.transpose().map_err(|error| failed(target, error))?;
        let request = self.token_request(&config.client_id, secret, form);
        let request =
            request.read_body_if(|status| status.is_success() || status.is_client_error());
        let answer = send(target, request, turn).await?;
        let status = answer.status;
        if !status.is_client_error() {
            return read(target, success(target, answer)?);
        }
        // The description of the error may quote the code.
        let TokenRefusal { error } = read(target, answer)?;
        let detail = format!("it answered {status}{}", reason(&error));
        let is_about_client = status == StatusCode::UNAUTHORIZED || error.ends_with("_client");
        Err(match is_about_client {
            true => failed(target, format!("{detail}; check client_id and its secret")),
            false => CompanyError::Refused(format!("the provider refuses the code: {detail}")),
        })
    }

    fn token_request(
        &self,
        client_id: &str,
        secret: Option<String>,
        form: &[(&str, &str)],
    ) -> OutgoingRequest {
        let mut body = form_urlencoded::Serializer::new(String::new());
        body.append_pair("grant_type", "authorization_code");
        body.extend_pairs(form);
        let url = self.token.url();
        let post = |body| OutgoingRequest::post(url, "application/x-www-form-urlencoded", body);
        match secret {
            Some(secret) if !self.wants_secret_in_body => {
                // RFC 6749 §2.3.1.
                let encoded = |text: &str| -> String {
                    form_urlencoded::byte_serialize(text.as_bytes()).collect()
                };
                let pair = format!("{}:{}", encoded(client_id), encoded(&secret));
                let basic = format!("Basic {}", STANDARD.encode(pair));
                post(body.finish()).header(header::AUTHORIZATION, basic)
            }
            secret => {
                body.append_pair("client_id", client_id);
                body.extend_pairs(secret.map(|secret| ("client_secret", secret)));
                post(body.finish())
            }
        }
    }

    /// The claims that the provider tells apart from the ID token (OpenID Connect Core §5.3).
    pub(super) async fn user_info(
        &self,
        access_token: &str,
        turn: OwnedSemaphorePermit,
    ) -> Result<Option<Map<String, Value>>, CompanyError> {
        match &self.user_info {
            Some(target) => get(target, Some(access_token), turn).await.map(Some),
            None => Ok(None),
        }
    }
}

fn is_encrypted(target: &HttpTarget) -> bool {
    target.url().scheme_str() == Some("https")
}

fn failed(target: &HttpTarget, detail: impl std::fmt::Display) -> CompanyError {
    CompanyError::Unavailable(format!(
        "the identity provider {}: {detail}",
        target.place()
    ))
}

async fn send(
    target: &HttpTarget,
    request: OutgoingRequest,
    turn: OwnedSemaphorePermit,
) -> Result<ServerAnswer, CompanyError> {
    let request = request.header(header::ACCEPT, "application/json");
    let client = HttpClient::new(target, LIMITS);
    let answer = client.send(request.holding(Arc::new(turn))).await;
    answer.map_err(|error| failed(target, error))
}

async fn get<T: DeserializeOwned>(
    target: &HttpTarget,
    token: Option<&str>,
    turn: OwnedSemaphorePermit,
) -> Result<T, CompanyError> {
    let mut request = OutgoingRequest::get(target.url()).read_body_if(StatusCode::is_success);
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    let answer = send(target, request, turn).await?;
    read(target, success(target, answer)?)
}

fn success(target: &HttpTarget, answer: ServerAnswer) -> Result<ServerAnswer, CompanyError> {
    match answer.status {
        status if status.is_success() => Ok(answer),
        status => Err(failed(target, format!("it answered {status}"))),
    }
}

fn read<T: DeserializeOwned>(target: &HttpTarget, answer: ServerAnswer) -> Result<T, CompanyError> {
    let status = answer.status;
    let body = answer.into_body().map_err(|error| failed(target, error))?;
    // The message of the parser might quote a token.
    let unexpected = |_| {
        failed(
            target,
            format!("its answer ({status}) lacks the expected JSON"),
        )
    };
    serde_json::from_slice(&body).map_err(unexpected)
}
