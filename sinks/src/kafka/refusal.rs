//! Detects that the cluster rejects this sink's certificate or password.
//!
//! librdkafka reports such an error to a client callback only, while the affected call just times
//! out. The clients that request topics do not poll for callbacks. An extra client therefore
//! listens for them.

use std::future::Future;
use std::sync::Arc;

use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::FutureProducer;
use tokio::sync::watch;

use super::KafkaOptions;
use super::client::{common, create_producer, end};
use super::cluster::check_servers;
use crate::sink::SinkError;

/// Checks the addresses of the cluster and runs `work`. Cancels it once all brokers have rejected
/// this sink.
pub(super) async fn unless_refused<T>(
    options: &KafkaOptions,
    work: impl Future<Output = Result<T, SinkError>>,
) -> Result<T, SinkError> {
    // Check before the first client exists, because a client connects by itself.
    check_servers(options).await?;
    if let Some(tokens) = options.tokens() {
        tokens.prepare().await?;
    }
    let (sender, mut rejection) = watch::channel(Rejection::default());
    let context = ErrorContext { rejection: sender };
    let _listener = ErrorListener(Some(create_producer(options, &common(options)?, context)?));
    let reason = tokio::select! {
        done = work => return done,
        Ok(rejection) = rejection.wait_for(|rejection| rejection.by_all) => rejection.reason.clone(),
    };
    if let Some(tokens) = options.tokens() {
        tokens.discard();
    }
    Err(SinkError::Blocked(reason))
}

/// A producer, because it is the only librdkafka client here that polls for its callbacks.
struct ErrorListener(Option<Arc<FutureProducer<ErrorContext>>>);

impl Drop for ErrorListener {
    fn drop(&mut self) {
        end(self.0.take());
    }
}

/// The errors of the brokers so far.
#[derive(Debug, Default)]
struct Rejection {
    /// The last rejection, as librdkafka describes it.
    reason: String,
    /// Whether no broker accepts this sink.
    by_all: bool,
}

struct ErrorContext {
    rejection: watch::Sender<Rejection>,
}

impl ClientContext for ErrorContext {
    /// Logs nothing, because the other clients log the same messages.
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, error: KafkaError, reason: &str) {
        self.rejection
            .send_modify(|rejection| match error.rdkafka_error_code() {
                Some(RDKafkaErrorCode::Authentication | RDKafkaErrorCode::SSL) => {
                    reason.clone_into(&mut rejection.reason);
                }
                // Only this event counts: one broker of several may have an expired certificate
                // while the others work.
                Some(RDKafkaErrorCode::AllBrokersDown) => {
                    rejection.by_all = !rejection.reason.is_empty();
                }
                _ => {}
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_counts_only_if_no_broker_accepts_the_sink() {
        let (sender, rejection) = watch::channel(Rejection::default());
        let context = ErrorContext { rejection: sender };
        let report = |code, reason| {
            context.error(KafkaError::Global(code), reason);
            let rejection = rejection.borrow();
            rejection.by_all.then(|| rejection.reason.clone())
        };
        let down = RDKafkaErrorCode::AllBrokersDown;
        assert_eq!(report(down, "1/1 brokers are down"), None);
        let expired = "its certificate ran out";
        assert_eq!(report(RDKafkaErrorCode::SSL, expired), None);
        let unknown = "unknown user";
        assert_eq!(report(RDKafkaErrorCode::Authentication, unknown), None);
        assert_eq!(report(down, "3/3 brokers are down"), Some(unknown.into()));
    }
}
