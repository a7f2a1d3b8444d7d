//! The reasons why a request has no answer, or only a part of one.

use std::io::ErrorKind;

/// See the module. No text has the path, the headers or the body of the request.
#[derive(Debug, thiserror::Error)]
pub enum HttpSendError {
    /// The file of the certificate authorities cannot be used.
    #[error("{fault}")]
    Authorities {
        /// Names the file and its fault.
        fault: String,
    },
    /// The broker may not connect to the address of the server.
    #[error(transparent)]
    Forbidden(ureq::Error),
    /// The time limit was reached.
    #[error(transparent)]
    Timeout(ureq::Error),
    /// The body of the answer exceeds its limit.
    #[error(transparent)]
    TooLarge(ureq::Error),
    /// The connection has failed, or the request or its answer is no valid HTTP.
    #[error(transparent)]
    Exchange(ureq::Error),
    /// The thread of the request has ended without a result.
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

impl From<ureq::Error> for HttpSendError {
    fn from(error: ureq::Error) -> Self {
        match &error {
            ureq::Error::Io(io) if io.kind() == ErrorKind::PermissionDenied => {
                Self::Forbidden(error)
            }
            ureq::Error::Io(io) if io.kind() == ErrorKind::TimedOut => Self::Timeout(error),
            ureq::Error::Timeout(_) => Self::Timeout(error),
            ureq::Error::BodyExceedsLimit(_) => Self::TooLarge(error),
            _ => Self::Exchange(error),
        }
    }
}
