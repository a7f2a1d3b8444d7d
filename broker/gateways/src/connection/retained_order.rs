//! Keeps a retained message from following its replacement.
//!
//! `scans ─► page ─► queue ─► **retained order** ─► session`. A page is read before it is queued,
//! so a newer message of one of its topics may get into the queue first.

use meridian_core::router::RoutedMessage;
use meridian_shard::log;

/// The messages of the last page that the connection has not come to in its queue. Boxed, because
/// most connections have none.
#[derive(Default)]
pub(super) struct RetainedOrder(Option<Box<QueuedPage>>);

struct QueuedPage {
    messages: Vec<PageMessage>,
}

struct PageMessage {
    topic: String,
    received_ms: i64,
    subscription_ids: Vec<u32>,
    is_replaced: bool,
}

impl RetainedOrder {
    /// Notes a page on its way to the queue. The connection has passed the page before it, because
    /// it reads a page only when it has taken all entries of the queue.
    pub(super) fn note_page(&mut self, page: &[log::QueuedMessage]) {
        let messages = Vec::from_iter(page.iter().filter_map(|queued| {
            let message = queued.message.as_ref()?;
            Some(PageMessage {
                topic: message.topic.clone(),
                received_ms: message.received_ms,
                subscription_ids: queued.subscription_ids.clone(),
                is_replaced: false,
            })
        }));
        if !messages.is_empty() {
            self.0 = Some(Box::new(QueuedPage { messages }));
        }
    }

    /// Looks at the next entry of the queue, which is for the subscriptions with `ids`. Returns
    /// whether it is a message of the page whose replacement has come first. `is_retained_copy`:
    /// the entry has the form of such a message.
    pub(super) fn is_replaced(
        &mut self,
        message: &RoutedMessage,
        ids: &[u32],
        is_retained_copy: bool,
    ) -> bool {
        let Some(page) = self.0.as_mut().filter(|_| message.retain) else {
            return false;
        };
        // A message that is only for other subscriptions replaces nothing [MQTT-3.3.1-9].
        let is_for = |it: &PageMessage| {
            it.topic == message.topic.as_str()
                && it.subscription_ids.iter().all(|id| ids.contains(id))
        };
        let is_same = |it: &PageMessage| it.received_ms == message.received_ms && is_for(it);
        let same = page.messages.iter().position(is_same);
        let Some(at) = same.filter(|_| is_retained_copy) else {
            for waiting in &mut page.messages {
                waiting.is_replaced |= waiting.received_ms < message.received_ms && is_for(waiting);
            }
            return false;
        };
        let is_replaced = page.messages.remove(at).is_replaced;
        self.0.take_if(|page| page.messages.is_empty());
        is_replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(topic: &str, received_ms: i64, retain: bool) -> log::Message {
        log::Message {
            topic: topic.to_owned(),
            received_ms,
            retain,
            ..Default::default()
        }
    }

    #[test]
    fn only_a_newer_retained_message_for_the_same_subscription_replaces_one() {
        let routed = |message| RoutedMessage::from_message(&message).unwrap();
        for (first, ids, expected) in [
            (message("t", 8, true), &[2][..], true),
            (message("t", 8, true), &[1, 2], true),
            (message("t", 8, true), &[1], false),
            (message("t", 8, false), &[2], false),
            (message("t", 6, true), &[2], false),
            (message("u", 8, true), &[2], false),
        ] {
            let mut order = RetainedOrder::default();
            order.note_page(&[log::QueuedMessage {
                message: Some(message("t", 7, true)),
                subscription_ids: vec![2],
                ..Default::default()
            }]);
            assert!(!order.is_replaced(&routed(first.clone()), ids, false));
            let is_replaced = order.is_replaced(&routed(message("t", 7, true)), &[2], true);
            assert_eq!(is_replaced, expected, "{first:?} {ids:?}");
            assert!(order.0.is_none(), "the page is kept");
        }
    }
}
