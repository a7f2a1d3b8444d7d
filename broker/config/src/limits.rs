//! `[limits]`: how much of the node's resources clients and events may take.

use std::time::Duration;

use meridian_settings::{Reader, units};

use super::{DAY, SECOND};
use meridian_base::throttle::PublishRates;
use meridian_core::session::PerUser;
use meridian_core::shards::EventLimits;
use meridian_gateways::listener::AddressLimits;

/// The largest `limits.max_packet`, bytes: the largest remaining length [MQTT-1.5.5].
const MAX_PACKET_MAX: u64 = 268_435_455;

/// Messages of one device each second, if the configuration has no rate.
const DEVICE_RATE: u64 = 100;

/// `[limits]`
#[derive(Debug, Clone)]
pub struct LimitsConfig {
    /// `max_packet`: the largest packet, bytes. Default 1MB, which holds the positions of a day, if
    /// there is one every 10 s.
    pub max_packet: u32,
    /// `max_inflight`: messages to one client without acknowledgement, 1…65535. Default 32.
    pub max_inflight: u16,
    /// `receive_maximum`: messages from one client without acknowledgement, 1…65535. Default 1000.
    pub receive_maximum: u16,
    /// `max_queued`: messages that wait for a client while it is offline, 1…65000. Default 1000.
    /// For a connected client the limit is 65,000, so that it loses nothing of a burst while it
    /// catches up.
    pub max_queued: u64,
    /// `max_queued_bytes`: size of one session's queue, connected or not. Default 64MB.
    pub max_queued_bytes: u64,
    /// `max_connections`: connections to this node. Default: as many as `max_sessions` and the
    /// files that the process may open allow.
    pub max_connections: Option<u64>,
    /// `max_sessions`: sessions that outlive their connections. Default 1,000,000.
    pub max_sessions: u64,
    /// `max_sessions_per_user`: of these, the sessions of one user. Default 10,000, because a fleet
    /// may share a credential. Anonymous clients count as one user, for which only an explicit
    /// value applies.
    pub max_sessions_per_user: PerUser,
    /// - `max_connections_per_address`: connections of one IPv4 address or /64 network of IPv6.
    ///   Default 4096.
    /// - `connection_rate_per_address`: new connections of the same. Default 500/s.
    ///
    /// Only explicit values apply to this machine's own addresses.
    pub per_address: AddressLimits,
    /// The same for this machine's own addresses.
    pub per_loopback_address: AddressLimits,
    /// `device_rate`: messages of one device over all protocols and nodes, such as `100/s`. An MQTT
    /// client has this rate for each device whose positions it publishes. Default: `publish_rate`
    /// if that is set, otherwise 100/s.
    pub device_rate: Option<u64>,
    /// - `publish_rate`: messages of one client, such as `100/s`. Default off.
    /// - `publish_bytes_rate`: bytes of one client, such as `1MB/s`. Default off.
    pub publish_rates: PublishRates,
    /// - `user_publish_rate`: messages of all clients of one user on this node. Default off.
    /// - `user_publish_bytes_rate`: bytes of the same. Default off.
    pub user_publish_rates: PublishRates,
    /// `max_memory`: memory of the process, bytes. Above it, no further messages are retained or
    /// queued for offline clients. Default: seven tenths of the available memory.
    pub max_memory: Option<u64>,
    /// `max_retained_per_user`: retained messages that one user has published. Default 100,000,
    /// because a fleet may share a credential. Anonymous clients count as one user, for which only
    /// an explicit value applies.
    pub max_retained_per_user: PerUser,
    /// `max_subscriptions`: subscriptions of one session. Default 10,000, because some programs
    /// have one for each value that they show.
    pub max_subscriptions: usize,
    /// `max_session_expiry`: the longest time that a session may outlive its connection. Default
    /// 7d.
    pub max_session_expiry: Duration,
    /// `connect_timeout`: the longest time for the whole CONNECT. Default 10s.
    pub connect_timeout: Duration,
    /// `max_keep_alive`: the longest keep alive of an MQTT 5.0 client that has one. Default 5m.
    pub max_keep_alive: Duration,
    /// - `max_events`: events that each shard keeps. Default 1,000,000.
    /// - `max_event_bytes`: their size. Default 1GB.
    /// - `max_unread_bytes`: size of further events that a sink has not read. Default 2GB.
    /// - `max_unread_age`: age of these further events. Default 7d.
    pub events: EventLimits,
}

