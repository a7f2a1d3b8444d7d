//! The key under which a shard knows a device.

/// The name of a device by its key. The key is the name itself or, if devices are distinguished by
/// region, the region, `/` and the name. A name is one topic level and contains no `/`.
#[must_use]
pub fn device_name(key: &str) -> &str {
    key.rsplit_once('/').map_or(key, |(_, name)| name)
}
