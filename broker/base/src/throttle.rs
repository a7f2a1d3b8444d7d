//! Limits how fast a client may publish, and all clients of a user together.
//!
//! Nothing is read from a client that is too fast, and none of its messages is dropped. The used
//! part of a rate outlives the connection, so that a client gains nothing by connecting again. The
//! rates of devices, which hold over all nodes, are in [`crate::device_rates`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use crate::bucket::Bucket;

/// Names that are remembered with their rates, in addition to those of connected clients.
const REMEMBERED_MAX: usize = 1024;

/// Permitted rates; `None` means no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct PublishRates {
    /// Messages per second.
    pub messages: Option<u64>,
    /// Bytes of PUBLISH packets per second.
    pub bytes: Option<u64>,
}

impl PublishRates {
    fn are_off(&self) -> bool {
        self.messages.is_none() && self.bytes.is_none()
    }
}

#[derive(Debug)]
struct Buckets {
    messages: Option<Bucket>,
    bytes: Option<Bucket>,
}

impl Buckets {
    fn new(rates: PublishRates, now: Instant) -> Self {
        let bucket = |rate: Option<u64>| rate.map(|rate| Bucket::new(rate, now));
        Buckets {
            messages: bucket(rates.messages),
            bytes: bucket(rates.bytes),
        }
    }

    /// Takes a PUBLISH of `bytes` bytes, on credit if need be. Returns when the next one may be
    /// taken; `None` means at once.
    fn take(&mut self, bytes: u64, now: Instant) -> Option<Instant> {
        let costs = [(&mut self.messages, 1), (&mut self.bytes, bytes)];
        costs
            .into_iter()
            .filter_map(|(bucket, cost)| bucket.as_mut()?.take(cost, now))
            .max()
    }

    /// Returns when the next PUBLISH may be taken; `None` means at once.
    fn ready(&self, now: Instant) -> Option<Instant> {
        let buckets = [&self.messages, &self.bytes].into_iter().flatten();
        buckets.filter_map(|bucket| bucket.ready(now)).max()
    }

    fn are_full(&self, now: Instant) -> bool {
        let mut buckets = [&self.messages, &self.bytes].into_iter().flatten();
        buckets.all(|bucket| bucket.is_full(now))
    }
}

/// The rates that all connections of one name share.
#[derive(Debug, Clone)]
pub struct Share(Arc<Mutex<Buckets>>);

/// Limits the publications under each name, of a client or a user, over all its connections to this
/// node.
#[derive(Debug, Default)]
pub struct SharedRates {
    rates: PublishRates,
    names: Mutex<Names>,
}

#[derive(Debug, Default)]
struct Names {
    shares: HashMap<Box<str>, Share>,
    /// Number of names above which those that need not be remembered are removed.
    sweep_above: usize,
}

impl SharedRates {
    /// Gives each name the same rates.
    #[must_use]
    pub fn new(rates: PublishRates) -> Self {
        SharedRates {
            rates,
            names: Mutex::default(),
        }
    }

    /// Returns the share of `name`. It outlives the connections until its buckets are full again.
    pub fn share_of(&self, name: &str, now: Instant) -> Option<Share> {
        if self.rates.are_off() {
            return None;
        }
        let mut names = self.names.lock();
        if let Some(share) = names.shares.get(name) {
            return Some(share.clone());
        }
        if names.shares.len() >= names.sweep_above.max(REMEMBERED_MAX) {
            names.shares.retain(|_, share| {
                Arc::strong_count(&share.0) > 1 || !share.0.lock().are_full(now)
            });
            names.sweep_above = 2 * names.shares.len();
        }
        let share = Share(Arc::new(Mutex::new(Buckets::new(self.rates, now))));
        names.shares.insert(name.into(), share.clone());
        Some(share)
    }
}

/// Takes a publication of `bytes` bytes from each of `shares`, for a client that can be told to
/// wait. Takes nothing if one of them has used up its rate, and returns when there is room again.
pub fn try_take(shares: &[Share], bytes: u64, now: Instant) -> Result<(), Instant> {
    let ready = shares.iter().filter_map(|share| share.0.lock().ready(now));
    if let Some(ready) = ready.max() {
        return Err(ready);
    }
    for share in shares {
        share.0.lock().take(bytes, now);
    }
    Ok(())
}

/// The rate limits of one connection. There are none before the client is identified, because
/// nothing is published until then.
#[derive(Debug, Default)]
pub struct Throttle {
    /// `None` where clients have no rate.
    client: Option<Share>,
    /// `None` before a user is authenticated, and where users have no rate.
    user: Option<Share>,
    held_until: Option<Instant>,
}

impl Throttle {
    /// Counts publications from now on for the client, and for its user too. If one of them has
    /// used up its rate, the new connection waits: one more connection does not allow one more
    /// message.
    pub fn join(&mut self, client: Option<Share>, user: Option<Share>, now: Instant) {
        let shares = [&client, &user].into_iter().flatten();
        let ready = shares.filter_map(|share| share.0.lock().ready(now)).max();
        self.held_until = self.held_until.max(ready);
        self.client = client;
        self.user = user;
    }

    /// Records a PUBLISH of `bytes` bytes.
    pub fn published(&mut self, bytes: u64, now: Instant) {
        let shares = [&self.client, &self.user].into_iter().flatten();
        let ready = shares.filter_map(|share| share.0.lock().take(bytes, now));
        let ready = ready.max();
        if ready.is_some() && self.held_until.is_none() {
            metrics::counter!("meridian_publish_throttled_total").increment(1);
        }
        self.held_until = ready;
    }

