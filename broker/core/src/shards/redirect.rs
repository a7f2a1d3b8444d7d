//! Queues publishes that a shard refused, because their region now has its own shard or because the
//! device's state was in another shard.
//!
//! `pipeline, fixes ─► **redirects** ─► tracking ─► the region's shard`.
//!
//! The order of the queue is the one in which the publishes were refused, which is the order of the
//! log. Meanwhile this node holds back new publishes for the region, so that they do not overtake
//! the redirected ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use meridian_base::runtime;
use meridian_shard::{Admission, Reply, log};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::device_counts::DeviceCounts;
use super::fixes_queue::FixesPublish;
use super::proposal::{CommandRefusal, Waiter};

/// Maximum number of publishes that are being redirected: what the devices of a node send while a
/// large region moves.
const REDIRECTED_MAX: usize = 16_384;

/// A refused publish, and the waiter for its outcome.
pub enum Redirected {
    /// A command that the log refused.
    Command(Box<log::Command>, Waiter),
    /// Fixes that the leader of the shard refused.
    Fixes(Box<FixesPublish>),
}

/// The receiving side of the queue of redirected publishes.
pub type RedirectQueue = mpsc::UnboundedReceiver<(RedirectTicket, Redirected)>;

/// Sender of the queue of redirected publishes. Cheap to clone.
#[derive(Clone)]
pub struct Redirects {
    /// The limit of the tickets bounds it.
    queue: mpsc::UnboundedSender<(RedirectTicket, Redirected)>,
    open: Arc<OpenRedirects>,
}

#[derive(Default)]
struct OpenRedirects {
    /// Whether there is a ticket. Each fix asks, so the usual answer needs no lock.
    has_any: AtomicBool,
    tickets: Mutex<IssuedTickets>,
}

#[derive(Default)]
struct IssuedTickets {
    /// Number of publishes that were queued so far.
    count: u64,
    /// The numbers of the tickets that still exist, and their devices.
    numbers: BTreeSet<u64>,
    devices: DeviceCounts,
    /// By device. They are dropped with its last ticket.
    waiters: BTreeMap<String, Vec<oneshot::Sender<()>>>,
}

/// A publish counts as being redirected until its ticket is dropped.
pub struct RedirectTicket {
    /// When the publish was queued, or when the one before it last made progress.
    pub(crate) since: Instant,
    number: u64,
    device: Option<String>,
    open: Arc<OpenRedirects>,
}

impl Drop for RedirectTicket {
    fn drop(&mut self) {
        let mut tickets = self.open.tickets.lock();
        tickets.numbers.remove(&self.number);
        if let Some(device) = &self.device {
            tickets.devices.remove(device);
            if !tickets.devices.has(device) {
                tickets.waiters.remove(device);
            }
        }
        let has_any = !tickets.numbers.is_empty();
        self.open.has_any.store(has_any, Ordering::Release);
    }
}

impl Redirects {
    pub fn channel() -> (Self, RedirectQueue) {
        let (queue, receiver) = mpsc::unbounded_channel();
        let open = Arc::default();
        (Redirects { queue, open }, receiver)
    }

    /// Queues a publish. Does not wait, because it is called while entries are applied.
    pub(crate) fn give(&self, redirected: Redirected, admission: &Mutex<Admission>) {
        let ticket = self.ticket(redirected.device());
        self.give_with(ticket, redirected, admission);
    }

    fn give_with(
        &self,
        ticket: Option<RedirectTicket>,
        redirected: Redirected,
        admission: &Mutex<Admission>,
    ) {
        // The publish is in no log, so it may be refused.
        let Some(ticket) = ticket else {
            return redirected.refuse(admission);
        };
        if let Err(mpsc::error::SendError((_, redirected))) = self.queue.send((ticket, redirected))
        {
            redirected.refuse(admission);
        }
    }

    /// `None` if too many publishes are being redirected.
    fn ticket(&self, device: Option<&str>) -> Option<RedirectTicket> {
        let mut tickets = self.open.tickets.lock();
        if tickets.numbers.len() >= REDIRECTED_MAX {
            return None;
        }
        let number = tickets.count;
        tickets.count += 1;
        tickets.numbers.insert(number);
        if let Some(device) = device {
            tickets.devices.add(device);
        }
        self.open.has_any.store(true, Ordering::Release);
        Some(RedirectTicket {
            since: runtime::now(),
            number,
            device: device.map(str::to_owned),
            open: Arc::clone(&self.open),
        })
    }

