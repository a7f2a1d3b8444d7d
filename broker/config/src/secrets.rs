//! Keys whose values operators do not see: secrets, and headers of requests.

use meridian_base::request_headers::{self, RequestHeader};
use meridian_base::secret::Secret;
use meridian_settings::{Key, SettingsReader};
use serde_json::{Value, json};

/// Reads a secret, which must not be empty: an empty one protects nothing, and mostly comes from an
/// unset variable.
pub(super) fn read_secret(reader: &mut SettingsReader, key: &str) -> Option<Secret<String>> {
    let text = reader.hidden_text(key)?;
    if text.trim().is_empty() {
        let detail = "is empty; is an environment variable unset? Create a secret with `openssl rand -hex 32`";
        reader.mistake(key, detail.to_owned());
        return None;
    }
    Some(Secret::new(text))
}

/// A key with a secret.
pub(super) fn secret_key() -> Key<'static, Option<Secret<String>>> {
    Key::new("secret", read_secret)
}

/// A table with the headers of requests to a service.
pub(super) fn headers_key() -> Key<'static, Vec<RequestHeader>> {
    Key::new("table", |reader, key| {
        let mut headers = Vec::new();
        for (name, value) in reader.texts_below(key) {
            match request_headers::parse(&name, &value) {
                Ok(header) => headers.push(header),
                Err(detail) => reader.mistake(&format!("{key}.{name}"), detail.to_owned()),
            }
        }
        let shown = headers.iter();
        let shown = shown.map(|(name, secret)| (name.as_str(), json!(secret)));
        reader.show(key, shown.collect::<Value>());
        headers
    })
}
