//! Classifies the errors of operations that a user has asked for.
//!
//! `error enum of an operation ─► **kind** ─► status of HTTP`. So the operations know no protocol.

/// Tells the user whether to correct the request, to repeat it, or to give up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationErrorKind {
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
pub trait OperationError: std::error::Error {
    /// Its kind.
    fn kind(&self) -> OperationErrorKind;

    /// The wrong part of the request: a JSON pointer into the body, or the name of a parameter.
    fn field(&self) -> Option<&str> {
        None
    }
}
