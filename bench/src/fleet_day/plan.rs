//! The present orders for the trackers and the consumer.

use std::io;
use std::time::Duration;

/// The present orders for the trackers and the consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Plan {
    /// Time between two positions of a device.
    pub(super) interval: Duration,
    /// A fifth of the devices has no network.
    has_outage: bool,
    /// The devices take no new positions, and still send those that they have.
    pub(super) is_parked: bool,
    /// The consumer has no connection.
    pub(super) is_consumer_stopped: bool,
}

impl Plan {
    pub(super) fn new(interval: Duration) -> Self {
        Plan {
            interval,
            has_outage: false,
            is_parked: false,
            is_consumer_stopped: false,
        }
    }

    /// The plan after an order: `interval MILLISECONDS`, `outage`, `network` or `park` for the
    /// trackers, `stop` or `resume` for the consumer.
    pub(super) fn follow(mut self, order: &str) -> io::Result<Self> {
        let interval_ms = order.strip_prefix("interval ").map(str::parse::<u64>);
        match (order, interval_ms) {
            (_, Some(Ok(ms @ 1..))) => self.interval = Duration::from_millis(ms),
            ("outage", _) => self.has_outage = true,
            ("network", _) => self.has_outage = false,
            ("park", _) => self.is_parked = true,
            ("stop", _) => self.is_consumer_stopped = true,
            ("resume", _) => self.is_consumer_stopped = false,
            _ => {
                return Err(io::Error::other(format!(
                    "unknown order {order:?}: use interval MILLISECONDS, outage, network, park, \
                     stop or resume"
                )));
            }
        }
        Ok(self)
    }

    pub(super) fn without_outage(mut self) -> Self {
        self.has_outage = false;
        self
    }

    pub(super) fn is_in_outage_area(device: u32) -> bool {
        device.is_multiple_of(5)
    }

    pub(super) fn has_network(&self, device: u32) -> bool {
        !self.has_outage || !Plan::is_in_outage_area(device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_takes_the_network_of_a_fifth_and_an_unknown_order_is_an_error() {
        let plan = Plan::new(Duration::from_secs(10)).follow("outage").unwrap();
        assert_eq!((0..100).filter(|n| plan.has_network(*n)).count(), 80);
        let plan = plan.follow("interval 2500").unwrap().follow("network");
        assert_eq!(plan.unwrap(), Plan::new(Duration::from_millis(2500)));
        assert!(Plan::new(Duration::ZERO).follow("interval 0").is_err());
    }
}
