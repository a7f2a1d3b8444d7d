//! The media types that a client asks for (RFC 9110 §12.5.1).

use axum::http::{HeaderMap, header};

/// The weight that the header Accept gives to `media_type` by its name, from 0 to 1. Wildcards do
/// not count: clients that send them expect the usual answer.
pub(crate) fn weight(headers: &HeaderMap, media_type: &str) -> f32 {
    let values = headers.get_all(header::ACCEPT).iter();
    let values = values.filter_map(|value| value.to_str().ok());
    let weight_in = |range: &str| {
        let mut parts = range.split(';').map(str::trim);
        parts
            .next()
            .filter(|name| name.eq_ignore_ascii_case(media_type))?;
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
        Some(weight.unwrap_or(1.0))
    };
    let mut ranges = values.flat_map(|value| value.split(','));
    ranges.find_map(weight_in).unwrap_or(0.0)
}
