//! Sends the messages of the sink, each in a task of its own, until its service has taken it.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::clock::wall_ms;
use meridian_base::log_pace::LogPace;
use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_sinks::CursorStore;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::PushOptions;
use super::messages::PushMessage;
use super::progress::PushProgress;
use super::services::{PushResponse, Services};
use super::subscription::{remove, subscriptions};

/// First pause before a message is sent again, if the service asks for none. It doubles each time.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// Critical messages that wait for another attempt. Further ones are tried only once.
const POSTPONED_MAX: usize = 10_000;
/// A postponed critical message holds the cursors back for so long, so that the next leader sends
/// it. That leader also repeats the other messages of this time.
const CURSOR_DELAY_MAX: Duration = Duration::from_secs(15 * 60);
/// Problems that are logged each second.
const LOGGED_PER_S: u32 = 1;

/// See the module.
pub(super) struct PushSender {
    node: Arc<Node>,
    services: Services,
    /// Critical messages do not wait for a turn behind the others.
    critical_services: Services,
    postponed: Arc<Semaphore>,
    pub(super) progress: PushProgress,
    /// The last problem of a service, until it accepts a message.
    problem: Mutex<Option<String>>,
    log: LogPace,
}

impl PushSender {
    pub(super) fn new(
        options: Arc<PushOptions>,
        node: Arc<Node>,
        cursors: Arc<dyn CursorStore>,
    ) -> Self {
        PushSender {
            node,
            services: Services::new(Arc::clone(&options)),
            critical_services: Services::new(options),
            postponed: Arc::new(Semaphore::new(POSTPONED_MAX)),
            progress: PushProgress::new(cursors),
            problem: Mutex::default(),
            log: LogPace::new(LOGGED_PER_S),
        }
    }

    /// The last problem of a push service, for the operator.
    pub(super) fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Sends a message of this batch. Tries again as long as the service wants that and the message
    /// is worth it.
    pub(super) async fn deliver(
        self: Arc<Self>,
        message: PushMessage,
        batch: usize,
        place: OwnedSemaphorePermit,
    ) {
        let mut pause = RETRY_DELAY_MIN;
        let mut answer = self.send(&message).await;
        let (begun, mut held) = (runtime::now(), Some(batch));
        // The sink waits for the places of critical messages, so a broken browser must keep none.
        let mut place = Some(place);
        if place.take_if(|_| message.is_critical).is_some() {
            place = Arc::clone(&self.postponed).try_acquire_owned().ok();
        }
        let result = loop {
            match answer {
                PushResponse::Sent => {
                    *self.problem.lock() = None;
                    break "sent";
                }
                PushResponse::Gone => {
                    self.forget(&message).await;
                    break "gone";
                }
                PushResponse::Refused(reason) => {
                    self.log_failure(reason);
                    break "refused";
                }
                PushResponse::Later(reason, wanted) => {
                    self.log_failure(reason);
                    if place.is_none() {
                        break "dropped";
                    }
                    let wait = pause.max(wanted);
                    if runtime::now() + wait >= message.until {
                        break "expired";
                    }
                    let holds =
                        message.is_critical && runtime::since(begun) + wait < CURSOR_DELAY_MAX;
                    if let Some(batch) = held.take_if(|_| !holds) {
                        self.progress.tried(batch);
                    }
                    runtime::sleep(wait).await;
                    pause = (2 * pause).min(RETRY_DELAY_MAX);
                    if !self.is_subscribed(&message) {
                        break "gone";
                    }
                    answer = self.send(&message).await;
                }
            }
        };
        if let Some(batch) = held {
            self.progress.tried(batch);
        }
        count(result);
    }

    async fn send(&self, message: &PushMessage) -> PushResponse {
        let left = message.until.saturating_duration_since(runtime::now());
        let services = match message.is_critical {
            true => &self.critical_services,
            false => &self.services,
        };
        services.send(&message.browser, &message.text, left).await
    }

    /// The user may have switched notifications off since, or have lost the right to the message.
    fn is_subscribed(&self, message: &PushMessage) -> bool {
        let (known, browser) = (subscriptions(&self.node), &message.browser);
        let now_s = u64::try_from(wall_ms() / 1000).unwrap_or_default();
        (known.iter())
            .find(|known| known.endpoint == browser.endpoint && known.user == browser.user)
            .and_then(|known| known.current_regions(&self.node.broker.auth, now_s))
            .is_some_and(|seen| message.is_visible(&seen))
    }

    async fn forget(&self, message: &PushMessage) {
        if let Err(error) = remove(&self.node, &message.browser).await {
            // The answer to the next message is the same.
            tracing::debug!(%error, "Could not remove the subscription of a browser yet");
        }
    }

    /// Tells the operator. Problems of one service concern many messages, so few are logged.
    fn log_failure(&self, reason: String) {
        if let Some(left_out) = self.log.take() {
            tracing::warn!(error = ?reason, left_out, "A push service has not accepted a message");
        }
        *self.problem.lock() = Some(reason);
    }
}

/// Counts a message by its result.
pub(super) fn count(result: &'static str) {
    metrics::counter!("meridian_push_messages_total", "result" => result).increment(1);
}
