//! `[auth.http]`: a service of the operator that authenticates clients.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_settings::Reader;
use meridian_sinks::http::HttpTarget;

use super::{SECOND, read_headers, units};
use meridian_auth::{HttpAuth, HttpOptions};

const SECTION: &str = "auth.http";

/// Reads `[auth.http]`:
///
/// - `url`: address of the service.
/// - `timeout`: how long it may take to answer; after that the client is refused. Default 5s.
/// - `max_calls`: simultaneous calls; further ones wait. Default 64.
/// - `ca`: PEM; the authorities that are trusted instead of the system's.
/// - `allow_cleartext`: whether `http://` may leave this machine, with passwords. Default false.
/// - `headers`: headers of every call, such as a token by which the service recognises the broker.
pub(super) fn read(reader: &mut Reader, base: &Path) -> Option<Arc<HttpAuth>> {
    if !reader.has_section(SECTION) {
        return None;
    }
    let key = |name: &str| format!("{SECTION}.{name}");
    let url = reader.text(&key("url"));
    let ca = reader.path(&key("ca"), base);
    let timeout = reader.measured(
        &key("timeout"),
        &units::DURATION,
        Duration::from_millis(100)..=60 * SECOND,
    );
    let calls_max = reader.number(&key("max_calls"), 64, 1, 256);
    let allow_cleartext = reader.boolean(&key("allow_cleartext"), false);
    let headers = read_headers(reader, &key("headers"));
    let Some(url) = url else {
        reader.mistake(&key("url"), "is missing: write https://host/path".into());
        return None;
    };
    let target = HttpTarget::new(&url, ca.as_deref()).and_then(|target| {
        if allow_cleartext {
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
    let options = HttpOptions {
        target,
        timeout: timeout.unwrap_or(5 * SECOND),
        calls_max: usize::try_from(calls_max).unwrap_or(usize::MAX),
        headers,
    };
    match HttpAuth::new(options) {
        Ok(service) => Some(Arc::new(service)),
        Err(detail) => {
            reader.mistake(&key("ca"), detail);
            None
        }
    }
}
