//! Disk operations of the file sinks, outside the async runtime.

use std::io;

use crate::sink::SinkError;

/// Runs disk operations on a blocking thread, so that they do not stall the async runtime.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, SinkError> {
    let done = tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| SinkError::Retry(error.to_string()))?;
    done.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied => {
            SinkError::Blocked(error.to_string())
        }
        _ => SinkError::Retry(error.to_string()),
    })
}
