//! The configuration as operators may see it.

use meridian_proto::NodeId;
use meridian_sinks::http::HttpTarget;
use serde_json::json;

use meridian_auth::HttpOptions;
use meridian_config::Config;

/// Returns the configuration without hashes and tokens. `id` is the number of the node, which the
/// cluster may have assigned.
pub(super) fn shown(config: &Config, id: NodeId) -> serde_json::Value {
    let seconds = |duration: std::time::Duration| duration.as_secs_f64();
    json!({
        "node": { "id": id, "data_dir": config.node.data_dir, "zone": config.node.zone,
            "standby": config.node.standby },
        "sharding": {
            "roots": config.sharding.roots, "regions": config.sharding.regions,
            "default_shards": config.sharding.default_shards,
        },
        "auth": {
            "allow_anonymous": config.auth.allow_anonymous, "users": config.auth.users.as_ref().map(|users| users.content.len()),
            "acl_file": config.auth.acl.as_ref().map(|acl| &acl.path),
            "api_token": config.auth.api_token,
            "http": config.auth.http.as_ref().map(|service| shown_service(service.options())),
        },
        "limits": {
            "max_packet": config.limits.max_packet, "max_inflight": config.limits.max_inflight,
            "receive_maximum": config.limits.receive_maximum, "max_queued": config.limits.max_queued,
            "max_connections": config.limits.max_connections,
        },
        "durability": { "fsync": config.fsync, "min_free": config.min_free },
        "geo": {
            "min_distance_m": config.geo.min_distance_m, "max_silence_s": config.geo.max_silence.map(seconds),
            "max_speed_mps": config.geo.max_speed_mps, "max_future_s": seconds(config.geo.max_future),
            "offline_grace_s": config.geo.offline_grace.map(seconds), "offline_after_s": config.geo.offline_after.map(seconds),
            "inactive_after_s": config.geo.inactive_after.map(seconds), "proximity_m": config.geo.proximity_m,
            "device_scope": if config.geo.devices_by_region { "region" } else { "cluster" },
            "speed_limit_mps": config.geo.speed_limit_mps, "speed_limit_after_s": seconds(config.geo.speed_limit_after),
            "low_battery_pct": config.geo.low_battery_pct, "ignition_alerts": config.geo.ignition_alerts,
        },
        "tracing": {
            "endpoint": config.tracing.endpoint.as_ref().map(HttpTarget::place), "ratio": config.tracing.ratio,
        },
        "backup": config.backup.as_ref().map(|schedule| json!({
            "path": schedule.place.to_string(), "every_s": seconds(schedule.every), "keep_s": seconds(schedule.keep),
            "key_file": schedule.key_file, "log_every_s": schedule.log_every.map(seconds),
        })),
        "sinks": config.sinks.keys().collect::<Vec<_>>(),
        "warnings": config.warnings.iter().map(|warning| json!({ "key": warning.key, "detail": warning.what })).collect::<Vec<_>>(),
    })
}

fn shown_service(service: &HttpOptions) -> serde_json::Value {
    let headers = service.headers.iter();
    let headers = headers.map(|(name, value)| (name.to_string(), json!(value)));
    json!({
        "url": service.target.place(), "ca": service.target.ca(), "timeout_s": service.timeout.as_secs_f64(),
        "max_calls": service.calls_max, "headers": headers.collect::<serde_json::Map<_, _>>(),
    })
}
