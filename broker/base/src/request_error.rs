//! Classifies the errors of operations that a user has asked for.
//!
//! `error enum of an operation ─► **kind** ─► status of HTTP`. So the operations know no protocol.

/// What the user can conclude from an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestErrorKind {
    /// The request cannot be parsed.
    Malformed,
    /// The request has a wrong value.
    Invalid,
    /// A part of the request exceeds its limit.
    TooLarge,
    /// The object does not exist, or the user may not know that it does.
    NotFound,
    /// The user lacks the right.
    Forbidden,
    /// The present state does not allow the request.
    Conflict,
    /// The same request may succeed later.
    Unavailable,
}

/// An error whose text the user gets. That text must name nothing of another tenant.
pub trait RequestError: std::error::Error {
    /// Its kind.
    fn kind(&self) -> RequestErrorKind;

    /// The wrong part of the request: a JSON pointer into the body, or the name of a parameter.
    fn field(&self) -> Option<&str> {
        None
    }
}