pub(super) fn read(reader: &mut Reader) -> LimitsConfig {
    let small = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
    let seconds = |count: u32| Duration::from_secs(u64::from(count));
    let connections_given = reader.is_given("limits.max_connections");
    let max_connections = reader.number("limits.max_connections", 1, 1, 100_000_000);
    let (per_address, per_loopback_address) = read_per_address(reader);
    let has_client_rate = reader.is_given("limits.publish_rate");
    let publish_rates = read_rates(reader, "publish");
    let device_rate = if has_client_rate {
        publish_rates.messages
    } else {
        Some(DEVICE_RATE)
    };
    LimitsConfig {
        device_rate: reader.measured_or_off(
            "limits.device_rate",
            &units::RATE,
            1..=1_000_000,
            device_rate,
        ),
        max_sessions: reader.number("limits.max_sessions", 1_000_000, 1, 100_000_000),
        max_sessions_per_user: read_per_user(reader, "limits.max_sessions_per_user", 10_000),
        max_retained_per_user: read_per_user(reader, "limits.max_retained_per_user", 100_000),
        max_memory: reader.measured("limits.max_memory", &units::BYTES, 64 << 20..=1 << 40),
        per_address,
        per_loopback_address,
        publish_rates,
        user_publish_rates: read_rates(reader, "user_publish"),
        max_packet: read_max_packet(reader),
        max_inflight: small(reader.number("limits.max_inflight", 32, 1, 65_535)),
        receive_maximum: small(reader.number("limits.receive_maximum", 1000, 1, 65_535)),
        max_queued: reader.number("limits.max_queued", 1000, 1, 65_000),
        max_queued_bytes: reader
            .measured("limits.max_queued_bytes", &units::BYTES, 1024..=64 << 30)
            .unwrap_or(64 << 20),
        max_connections: connections_given.then_some(max_connections),
        max_subscriptions: usize::try_from(reader.number(
            "limits.max_subscriptions",
            10_000,
            1,
            1_000_000,
        ))
        .unwrap_or(10_000),
        // 2^32 - 1 would mean that the session never expires [MQTT-3.1.2.11.2].
        max_session_expiry: reader
            .measured(
                "limits.max_session_expiry",
                &units::DURATION,
                SECOND..=seconds(u32::MAX - 1),
            )
            .unwrap_or(7 * DAY),
        connect_timeout: reader
            .measured(
                "limits.connect_timeout",
                &units::DURATION,
                Duration::from_millis(100)..=seconds(600),
            )
            .unwrap_or(Duration::from_secs(10)),
        max_keep_alive: reader
            .measured(
                "limits.max_keep_alive",
                &units::DURATION,
                SECOND..=seconds(65_535),
            )
            .unwrap_or(Duration::from_secs(300)),
        events: read_events(reader),
    }
}

fn read_max_packet(reader: &mut Reader) -> u32 {
    let bytes = reader.measured("limits.max_packet", &units::BYTES, 1024..=MAX_PACKET_MAX);
    u32::try_from(bytes.unwrap_or(1 << 20)).unwrap_or(u32::MAX)
}

/// The limits of other machines' addresses, and those of this machine's own addresses.
fn read_per_address(reader: &mut Reader) -> (AddressLimits, AddressLimits) {
    // The default does not apply to this machine's own addresses; an explicit value does.
    let max_given = reader.is_given("limits.max_connections_per_address");
    let max = reader.measured_or_off(
        "limits.max_connections_per_address",
        &units::COUNT,
        1..=100_000_000,
        Some(4096),
    );
    let rate_given = reader.is_given("limits.connection_rate_per_address");
    let rate = reader.measured_or_off(
        "limits.connection_rate_per_address",
        &units::RATE,
        1..=1_000_000,
        Some(500),
    );
    let loopback = AddressLimits {
        max: max.filter(|_| max_given),
        rate: rate.filter(|_| rate_given),
    };
    (AddressLimits { max, rate }, loopback)
}

fn read_events(reader: &mut Reader) -> EventLimits {
    EventLimits {
        kept: reader.number("limits.max_events", 1_000_000, 1000, 1_000_000_000),
        kept_bytes_max: reader
            .measured("limits.max_event_bytes", &units::BYTES, 1 << 20..=64 << 30)
            .unwrap_or(1 << 30),
        unread_bytes_max: reader
            .measured("limits.max_unread_bytes", &units::BYTES, 1024..=64 << 30)
            .unwrap_or(2 << 30),
        unread_age_max: reader
            .measured(
                "limits.max_unread_age",
                &units::DURATION,
                SECOND..=Duration::from_secs(u64::from(u32::MAX - 1)),
            )
            .unwrap_or(7 * DAY),
    }
}

/// The default does not apply to anonymous clients, which may be a whole fleet; an explicit value
/// does.
fn read_per_user(reader: &mut Reader, key: &str, default: u64) -> PerUser {
    let is_given = reader.is_given(key);
    let user_max = reader.measured_or_off(key, &units::COUNT, 1..=1_000_000_000, Some(default));
    PerUser {
        user_max,
        anonymous_max: user_max.filter(|_| is_given),
    }
}

fn read_rates(reader: &mut Reader, of: &str) -> PublishRates {
    let (messages, bytes) = (
        format!("limits.{of}_rate"),
        format!("limits.{of}_bytes_rate"),
    );
    PublishRates {
        messages: reader.measured_or_off(&messages, &units::RATE, 1..=1_000_000, None),
        bytes: reader.measured_or_off(&bytes, &units::BYTES_RATE, 1..=64 << 30, None),
    }
}
