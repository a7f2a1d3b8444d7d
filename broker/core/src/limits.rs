//! `[limits]`: how much of the node's resources clients and events may take.
//!
//! The section is defined here, below its users, so that they read a limit as `broker.limits.NAME`.

use std::num::NonZeroU16;
use std::time::Duration;

use meridian_base::throttle::PublishRates;
use meridian_mqtt::session::SessionLimits;
use meridian_settings::units::{BYTES, BYTES_RATE, COUNT, DURATION, RATE, SECOND};
use meridian_settings::{Key, SettingsReader, keys};

use crate::session::{MailboxLimits, PerUser, SessionQuota};
use crate::shards::EventLimits;

/// The messages that wait for one connection, in memory.
pub const MAILBOX_LIMITS: MailboxLimits = MailboxLimits {
    messages_max: 100_000,
    bytes_max: 64 << 20,
};
/// Copies in the queue of any session, so that a connected client loses nothing of a burst.
/// Packet identifiers allow 65,535.
pub const QUEUE_MESSAGES_MAX: u64 = 65_000;
/// QoS 1 and 2 messages that wait because the client's receive maximum is reached.
const OUTBOX_MESSAGES_MAX: usize = 100_000;
/// Unacknowledged messages of one client, if the configuration has no limit.
const WINDOW_MAX: u16 = 4096;
/// Topic aliases of one client.
const TOPIC_ALIASES_MAX: u16 = 64;
/// The largest remaining length of a packet [MQTT-1.5.5].
const REMAINING_LENGTH_MAX: u64 = 268_435_455;
/// One second more would mean that a session never expires [MQTT-3.1.2.11.2].
const SESSION_LIFETIME_MAX: Duration = Duration::from_secs(u32::MAX as u64 - 1);
/// The rate of one device, if the configuration has no rate.
const DEVICE_RATE: &str = "100/s";

keys! {
    /// `[limits]`
    #[derive(Debug, Clone)]
    pub struct LimitsConfig {
        /// The largest packet. The default holds the positions of a day, if there is one every
        /// 10 s. At most 32MB in a cluster.
        max_packet: u32 = Key::measured(&BYTES, 1024..=REMAINING_LENGTH_MAX).or("1MB").narrow(),
        /// Messages to one client without acknowledgement. Only an explicit value is a fixed limit.
        /// Otherwise a client gets its Receive Maximum, or more while it keeps up, up to 4096.
        max_inflight: DefaultLimit<u16> =
            Key::count(1..=65_535).or(32).narrow().then(default_limit),
        /// Messages from one client without acknowledgement.
        receive_maximum: u16 = Key::count(1..=65_535).or(1000).narrow(),
        /// Messages that wait for a client while it is offline. Only an explicit value applies to
        /// those that stay in the event log: all of QoS 1, except retained ones and `cmd/…`.
        max_queued: DefaultLimit<u64> =
            Key::count(1..=QUEUE_MESSAGES_MAX).or(1000).then(default_limit),
        /// Size of one session's queue, connected or not. A message that stays in the event log
        /// takes about 2 bytes.
        max_queued_bytes: u64 = Key::measured(&BYTES, 1024..=64 << 30).or("64MB"),
        /// Connections to this node.
        max_connections: Option<u64> = Key::count(1..=100_000_000)
            .by_default("as many as `max_sessions` and the files that the process may open allow"),
        /// Sessions that outlive their connections.
        max_sessions: u64 = Key::count(1..=100_000_000).or(1_000_000),
        /// Sessions of one user among these. The default is high because a fleet may share a
        /// credential. Anonymous clients count as one user, for which only an explicit value
        /// applies.
        max_sessions_per_user: PerUser =
            Key::measured_or_off(&COUNT, 1..=1_000_000_000).or(10_000).then(per_user),
        /// Connections of one IPv4 address or /64 network of IPv6. Only an explicit value applies
        /// to this machine's own addresses.
        max_connections_per_address: PerAddress =
            Key::measured_or_off(&COUNT, 1..=100_000_000).or(4096).then(per_address),
        /// New connections of one such address or network. Only an explicit value applies to this
        /// machine's own addresses.
        connection_rate_per_address: PerAddress =
            Key::measured_or_off(&RATE, 1..=1_000_000).or("500/s").then(per_address),
        /// Messages of one client.
        publish_rate: Option<u64> = Key::measured_or_off(&RATE, 1..=1_000_000).or("off"),
        /// Bytes of one client.
        publish_bytes_rate: Option<u64> = Key::measured_or_off(&BYTES_RATE, 1..=64 << 30).or("off"),
        /// Messages of all clients of one user on this node.
        user_publish_rate: Option<u64> = Key::measured_or_off(&RATE, 1..=1_000_000).or("off"),
        /// Bytes of all clients of one user on this node.
        user_publish_bytes_rate: Option<u64> =
            Key::measured_or_off(&BYTES_RATE, 1..=64 << 30).or("off"),
        /// Messages of one device over all protocols and nodes. An MQTT client has this rate for
        /// each device whose positions it publishes.
        device_rate: Option<u64> = Key::measured_or_off(&RATE, 1..=1_000_000).or_derived(
            format!("`publish_rate` if that is set, otherwise `{DEVICE_RATE}`"),
            |reader| match publish_rate {
                Some(rate) => format!("{rate}/s"),
                None if reader.is_given("limits.publish_rate") => "off".to_owned(),
                None => DEVICE_RATE.to_owned(),
            },
        ),
        /// Memory of the process. Above it, no further messages are retained, and long queues of
        /// offline clients lose new ones.
        max_memory: Option<u64> = Key::measured(&BYTES, 64 << 20..=1 << 40)
            .by_default("seven tenths of the available memory"),
        /// Retained messages that one user has published. The default is high because a fleet may
        /// share a credential. Anonymous clients count as one user, for which only an explicit
        /// value applies.
        max_retained_per_user: PerUser =
            Key::measured_or_off(&COUNT, 1..=1_000_000_000).or(100_000).then(per_user),
        /// Size of the retained messages that the users of one tenant have published. Each message
        /// counts 512 bytes more than it has.
        max_retained_bytes_per_tenant: Option<u64> = Key::measured(&BYTES, 1 << 10..=1 << 40)
            .by_default("a fifth of `max_memory`"),
        /// Subscriptions of one session. Some programs have one for each value that they show.
        max_subscriptions: usize = Key::count(1..=1_000_000).or(10_000).narrow(),
        /// The longest time that a session may outlive its connection.
        max_session_expiry: Duration = Key::measured(&DURATION, SECOND..=SESSION_LIFETIME_MAX).or("7d"),
        /// The longest time for the whole CONNECT.
        connect_timeout: Duration = Key::measured(&DURATION, SECOND / 10..=600 * SECOND).or("10s"),
        /// The longest keep alive of an MQTT 5.0 client that has one.
        max_keep_alive: Duration = Key::measured(&DURATION, SECOND..=65_535 * SECOND).or("5m"),
        /// Events that each shard keeps.
        max_events: u64 = Key::count(1000..=1_000_000_000).or(1_000_000),
        /// Size of these events.
        max_event_bytes: u64 = Key::measured(&BYTES, 1 << 20..=64 << 30).or("1GB"),
        /// Size up to which a shard keeps more events, if a sink or a session has not read them.
        max_unread_bytes: u64 = Key::measured(&BYTES, 1024..=64 << 30).or("2GB"),
        /// Age of these further events.
        max_unread_age: Duration = Key::measured(&DURATION, SECOND..=SESSION_LIFETIME_MAX).or("7d"),
    }
}

