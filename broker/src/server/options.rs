//! The configuration as the options of a node, with the limits that cannot be configured.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use meridian_mqtt::session::Limits;
use meridian_shard::{log, standby};

use meridian_access::Access;
use meridian_auth::Auth;
use meridian_base::memory::Memory;
use meridian_config::{AuthConfig, Config, GeoConfig, LimitsConfig, TokenKeys};
use meridian_core::session::{MailboxLimits, SessionQuota};
use meridian_node::node::NodeOptions;

/// Messages that wait for one connection, in memory.
const MAILBOX_MESSAGES_MAX: usize = 100_000;
/// Bytes that wait for one connection, in memory.
const MAILBOX_BYTES_MAX: usize = 64 << 20;
/// QoS 1 and 2 messages that wait because the client's receive maximum is reached.
const OUTBOX_MESSAGES_MAX: usize = 100_000;
/// Messages in the queue of any session, so that a connected client loses nothing of a burst.
/// Packet identifiers allow 65,535.
const QUEUE_MESSAGES_MAX: u64 = 65_000;

pub(super) fn node_options(config: &Config) -> NodeOptions {
    let limits = &config.limits;
    NodeOptions {
        id: config.node.id,
        data_dir: config.node.data_dir.clone(),
        identity_file: config.node.identity_file.clone(),
        fsync: config.fsync,
        min_free: config.min_free,
        sharding: config.sharding.clone(),
        inputs: config.geo.input.clone(),
        device_regions: config.geo.regions.clone(),
        settings: settings(config),
        session_limits: session_limits(limits),
        mailbox_limits: MailboxLimits {
            messages_max: MAILBOX_MESSAGES_MAX,
            bytes_max: MAILBOX_BYTES_MAX,
        },
        offline_messages_max: limits.max_queued,
        subscriptions_max: limits.max_subscriptions,
        shared: config.shared.clone(),
        event_limits: limits.events,
        has_sinks: !config.sinks.is_empty(),
        uncopied_bytes_max: (config.backup.as_ref())
            .and_then(|schedule| schedule.log_every)
            .map(|_| meridian_node::backup::UNCOPIED_BYTES_MAX),
        sink_topics: sink_topics(config),
        auth: auth(&config.auth),
        publish_rates: limits.publish_rates,
        user_publish_rates: limits.user_publish_rates,
        device_rate: limits.device_rate,
        retained_per_user_max: limits.max_retained_per_user,
        memory: Memory::new(limits.max_memory),
        purge_retained: config.auth.purge_retained,
        session_quota: SessionQuota {
            total_max: limits.max_sessions,
            per_user_max: limits.max_sessions_per_user,
        },
        access: Access::new(
            config.auth.acl.as_ref().map(|acl| Arc::clone(&acl.content)),
            config.auth.publish_geo,
        )
        .with_response_topics(config.auth.response_topics.clone()),
        cluster: config.cluster.options.clone(),
        client_addresses: config
            .listeners
            .advertised
            .iter()
            .map(|(listener, address)| ((*listener).to_owned(), address.clone()))
            .chain(config.node.standby.then(standby::mark))
            .chain(witness_mark(config))
            .collect(),
        server_reference: config.cluster.server_reference,
        replication: config.cluster.replication,
        zone: config.node.zone.clone().unwrap_or_default(),
    }
}

fn witness_mark(config: &Config) -> Option<(String, String)> {
    let witness = config.cluster.options.as_ref()?.witness.as_ref()?;
    Some(standby::witness_mark(&witness.address))
}

fn sink_topics(config: &Config) -> Vec<String> {
    let sinks = config.sinks.values();
    let topics = sinks.flat_map(|sink| &sink.filter.topics);
    let topics: BTreeSet<String> = topics.map(ToString::to_string).collect();
    topics.into_iter().collect()
}

fn settings(config: &Config) -> log::Settings {
    let geo = &config.geo;
    log::Settings {
        min_distance_m: geo.min_distance_m,
        max_silence_ms: geo.max_silence.map(ms),
        max_speed_mps: geo.max_speed_mps,
        max_future_ms: ms(geo.max_future),
        queue_messages_max: QUEUE_MESSAGES_MAX,
        queue_bytes_max: config.limits.max_queued_bytes,
        offline_after_leaving_ms: geo.offline_grace.map(ms),
        offline_after_silence_ms: geo.offline_after.map(ms),
        inactive_after_ms: geo.inactive_after.map(ms),
        proximity_m: geo.proximity_m,
        devices_by_region: geo.devices_by_region,
        driving: driving_rules(geo),
        stops: Some(log::StopRules {
            radius_m: geo.stops.radius_m,
            after_ms: geo.stops.after_ms,
        }),
    }
}

fn session_limits(limits: &LimitsConfig) -> Limits {
    Limits {
        connect_timeout: limits.connect_timeout,
        receive_maximum: NonZeroU16::new(limits.receive_maximum).unwrap_or(NonZeroU16::MIN),
        max_inflight: limits.max_inflight,
        max_packet: limits.max_packet,
        topic_alias_maximum: 64,
        server_keep_alive_max_s: u16::try_from(limits.max_keep_alive.as_secs()).unwrap_or(u16::MAX),
        session_expiry_max_s: u32::try_from(limits.max_session_expiry.as_secs())
            .unwrap_or(u32::MAX),
        outbox_messages_max: OUTBOX_MESSAGES_MAX,
    }
}

fn auth(config: &AuthConfig) -> Auth {
    Auth::new(
        config.allow_anonymous,
        config
            .users
            .as_ref()
            .map(|users| Arc::clone(&users.content)),
    )
    .with_tokens(config.tokens.as_ref().map(TokenKeys::first))
    .with_service(config.http.clone())
    .with_bound_client_ids(config.bind_client_id)
}

/// `None` if no rule is set: the previous release does not know these rules.
fn driving_rules(geo: &GeoConfig) -> Option<log::DrivingRules> {
    let low_battery_pct = geo.low_battery_pct.map(|limit| limit as f64);
    let is_any = geo.speed_limit_mps.is_some() || low_battery_pct.is_some() || geo.ignition_alerts;
    is_any.then(|| log::DrivingRules {
        speed_limit_mps: geo.speed_limit_mps,
        speeding_ms: ms(geo.speed_limit_after),
        low_battery_pct,
        ignition: geo.ignition_alerts,
    })
}

fn ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
