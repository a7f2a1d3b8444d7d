//! `[tracing]`: traces of publications for OpenTelemetry.

use std::path::Path;

use meridian_settings::{Reader, units};
use meridian_sinks::http::HttpTarget;

use super::read_headers;
use meridian_base::request_headers::RequestHeader;

/// The part of the publications that is traced by default.
const RATIO: f64 = 0.01;

/// `[tracing]`: traces of publications for OpenTelemetry.
#[derive(Debug, Clone)]
pub struct TracingConfig {
    /// - `endpoint`: address of a receiver of OTLP over HTTP, such as `http://127.0.0.1:4318`.
    ///   Spans have topics and client ids, but no payloads. Default none: nothing is traced.
    /// - `ca`: PEM; the authorities that are trusted for the receiver instead of the system's.
    pub endpoint: Option<HttpTarget>,
    /// `headers`: headers of every request, such as the API key of a hosted receiver. Default none.
    pub headers: Vec<RequestHeader>,
    /// `ratio`: the part of the publications that is traced, up to 1. The same on all nodes.
    /// Default 0.01. A message with the user property `traceparent` is traced if its client has set
    /// the flag `sampled` there.
    pub ratio: f64,
}

pub(super) fn read(reader: &mut Reader, base: &Path) -> TracingConfig {
    let ratio = reader.measured("tracing.ratio", &units::RATIO, 0.000_001..=1.0);
    let ca = reader.path("tracing.ca", base);
    let endpoint = reader.parsed("tracing.endpoint", |text| endpoint(text, ca.as_deref()));
    if let Some(detail) = endpoint.as_ref().and_then(|target| target.check_ca().err()) {
        reader.mistake("tracing.ca", detail);
    }
    TracingConfig {
        endpoint,
        headers: read_headers(reader, "tracing.headers"),
        ratio: ratio.unwrap_or(RATIO),
    }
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
