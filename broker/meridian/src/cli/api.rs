//! Calls a node's HTTP API, and prints the answers.

use std::path::PathBuf;
use std::sync::{Once, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use meridian_gateways::listener::is_loopback_name;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use ureq::http::Response;
use ureq::{Body, BodyReader};

use super::CommandResult;
use super::terminal::{printable, printable_json};
use super::tls::api_tls;

/// Time limit for an answer. The longest one is that of `shard verify`, which reads all data of the
/// nodes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);
/// Time limit for a backup.
const STREAM_TIMEOUT: Duration = Duration::from_secs(86_400);

/// Address and token of the HTTP API.
#[derive(Debug, Args)]
pub(super) struct ApiArgs {
    /// Address of the node's HTTP API
    #[arg(long, default_value = "http://127.0.0.1:18083", env = "MERIDIAN_API", value_parser = api_url)]
    api: String,
    /// Token for the API: a named token, auth.api_token, or a JSON Web Token. Other users of this
    /// machine can see the arguments of a command, so prefer the environment variable
    #[arg(long, env = "MERIDIAN_API_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// User name for the API, instead of a token. The password comes from the environment variable
    /// MERIDIAN_PASSWORD, or is asked for
    #[arg(long, env = "MERIDIAN_API_USER")]
    api_user: Option<String>,
    /// Authority of the API's certificate, PEM, for an address with https://. Default: the
    /// authorities of the system
    #[arg(
        id = "api_ca",
        long = "ca",
        value_name = "FILE",
        env = "MERIDIAN_API_CA"
    )]
    ca: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Adds `http://` to an address of this machine. For another machine the operator decides whether
/// the token may travel without encryption.
fn api_url(text: &str) -> Result<String, String> {
    match text.split_once("://") {
        Some((scheme, rest)) => match scheme.to_ascii_lowercase().as_str() {
            scheme @ ("http" | "https") => Ok(format!("{scheme}://{rest}")),
            _ => Err("must begin with http:// or https://".to_owned()),
        },
        None => {
            let url = format!("http://{text}");
            let parsed = url.parse::<ureq::http::Uri>().ok();
            match parsed.is_some_and(|parsed| parsed.authority().is_some_and(is_loopback_name)) {
                true => Ok(url),
                false => Err(format!("write https://{text}, or {url} without encryption")),
            }
        }
    }
}

/// Formats a value for people.
pub(super) fn display(value: &impl Serialize) -> String {
    match json!(value) {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(&text),
        other => printable_json(&other.to_string()),
    }
}

