//! Headers that the operator adds to the broker's requests to a service. They may hold secrets.

use ureq::http::{HeaderName, HeaderValue, header};

use crate::secret::Secret;

/// Headers that a request itself sets.
const OWN: [HeaderName; 5] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::CONTENT_TYPE,
    header::HOST,
    header::TRANSFER_ENCODING,
];

/// The name and the value of a header.
pub type RequestHeader = (HeaderName, Secret<HeaderValue>);

/// Reads a header.
///
/// # Errors
/// Says what is wrong with the header, and never quotes its value.
pub fn parse(name: &str, value: &str) -> Result<RequestHeader, &'static str> {
    let name: HeaderName = name.parse().map_err(|_| "is not a valid header name")?;
    if OWN.contains(&name) {
        return Err("cannot be configured: the broker sets this header");
    }
    let mut value: HeaderValue = value
        .parse()
        .map_err(|_| "has characters that a header must not contain")?;
    value.set_sensitive(true);
    Ok((name, Secret::new(value)))
}
