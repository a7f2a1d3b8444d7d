//! Reads the names, serial numbers and dates in certificates and revocation lists (RFC 5280).
//!
//! This crate verifies nothing. rustls verifies each chain and each list, but does not show these
//! fields. A general parser, such as `x509-parser`, would add a thirtieth to the first build.

mod certificate;
mod der;
mod revocation_list;

pub use certificate::{AlternativeName, Certificate, Validity};
pub use revocation_list::RevocationList;

/// The bytes do not have the structure that RFC 5280 gives them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the content is not valid X.509: issue the certificate or the list again")]
pub struct Malformed;