/// Percent-encodes characters that a path or a query cannot have (RFC 3986 §2.3).
pub(super) fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~,".contains(&byte);
    text.bytes()
        .map(|byte| {
            if plain(byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

impl ApiArgs {
    /// The API of a node on this machine.
    pub(super) fn at(api: String) -> ApiArgs {
        ApiArgs {
            api,
            token: None,
            api_user: None,
            ca: None,
            json: false,
        }
    }

    /// Whether the node reports that it serves.
    pub(super) fn is_ready(&self) -> bool {
        self.call("GET", "/readyz", None).is_ok()
    }

    pub(super) fn get(&self, path: &str) -> Result<Value, String> {
        self.ask("GET", path)
    }

    /// The same, but `None` if the answer has the status `absent`.
    pub(super) fn get_unless(&self, path: &str, absent: u16) -> Result<Option<Value>, String> {
        let (url, response) = self.respond("GET", path, None, REQUEST_TIMEOUT)?;
        let status = response.status();
        let text = text_of(&url, response)?;
        if status == absent {
            return Ok(None);
        }
        if !status.is_success() {
            return Err(described(&text));
        }
        serde_json::from_str(&text)
            .map_err(|error| format!("{url}: the answer is not valid JSON: {error}"))
    }

    /// Returns the text of an answer that is not JSON.
    pub(super) fn text(&self, path: &str) -> Result<String, String> {
        self.call("GET", path, None)
    }

    /// Sends a request without a body, and reads the JSON of the answer.
    pub(super) fn ask(&self, method: &str, path: &str) -> Result<Value, String> {
        let text = self.call(method, path, None)?;
        serde_json::from_str(&text)
            .map_err(|error| format!("{}{path}: the answer is not valid JSON: {error}", self.api))
    }

    /// Reads all pages of a list.
    pub(super) fn list(&self, path: &str) -> Result<Value, String> {
        let mut answer = self.get(path)?;
        while let Some(cursor) = answer["meta"]["cursor"].as_str().map(escaped) {
            let joint = if path.contains('?') { '&' } else { '?' };
            let mut next = self.get(&format!("{path}{joint}cursor={cursor}"))?;
            let more = next["data"].as_array_mut().map(std::mem::take);
            if let (Some(data), Some(more)) = (answer["data"].as_array_mut(), more) {
                data.extend(more);
            }
            answer["meta"] = next["meta"].take();
        }
        Ok(answer)
    }

    /// Sends JSON, and reads the JSON of the answer.
    pub(super) fn exchange(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        self.send_text(method, path, &body.to_string())
    }

    /// The same for JSON text.
    pub(super) fn send_text(&self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        self.send_bytes(method, path, body.as_bytes())
    }

    /// The same for the content of a file.
    pub(super) fn send_bytes(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Value, String> {
        let text = self.call(method, path, Some(body))?;
        serde_json::from_str(&text)
            .map_err(|error| format!("{}{path}: the answer is not valid JSON: {error}", self.api))
    }

    pub(super) fn send(&self, method: &str, path: &str, body: Option<&str>) -> CommandResult {
        self.call(method, path, body.map(str::as_bytes)).map(|_| ())
    }

    /// Sends a request, and returns the body of the answer while it arrives.
    pub(super) fn stream(
        &self,
        method: &str,
        path: &str,
        body: Option<&str>,
    ) -> Result<BodyReader<'static>, String> {
        let (url, response) =
            self.respond(method, path, body.map(str::as_bytes), STREAM_TIMEOUT)?;
        if response.status().is_success() {
            return Ok(response.into_body().into_reader());
        }
        Err(described(&text_of(&url, response)?))
    }

    fn call(&self, method: &str, path: &str, body: Option<&[u8]>) -> Result<String, String> {
        let (url, response) = self.respond(method, path, body, REQUEST_TIMEOUT)?;
        let is_success = response.status().is_success();
        let text = text_of(&url, response)?;
        if is_success {
            return Ok(text);
        }
        Err(described(&text))
    }

    /// Sends a request, and returns its URL and the answer. `timeout` includes the body of the
    /// answer.
    fn respond(
        &self,
        method: &str,
        path: &str,
        body: Option<&[u8]>,
        timeout: Duration,
    ) -> Result<(String, Response<Body>), String> {
        let mut config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .timeout_global(Some(timeout));
        if self.api.starts_with("https:") {
            config = config.tls_config(api_tls(self.ca.as_deref())?);
        }
        let agent: ureq::Agent = config.build().into();
        let url = format!("{}{path}", self.api.trim_end_matches('/'));
        let mut request = ureq::http::Request::builder().method(method).uri(&url);
        if let Some(authorization) = self.authorization()? {
            request = request.header("Authorization", authorization);
        }
        let request = request
            .header("Content-Type", "application/json")
            .body(body.unwrap_or_default().to_owned());
        let request = request.map_err(|error| format!("{url}: {error}"))?;
        let response = agent.run(request).map_err(|error| {
            format!("{url}: {error}; is a node running there? (meridian serve, or --api URL)")
        })?;
        warn_of_missing_shards(&response);
        Ok((url, response))
    }
}

/// Warns of an incomplete answer. It does so once, however many pages a command reads.
fn warn_of_missing_shards(response: &Response<Body>) {
    static WARNING: Once = Once::new();
    if response.status().is_success()
        && let Some(names) = response.headers().get("meridian-missing-shards")
    {
        let names = printable(&String::from_utf8_lossy(names.as_bytes()));
        WARNING.call_once(|| {
            print_stderr!(
                "meridian: the result lacks the data of shards that do not answer ({names}): try \
                 again later"
            );
        });
    }
}

impl ApiArgs {
    /// The header with the credentials, if there are any.
    fn authorization(&self) -> Result<Option<String>, String> {
        let Some(user) = &self.api_user else {
            return Ok(self.token.as_ref().map(|token| format!("Bearer {token}")));
        };
        let password = match PASSWORD.get() {
            Some(password) => password,
            None => {
                let password = password_of(user)?;
                PASSWORD.get_or_init(|| password)
            }
        };
        let pair = STANDARD.encode(format!("{user}:{password}"));
        Ok(Some(format!("Basic {pair}")))
    }
}

/// The password of the user. It is asked for once, however many requests a command sends.
static PASSWORD: OnceLock<String> = OnceLock::new();

fn password_of(user: &str) -> Result<String, String> {
    if let Ok(password) = std::env::var("MERIDIAN_PASSWORD") {
        return Ok(password);
    }
    let asked = rpassword::prompt_password(format!("password of {}: ", printable(user)));
    asked.map_err(|error| {
        format!(
            "could not read the password from the terminal: {error}; set MERIDIAN_PASSWORD instead"
        )
    })
}

fn text_of(url: &str, mut response: Response<Body>) -> Result<String, String> {
    let body = response.body_mut().with_config().limit(1 << 30);
    let text = body.read_to_string();
    text.map_err(|error| format!("{url}: {error}"))
}

#[derive(Deserialize)]
struct ShownRefusal {
    detail: String,
    field: Option<String>,
}

/// The description in a problem document (RFC 9457), after the place of the mistake if there is
/// one.
fn described(answer: &str) -> String {
    // A proxy may answer with any text.
    let Ok(problem) = serde_json::from_str::<ShownRefusal>(answer) else {
        return answer.to_owned();
    };
    let detail = problem.detail.as_str();
    // The field is "/" for the whole body. If the description names a fence, it also has the place
    // in words.
    let is_needed =
        |field: &&str| *field != "/" && !(field.starts_with('/') && detail.starts_with("fence "));
    match problem.field.as_deref().filter(is_needed) {
        Some(field) => format!("{field}: {detail}"),
        None => detail.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_of_a_mistake_is_named_once() {
        for (answer, expected) in [
            (
                r#"{"field":"/features/1/geometry","detail":"fence \"yard\": geometry: expected an object"}"#,
                "fence \"yard\": geometry: expected an object",
            ),
            (
                r#"{"field":"/","detail":"not JSON: expected value"}"#,
                "not JSON: expected value",
            ),
            (
                r#"{"field":"limit","detail":"must be a number"}"#,
                "limit: must be a number",
            ),
            (r#"{"detail":"there is no fence x"}"#, "there is no fence x"),
            ("Bad Gateway", "Bad Gateway"),
        ] {
            assert_eq!(described(answer), expected);
        }
    }
}