    /// Reads nothing more before `ready`: a device or a tenant has used up its rate.
    pub fn wait_until(&mut self, ready: Option<Instant>) {
        if ready.is_some() && self.held_until.is_none() {
            metrics::counter!("meridian_publish_throttled_total").increment(1);
        }
        self.held_until = self.held_until.max(ready);
    }

    /// Until when nothing is read from the client.
    pub fn held_until(&self) -> Option<Instant> {
        self.held_until
    }

    /// Ends the delay if its time is over. Returns whether it did.
    pub fn release(&mut self, now: Instant) -> bool {
        let is_time = self.held_until.is_some_and(|until| until <= now);
        if is_time {
            self.held_until = None;
        }
        is_time
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn rates(messages: u64) -> PublishRates {
        PublishRates {
            messages: Some(messages),
            bytes: None,
        }
    }

    /// Returns how many messages each of `clients` gets through in `time`, if all publish without
    /// pause.
    fn publish(clients: &mut [Throttle], from: Instant, time: Duration) -> Vec<u64> {
        let mut published = vec![0; clients.len()];
        let mut now = from;
        while now < from + time {
            for (client, count) in clients.iter_mut().zip(&mut published) {
                client.release(now);
                if client.held_until().is_none() {
                    client.published(100, now);
                    *count += 1;
                }
            }
            now += Duration::from_millis(1);
        }
        published
    }

    #[test]
    fn the_clients_of_a_user_share_its_rate_evenly_and_others_have_their_own() {
        let now = Instant::now();
        let users = SharedRates::new(rates(10));
        let client = |user| {
            let mut client = Throttle::default();
            client.join(None, users.share_of(user, now), now);
            client
        };
        let mut clients = [
            client("anna"),
            client("anna"),
            client("anna"),
            client("bert"),
        ];
        let got = publish(&mut clients, now, Duration::from_secs(60));
        // 600 in a minute, two seconds' worth at once, and one on credit for each.
        let of_anna: u64 = got[..3].iter().sum();
        assert!((615..=625).contains(&of_anna), "{got:?}");
        assert!(
            got[..3].iter().all(|count| (195..=220).contains(count)),
            "{got:?}"
        );
        assert!((615..=622).contains(&got[3]), "{got:?}");
    }

    #[test]
    fn a_clients_own_rate_holds_beside_its_users() {
        let now = Instant::now();
        let users = SharedRates::new(rates(100));
        let clients = SharedRates::new(rates(5));
        let mut slow = Throttle::default();
        slow.join(clients.share_of("c", now), users.share_of("anna", now), now);
        let got = publish(&mut [slow], now, Duration::from_secs(20));
        assert!((108..=112).contains(&got[0]), "{got:?}");
    }

    #[test]
    fn a_reconnect_does_not_reset_the_rate_of_a_client_or_user() {
        let now = Instant::now();
        let rates = SharedRates::new(rates(10));
        let come = |as_user: bool| {
            let mut client = Throttle::default();
            let name = if as_user { "anna" } else { "truck-7" };
            let share = rates.share_of(name, now);
            let (own, of_user) = if as_user {
                (None, share)
            } else {
                (share, None)
            };
            client.join(own, of_user, now);
            (0..)
                .take_while(|_| {
                    client.published(100, now);
                    client.held_until().is_none()
                })
                .count()
        };
        for as_user in [true, false] {
            assert_eq!([(); 3].map(|()| come(as_user)), [19, 0, 0]);
        }
    }

    /// A device that sends over MQTT and over HTTP has one rate.
    #[test]
    fn a_client_that_can_be_told_to_wait_shares_the_rate_and_pays_only_for_accepted_messages() {
        let now = Instant::now();
        let (clients, users) = (SharedRates::new(rates(10)), SharedRates::new(rates(100)));
        let mut by_mqtt = Throttle::default();
        by_mqtt.join(clients.share_of("truck", now), None, now);
        (0..15).for_each(|_| by_mqtt.published(100, now));
        let shares = [clients.share_of("truck", now), users.share_of("anna", now)];
        let shares: Vec<Share> = shares.into_iter().flatten().collect();
        let taken = (0..50).filter(|_| try_take(&shares, 100, now).is_ok());
        assert_eq!(taken.count(), 5, "of two seconds' worth");
        let ready = try_take(&shares, 100, now).unwrap_err();
        assert_eq!(ready, now + Duration::from_millis(100));
        let left = (0..500).filter(|_| try_take(&shares[1..], 100, now).is_ok());
        assert_eq!(
            left.count(),
            200 - 5,
            "refused messages cost the user nothing"
        );
        assert_eq!(try_take(&shares[..1], 100, ready), Ok(()));
    }

    #[test]
    fn the_rates_of_offline_users_are_forgotten_once_they_owe_nothing() {
        let now = Instant::now();
        let users = SharedRates::new(rates(10));
        let here = users.share_of("here", now).unwrap();
        users.share_of("owes", now).unwrap().0.lock().take(1, now);
        for number in 0..10 * REMEMBERED_MAX {
            users.share_of(&format!("user-{number}"), now);
        }
        let known = users.names.lock();
        assert!(
            known.shares.len() <= 2 * REMEMBERED_MAX,
            "{}",
            known.shares.len()
        );
        assert!(Arc::ptr_eq(&known.shares["here"].0, &here.0));
        assert!(known.shares.contains_key("owes"));
        let off = SharedRates::default();
        assert!(off.share_of("anna", now).is_none());
    }
}
