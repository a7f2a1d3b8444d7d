//! `[auth.http]`: a service of the operator that authenticates clients.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{HttpAuth, HttpOptions};
use meridian_base::request_headers::RequestHeader;
use meridian_settings::units::{DURATION, SECOND};
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::http::HttpTarget;

use crate::secrets::headers_key;

const SECTION: &str = "auth.http";

keys! {
    /// `[auth.http]`, as it is written.
    struct AuthServiceKeys {
        /// Address of a service that is asked about each client before all other methods.
        url: Option<String> = Key::hidden("URL"),
        /// How long it may take to answer; after that the client is refused.
        timeout: Duration = Key::measured(&DURATION, SECOND / 10..=60 * SECOND).or("5s"),
        /// Simultaneous calls; further ones wait.
        max_calls: usize = Key::count(1..=256).or(64).narrow(),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// Whether `http://` may leave this machine, with passwords.
        allow_cleartext: bool = Key::boolean().or(false),
        /// Headers of every call, such as a token by which the service recognises the broker.
        headers: Vec<RequestHeader> = headers_key(),
    }
}

pub(super) fn read(reader: &mut SettingsReader) -> Option<Arc<HttpAuth>> {
    if !reader.has_section(SECTION) {
        reader.show(SECTION, ());
        return None;
    }
    let key = |name: &str| format!("{SECTION}.{name}");
    let keys = AuthServiceKeys::read(reader, SECTION);
    let Some(url) = keys.url else {
        reader.mistake(&key("url"), "is missing: write https://host/path".into());
        return None;
    };
    let target = HttpTarget::new(&url, keys.ca.as_deref()).and_then(|target| {
        if keys.allow_cleartext {
            return Ok(target);
        }
        let kept = target.with_cleartext_on_loopback();
        kept.map_err(|detail| {
            format!(
                "{detail}, including passwords: use https://, or set {SECTION}.allow_cleartext = true"
            )
        })
    });
    let target = match target {
        Ok(target) => target,
        Err(detail) => {
            reader.mistake(&key("url"), detail);
            return None;
        }
    };
    reader.show(&key("url"), target.place());
    let options = HttpOptions {
        target,
        timeout: keys.timeout,
        calls_max: keys.max_calls,
        headers: keys.headers,
    };
    match HttpAuth::new(options) {
        Ok(service) => Some(Arc::new(service)),
        Err(detail) => {
            reader.mistake(&key("ca"), detail);
            None
        }
    }
}