/// A limit that applies more strictly if the configuration names it.
#[derive(Debug, Clone, Copy)]
pub struct DefaultLimit<T> {
    pub value: T,
    /// Whether the configuration has the key.
    pub is_given: bool,
}

impl<T> DefaultLimit<T> {
    /// A limit that the configuration names.
    pub fn given(value: T) -> Self {
        let is_given = true;
        DefaultLimit { value, is_given }
    }
}

fn default_limit<T>(reader: &mut SettingsReader, key: &str, value: T) -> DefaultLimit<T> {
    let is_given = reader.is_given(key);
    DefaultLimit { value, is_given }
}

/// A limit for each address of clients.
#[derive(Debug, Clone, Copy)]
pub struct PerAddress {
    /// For addresses of other machines.
    pub elsewhere: Option<u64>,
    /// For this machine's own addresses.
    pub loopback: Option<u64>,
}

fn per_address(reader: &mut SettingsReader, key: &str, elsewhere: Option<u64>) -> PerAddress {
    PerAddress {
        elsewhere,
        loopback: elsewhere.filter(|_| reader.is_given(key)),
    }
}

/// The default does not apply to anonymous clients, which may be a whole fleet.
fn per_user(reader: &mut SettingsReader, key: &str, user_max: Option<u64>) -> PerUser {
    PerUser {
        user_max,
        anonymous_max: user_max.filter(|_| reader.is_given(key)),
    }
}

impl Default for LimitsConfig {
    fn default() -> Self {
        LimitsConfig::read(&mut SettingsReader::default(), "limits")
    }
}

impl LimitsConfig {
    /// The limits that the MQTT session applies.
    #[must_use]
    pub fn of_session(&self) -> SessionLimits {
        let (keep_alive, expiry) = (self.max_keep_alive, self.max_session_expiry);
        SessionLimits {
            connect_timeout: self.connect_timeout,
            receive_maximum: NonZeroU16::new(self.receive_maximum).unwrap_or(NonZeroU16::MIN),
            max_inflight: self.max_inflight.value,
            window_max: match self.max_inflight.is_given {
                true => self.max_inflight.value,
                false => WINDOW_MAX,
            },
            max_packet: self.max_packet,
            topic_alias_maximum: TOPIC_ALIASES_MAX,
            server_keep_alive_max_s: u16::try_from(keep_alive.as_secs()).unwrap_or(u16::MAX),
            session_expiry_max_s: u32::try_from(expiry.as_secs()).unwrap_or(u32::MAX),
            outbox_messages_max: OUTBOX_MESSAGES_MAX,
        }
    }

    /// The number of sessions that may outlive their connections.
    #[must_use]
    pub fn session_quota(&self) -> SessionQuota {
        SessionQuota {
            total_max: self.max_sessions,
            per_user_max: self.max_sessions_per_user,
        }
    }

    /// The rates of one client, and those of one user.
    #[must_use]
    pub fn publish_rates(&self) -> (PublishRates, PublishRates) {
        let rates = |messages, bytes| PublishRates { messages, bytes };
        (
            rates(self.publish_rate, self.publish_bytes_rate),
            rates(self.user_publish_rate, self.user_publish_bytes_rate),
        )
    }

    /// The limits of each shard's event log, on a volume of this size.
    #[must_use]
    pub fn of_events(&self, volume_bytes: u64) -> EventLimits {
        EventLimits {
            kept: self.max_events,
            kept_bytes_max: self.max_event_bytes,
            volume_bytes,
            unread_bytes_max: self.max_unread_bytes,
            unread_age_max: self.max_unread_age,
        }
    }
}
