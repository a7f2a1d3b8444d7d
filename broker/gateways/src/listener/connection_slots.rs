//! Limits the number of connections, in all and from one address, and the rate of new ones.
//!
//! `accept ─► **slot** ─► handshake ─► connection`. A slot is taken before the first byte is read,
//! and is always released with the connection.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use meridian_auth::peer::AddressGroup;
use meridian_base::bucket::Bucket;
use meridian_base::limit_log::Limit;
use parking_lot::Mutex;

/// Addresses whose rate is remembered beside those that are connected.
const REMEMBERED_MAX: usize = 4096;

/// Limits for connections.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Connections in all.
    pub total_max: u64,
    /// Limits for each origin except this machine.
    pub elsewhere: AddressLimits,
    /// Limits for this machine's own addresses.
    pub loopback: AddressLimits,
}

/// Limits for one origin.
#[derive(Debug, Clone, Copy, Default)]
pub struct AddressLimits {
    /// Connections.
    pub max: Option<u64>,
    /// New connections per second. Two seconds' worth may come at once.
    pub rate: Option<u64>,
}

/// The limit that rejects a connection. Each is a value of
/// `meridian_connections_refused_total{reason}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitReached {
    /// All slots are taken.
    Total,
    /// The address has as many connections as it may.
    Address,
    /// The address connects too fast.
    AddressRate,
    /// The node is overloaded, and new connections have piled up.
    Overload,
}

impl LimitReached {
    /// The metric's label.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            LimitReached::Total => "full",
            LimitReached::Address => "address_full",
            LimitReached::AddressRate => "address_too_fast",
            LimitReached::Overload => "overloaded",
        }
    }

    /// The limit, as operators are told of it.
    #[must_use]
    pub(super) fn limit(self) -> Limit {
        match self {
            LimitReached::Total => Limit::Connections,
            LimitReached::Address => Limit::AddressConnections,
            LimitReached::AddressRate => Limit::AddressRate,
            LimitReached::Overload => Limit::Overload,
        }
    }
}

/// The slots for the connections of all listeners of a node.
#[derive(Debug)]
pub struct ConnectionSlots {
    limits: ConnectionLimits,
    taken: Mutex<UsedSlots>,
}

#[derive(Debug, Default)]
struct UsedSlots {
    total: u64,
    /// Connections that found all slots taken.
    refused: u64,
    of_addresses: HashMap<AddressGroup, AddressUsage>,
}

#[derive(Debug)]
struct AddressUsage {
    slots: u64,
    rate: Option<Bucket>,
}

/// The use of all slots.
pub(super) struct Usage {
    pub(super) taken: u64,
    pub(super) max: u64,
    /// Connections that have found all slots taken.
    pub(super) refused: u64,
}

/// One connection's slot. It is free again when this is dropped.
#[derive(Debug)]
pub struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    /// `None` while only the address of the proxy is known.
    origin: Option<AddressGroup>,
}

impl ConnectionSlots {
    /// Creates the slots, all of them free.
    #[must_use]
    pub fn new(limits: ConnectionLimits) -> Arc<Self> {
        Arc::new(ConnectionSlots {
            limits,
            taken: Mutex::default(),
        })
    }

    pub(super) fn usage(&self) -> Usage {
        let taken = self.taken.lock();
        Usage {
            taken: taken.total,
            max: self.limits.total_max,
            refused: taken.refused,
        }
    }

    /// Takes a slot for a connection whose client address may not be known yet.
    ///
    /// # Errors
    /// [`LimitReached::Total`].
    pub fn take(self: &Arc<Self>) -> Result<ConnectionSlot, LimitReached> {
        let mut taken = self.taken.lock();
        if taken.total >= self.limits.total_max {
            taken.refused += 1;
            return Err(LimitReached::Total);
        }
        taken.total += 1;
        Ok(ConnectionSlot {
            slots: Arc::clone(self),
            origin: None,
        })
    }
}

