//! `[tracing]`: traces of publications for OpenTelemetry.

use std::path::{Path, PathBuf};

use meridian_base::request_headers::RequestHeader;
use meridian_settings::units::RATIO;
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::http::HttpTarget;

use crate::secrets::headers_key;

keys! {
    /// `[tracing]`
    #[derive(Debug, Clone)]
    pub struct TracingConfig {
        /// PEM; the authorities that are trusted for the receiver instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// Address of a receiver of OTLP over HTTP, such as `http://127.0.0.1:4318`. Without it,
        /// nothing is traced. Spans have topics and client ids, but no payloads.
        endpoint: Option<HttpTarget> =
            Key::new("URL", |reader, key| read_endpoint(reader, key, ca.as_deref())),
        /// Headers of every request, such as the API key of a hosted receiver.
        headers: Vec<RequestHeader> = headers_key(),
        /// The part of the publications that is traced. The same on all nodes. A message with the
        /// user property `traceparent` is traced if its client has set the flag `sampled` there.
        ratio: f64 = Key::measured(&RATIO, 0.000_001..=1.0).or(0.01),
    }
}

fn read_endpoint(reader: &mut SettingsReader, key: &str, ca: Option<&Path>) -> Option<HttpTarget> {
    let target = endpoint(&reader.hidden_text(key)?, ca);
    let target = target.map_err(|detail| reader.mistake(key, detail)).ok()?;
    if let Err(detail) = target.check_ca() {
        reader.mistake("tracing.ca", detail);
    }
    reader.show(key, target.place());
    Some(target)
}

/// Reads an address. Without a path, it gets the usual one of OTLP.
fn endpoint(text: &str, ca: Option<&Path>) -> Result<HttpTarget, String> {
    let target = HttpTarget::new(text, ca)?;
    if target.url().path().trim_matches('/').is_empty() {
        let place = text.trim_end_matches('/');
        return HttpTarget::new(&format!("{place}/v1/traces"), ca);
    }
    Ok(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_path_gets_the_usual_one() {
        let place = |text| endpoint(text, None).map(|target| target.place());
        for (text, expected) in [
            ("http://127.0.0.1:4318", "http://127.0.0.1:4318/v1/traces"),
            ("https://otel.example/", "https://otel.example/v1/traces"),
            ("https://otel.example/a", "https://otel.example/a"),
        ] {
            assert_eq!(place(text).as_deref(), Ok(expected));
        }
        assert!(place("127.0.0.1:4318").is_err());
    }
}
