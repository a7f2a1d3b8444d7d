//! Queues publishes that a shard refused, because their region now has its own shard or because the
//! device's state was in another shard.
//!
//! `pipeline, fixes ─► **redirects** ─► tracking ─► the region's shard`.
//!
//! The order of the queue is the one in which the publishes were refused, which is the order of the
//! log. Meanwhile this node holds back new publishes for the region, so that they do not overtake
//! the redirected ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use meridian_base::runtime;
use meridian_mqtt::topic::TopicName;
use meridian_shard::{Admission, Reply, log};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::device_counts::DeviceCounts;
use super::fixes_queue::FixesPublish;
use super::proposal::{CommandRefusal, Waiter};

/// Maximum number of waiting publishes.
const REDIRECTED_MAX: usize = 4096;

/// A refused publish, and the waiter for its outcome.
pub enum Redirected {
    /// A command that the log refused.
    Command(Box<log::Command>, Waiter),
    /// Fixes that the leader of the shard refused.
    Fixes(Box<FixesPublish>),
}

/// Sender of the queue of redirected publishes. Cheap to clone.
#[derive(Clone)]
pub struct Redirects {
    queue: mpsc::Sender<(Instant, Redirected)>,
    /// Number of publishes that were queued so far. Changed while `devices` is locked.
    queued: Arc<AtomicU64>,
    /// Number of those that were redirected or refused. They leave the queue in their order.
    done: Arc<AtomicU64>,
    /// The redirected publishes of each device.
    devices: Arc<Mutex<DeviceCounts>>,
}

impl Redirects {
    pub fn channel() -> (Self, mpsc::Receiver<(Instant, Redirected)>) {
        let (queue, receiver) = mpsc::channel(REDIRECTED_MAX);
        let redirects = Redirects {
            queue,
            queued: Arc::default(),
            done: Arc::default(),
            devices: Arc::default(),
        };
        (redirects, receiver)
    }

    /// Queues a publish. Does not wait, because it is called while entries are applied.
    pub(crate) fn give(&self, redirected: Redirected, admission: &Mutex<Admission>) {
        let device = redirected.device().map(str::to_owned);
        let mut devices = self.devices.lock();
        self.queued.fetch_add(1, Ordering::AcqRel);
        if let Some(device) = &device {
            devices.add(device);
        }
        if let Err(error) = self.queue.try_send((runtime::now(), redirected)) {
            self.queued.fetch_sub(1, Ordering::AcqRel);
            if let Some(device) = &device {
                devices.remove(device);
            }
            drop(devices);
            let (mpsc::error::TrySendError::Full((_, redirected))
            | mpsc::error::TrySendError::Closed((_, redirected))) = error;
            // The publish is in no log.
            redirected.refuse(admission);
        }
    }

    /// Records that a publish of `device` has left the queue.
    pub(crate) fn ended(&self, device: Option<&str>) {
        let mut devices = self.devices.lock();
        if let Some(device) = device {
            devices.remove(device);
        }
        self.done.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether fixes of a device are being redirected. Later fixes must not overtake them.
    pub fn has(&self, device: &str) -> bool {
        let is_idle = self.done.load(Ordering::Acquire) == self.queued.load(Ordering::Acquire);
        !is_idle && self.devices.lock().has(device)
    }

    /// Number of publishes that were queued so far.
    pub fn queued(&self) -> u64 {
        let _unchanged = self.devices.lock();
        self.queued.load(Ordering::Acquire)
    }

    /// Whether the first `count` publishes have been redirected or refused. Later ones may be of
    /// another region, whose publishers go on, so that the queue may never be empty.
    pub fn are_done(&self, count: u64) -> bool {
        self.done.load(Ordering::Acquire) >= count
    }
}

impl Redirected {
    pub(crate) fn refuse(self, admission: &Mutex<Admission>) {
        match self {
            Redirected::Command(_, waiter) => {
                waiter.answer(Err(CommandRefusal::Unavailable), admission)
            }
            Redirected::Fixes(fixes) => fixes.send_result(Err(CommandRefusal::Unavailable)),
        }
    }

    /// The key of the device, if the publish contains fixes.
    pub(crate) fn device(&self) -> Option<&str> {
        match self {
            Redirected::Fixes(fixes) => Some(&fixes.device),
            Redirected::Command(command, _) => match command.body.as_ref()? {
                log::command::Body::Fixes(fixes) => Some(&fixes.device),
                _ => None,
            },
        }
    }

    pub(crate) fn topic(&self) -> Option<TopicName> {
        let message = match self {
            Redirected::Fixes(fixes) => return Some(fixes.item.message.topic.clone()),
            Redirected::Command(command, _) => match command.body.as_ref()? {
                log::command::Body::Publish(publish) => publish.message.as_ref(),
                log::command::Body::Fixes(fixes) => fixes.raw.as_ref(),
                _ => None,
            },
        };
        crate::router::topic(&message?.topic)
    }
}

impl Waiter {
    /// Handles a command that the log refused because its region has another shard now. Publishes
    /// of clients are redirected there. Callers that wait for a reply get the command back, and
    /// must send it there themselves.
    pub(crate) fn moved(
        mut self,
        command: Box<log::Command>,
        admission: &Mutex<Admission>,
        redirects: &Redirects,
    ) {
        match &mut self {
            Waiter::Publisher { device, .. } => {
                if let Some(device) = device.take() {
                    admission.lock().settled(&device);
                }
                redirects.give(Redirected::Command(command, self), admission);
            }
            _ => self.answer(Ok(Reply::Moved(command)), admission),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixes_of(device: &str) -> Redirected {
        let fixes = log::Fixes {
            device: device.to_owned(),
            ..Default::default()
        };
        let command = log::Command {
            body: Some(log::command::Body::Fixes(fixes)),
            ..Default::default()
        };
        Redirected::Command(Box::new(command), Waiter::None)
    }

    #[test]
    fn a_region_that_moves_does_not_wait_for_publishes_that_are_redirected_later() {
        let (redirects, mut queue) = Redirects::channel();
        let admission = Mutex::default();
        redirects.give(fixes_of("in-this-region"), &admission);
        let before = redirects.queued();
        assert!(!redirects.are_done(before));
        // The publishers of another region go on, so the queue is never empty.
        for _ in 0..10 {
            redirects.give(fixes_of("elsewhere"), &admission);
            let (_, redirected) = queue.try_recv().expect("queued");
            redirects.ended(redirected.device());
            assert!(redirects.has("elsewhere"));
            assert!(redirects.are_done(before));
        }
    }
}