    /// Whether redirected fixes of a device have no outcome yet. Later fixes must not overtake
    /// them.
    pub fn has(&self, device: &str) -> bool {
        self.open.has_any.load(Ordering::Acquire) && self.open.tickets.lock().devices.has(device)
    }

    /// Waits until the redirected fixes of a device have their outcomes, which they get in a
    /// limited time. It does not poll, because thousands of connections wait while a region moves.
    pub async fn until_done(&self, device: &str) {
        if !self.has(device) {
            return;
        }
        let (waiter, done) = oneshot::channel();
        {
            let mut tickets = self.open.tickets.lock();
            if !tickets.devices.has(device) {
                return;
            }
            let waiters = tickets.waiters.entry(device.to_owned()).or_default();
            waiters.retain(|waiter| !waiter.is_closed());
            waiters.push(waiter);
        }
        let _dropped = done.await;
    }

    /// Number of publishes that were queued so far.
    pub fn queued(&self) -> u64 {
        self.open.tickets.lock().count
    }

    /// Whether the first `count` publishes have been redirected or refused. Later ones may be of
    /// another region, whose publishers go on, so that the queue may never be empty.
    pub fn are_done(&self, count: u64) -> bool {
        let tickets = self.open.tickets.lock();
        tickets.numbers.first().is_none_or(|first| *first >= count)
    }
}

impl Redirected {
    fn refuse(self, admission: &Mutex<Admission>) {
        match self {
            Redirected::Command(_, waiter) => {
                waiter.answer(Err(CommandRefusal::Unavailable), admission)
            }
            Redirected::Fixes(fixes) => fixes.send_result(Err(CommandRefusal::Unavailable)),
        }
    }

    /// The key of the device, if the publish contains fixes. A command has only its name.
    fn device(&self) -> Option<&str> {
        match self {
            Redirected::Fixes(fixes) => Some(&fixes.device),
            Redirected::Command(command, _) => match command.body.as_ref()? {
                log::command::Body::Fixes(fixes) => Some(&fixes.device),
                _ => None,
            },
        }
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
                let device = device.take();
                let redirected = Redirected::Command(command, self);
                // The command has only the name of the device, and the waiter had its key.
                let ticket = redirects.ticket(device.as_deref().or(redirected.device()));
                redirects.give_with(ticket, redirected, admission);
                // In this order, so that later fixes always find the publish in one of the two.
                if let Some(device) = device {
                    admission.lock().failed(&device);
                }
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
            body: Some(log::command::Body::Fixes(Box::new(fixes))),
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
            drop(queue.try_recv().expect("queued"));
            assert!(redirects.has("elsewhere"));
            assert!(redirects.are_done(before));
        }
    }

    #[test]
    fn a_publish_that_ends_early_does_not_count_for_an_earlier_one() {
        let (redirects, mut queue) = Redirects::channel();
        redirects.give(fixes_of("slow"), &Mutex::default());
        redirects.give(fixes_of("fast"), &Mutex::default());
        let slow = queue.try_recv().expect("queued");
        drop(queue.try_recv().expect("queued"));
        assert!(redirects.has("slow") && !redirects.has("fast") && !redirects.are_done(1));
        drop(slow);
        assert!(!redirects.has("slow") && redirects.are_done(2));
    }

    #[test]
    fn the_wait_for_a_device_ends_with_its_last_publish() {
        use futures::FutureExt as _;
        let (redirects, mut queue) = Redirects::channel();
        for device in ["van", "van", "truck"] {
            redirects.give(fixes_of(device), &Mutex::default());
        }
        let mut done = std::pin::pin!(redirects.until_done("van"));
        for _ in 0..2 {
            assert!(done.as_mut().now_or_never().is_none());
            drop(queue.try_recv().expect("queued"));
        }
        assert!(done.now_or_never().is_some());
        assert!(redirects.until_done("van").now_or_never().is_some());
    }

    #[test]
    fn publishes_count_against_the_limit_until_they_end() {
        let (redirects, mut queue) = Redirects::channel();
        let give = |device| redirects.give(fixes_of(device), &Mutex::default());
        (0..REDIRECTED_MAX).for_each(|_| give("early"));
        let first = queue.try_recv().expect("queued");
        give("late");
        assert!(!redirects.has("late"));
        drop(first);
        give("late");
        assert!(redirects.has("late"));
    }
}