impl ConnectionSlot {
    /// Assigns the slot to `address`.
    ///
    /// # Errors
    /// [`LimitReached`] if the address may not have it. The slot is then to be dropped.
    pub fn assign(&mut self, address: IpAddr, now: Instant) -> Result<(), LimitReached> {
        assert!(self.origin.is_none(), "a slot is assigned once");
        let limits = if address.to_canonical().is_loopback() {
            self.slots.limits.loopback
        } else {
            self.slots.limits.elsewhere
        };
        let origin = AddressGroup::of(address);
        let mut taken = self.slots.taken.lock();
        let connected = usize::try_from(taken.total).unwrap_or(usize::MAX);
        if taken.of_addresses.len() > connected.saturating_add(REMEMBERED_MAX) {
            taken
                .of_addresses
                .retain(|_, usage| !usage.is_forgettable(now));
        }
        let usage = taken
            .of_addresses
            .entry(origin)
            .or_insert_with(|| AddressUsage {
                slots: 0,
                rate: limits.rate.map(|rate| Bucket::new(rate, now)),
            });
        if limits.max.is_some_and(|max| usage.slots >= max) {
            return Err(LimitReached::Address);
        }
        if usage
            .rate
            .as_mut()
            .is_some_and(|rate| !rate.try_take(1, now))
        {
            return Err(LimitReached::AddressRate);
        }
        usage.slots += 1;
        self.origin = Some(origin);
        Ok(())
    }
}

impl AddressUsage {
    fn is_forgettable(&self, now: Instant) -> bool {
        self.slots == 0 && self.rate.is_none_or(|rate| rate.is_full(now))
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut taken = self.slots.taken.lock();
        taken.total -= 1;
        let Some(origin) = self.origin else { return };
        let Some(usage) = taken.of_addresses.get_mut(&origin) else {
            return;
        };
        usage.slots -= 1;
        if usage.slots == 0 && usage.rate.is_none() {
            taken.of_addresses.remove(&origin);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn limits() -> ConnectionLimits {
        ConnectionLimits {
            total_max: 6,
            elsewhere: AddressLimits {
                max: Some(2),
                rate: None,
            },
            loopback: AddressLimits::default(),
        }
    }
    fn connect(
        slots: &Arc<ConnectionSlots>,
        address: &str,
        now: Instant,
    ) -> Result<ConnectionSlot, LimitReached> {
        let mut slot = slots.take()?;
        slot.assign(address.parse().unwrap(), now)?;
        Ok(slot)
    }

    /// Attack S14.
    #[test]
    fn an_address_has_its_share_and_leaves_the_rest_to_others() {
        let (slots, now) = (ConnectionSlots::new(limits()), Instant::now());
        let first = connect(&slots, "192.0.2.1", now).unwrap();
        let _second = connect(&slots, "::ffff:192.0.2.1", now).unwrap();
        assert_eq!(
            connect(&slots, "192.0.2.1", now).unwrap_err(),
            LimitReached::Address
        );
        let _other = connect(&slots, "192.0.2.2", now).unwrap();
        drop(first);
        let _again = connect(&slots, "192.0.2.1", now).unwrap();
        // Connections from this machine count in the total, but have limits of their own.
        let _local: Vec<ConnectionSlot> = (0..3)
            .map(|_| connect(&slots, "127.0.0.1", now).unwrap())
            .collect();
        assert_eq!(
            connect(&slots, "192.0.2.3", now).unwrap_err(),
            LimitReached::Total
        );
    }

    #[test]
    fn a_network_of_ipv6_counts_as_one_address() {
        let (slots, now) = (ConnectionSlots::new(limits()), Instant::now());
        let _slots =
            ["2001:db8::1", "2001:db8::ffff:2"].map(|from| connect(&slots, from, now).unwrap());
        assert_eq!(
            connect(&slots, "2001:db8::3", now).unwrap_err(),
            LimitReached::Address
        );
        connect(&slots, "2001:db8:0:1::1", now).unwrap();
    }

    #[test]
    fn an_address_that_connects_too_fast_is_refused_and_forgotten_after_it_has_left() {
        let start = Instant::now();
        let slots = ConnectionSlots::new(ConnectionLimits {
            elsewhere: AddressLimits::default(),
            loopback: AddressLimits {
                max: None,
                rate: Some(1),
            },
            ..limits()
        });
        for _ in 0..2 {
            connect(&slots, "127.0.0.1", start).unwrap();
        }
        assert_eq!(
            connect(&slots, "127.0.0.1", start).unwrap_err(),
            LimitReached::AddressRate
        );
        connect(&slots, "127.0.0.1", start + Duration::from_secs(1)).unwrap();
        for number in 0..2 * REMEMBERED_MAX {
            let address = format!("127.{}.{}.1", 1 + number / 256, number % 256);
            connect(
                &slots,
                &address,
                start + Duration::from_secs(10 + number as u64),
            )
            .unwrap();
        }
        assert!(slots.taken.lock().of_addresses.len() <= REMEMBERED_MAX + 2);
        assert_eq!(slots.taken.lock().total, 0);
    }
}
