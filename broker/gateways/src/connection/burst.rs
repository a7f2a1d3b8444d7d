//! Lets the positions that a connection has read together wait for their shard together.
//!
//! `publish ─► **burst** ─► queue of fixes`. Under overload, the positions of a device pile up.
//! Several in one batch share a write to the socket, the reads of the device's state and its rows
//! in the store. So a node gets faster the further it is behind.

use meridian_core::router::ShardIndex;
use meridian_mqtt::packet::Publish;

/// Maximum number of publishes in a burst. More would save little, and each other device would wait
/// longer for its turn.
const PUBLISHES_MAX: u8 = 4;

/// The credits in the queue of a shard that a connection has taken for its next publishes.
#[derive(Debug, Default)]
pub(super) struct PublishBurst {
    /// The publishes that are probably behind the present one in the input.
    expected: u8,
    /// The shard of the credits, and their number.
    taken: Option<(ShardIndex, u8)>,
    /// The connection has left credits unused, like a gateway for several regions.
    has_changed_shard: bool,
}

impl PublishBurst {
    /// Notes the present publish, behind which the input has `unread_bytes`.
    pub(super) fn note_input(&mut self, publish: &Publish, unread_bytes: usize) {
        let topic = publish.topic.as_ref();
        let bytes = publish.payload.len() + topic.map_or(0, |topic| topic.as_str().len());
        self.note_sizes(bytes, unread_bytes);
    }

    fn note_sizes(&mut self, bytes: usize, unread_bytes: usize) {
        let count = (unread_bytes + bytes / 2) / bytes.max(1);
        self.expected = u8::try_from(count).unwrap_or(u8::MAX);
    }

    /// Returns the credits that the present publish must wait for in the queue of `shard`.
    pub(super) fn take_credits(&mut self, shard: ShardIndex) -> u8 {
        let (credits, left) = match self.taken {
            Some((known, left)) if known == shard => (0, left - 1),
            Some(_) => {
                self.has_changed_shard = true;
                (1, 0)
            }
            None if self.has_changed_shard => (1, 0),
            None => {
                let next = self.expected.min(PUBLISHES_MAX - 1);
                (1 + next, next)
            }
        };
        let left = left.min(self.expected);
        self.taken = (left > 0).then_some((shard, left));
        credits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The credits of publishes to these shards, which were read together.
    fn credits(burst: &mut PublishBurst, shards: &[u16]) -> Vec<u8> {
        let of_publish = |(at, shard): (usize, &u16)| {
            burst.note_sizes(100, 106 * (shards.len() - 1 - at));
            burst.take_credits(ShardIndex(*shard))
        };
        shards.iter().enumerate().map(of_publish).collect()
    }

    #[test]
    fn the_first_of_up_to_four_publishes_takes_the_credits_of_all() {
        let mut burst = PublishBurst::default();
        assert_eq!(credits(&mut burst, &[1]), [1]);
        assert_eq!(credits(&mut burst, &[1; 6]), [4, 0, 0, 0, 2, 0]);
        assert_eq!(credits(&mut burst, &[2; 2]), [2, 0]);
    }

    #[test]
    fn a_connection_that_has_left_credits_unused_takes_one_for_each_publish() {
        let mut burst = PublishBurst::default();
        assert_eq!(credits(&mut burst, &[1, 2, 1, 1]), [4, 1, 1, 1]);
        assert_eq!(credits(&mut burst, &[1, 1]), [1, 1]);
    }
}
