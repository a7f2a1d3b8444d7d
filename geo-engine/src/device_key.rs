//! The key under which a shard knows a device.

/// Length of the name of a tenant, bytes.
const TENANT_NAME_BYTES_MAX: usize = 32;

/// The name of a device by its key. The key is the name itself or, if devices are distinguished by
/// region or by tenant, the region or the tenant, `/` and the name. A name is one topic level and
/// contains no `/`.
#[must_use]
pub fn device_name(key: &str) -> &str {
    let slash = key.bytes().rposition(|byte| byte == b'/');
    slash.map_or(key, |slash| &key[slash + 1..])
}

/// The region or the tenant in the key of a device, if it has one.
#[must_use]
pub fn key_prefix(key: &str) -> Option<&str> {
    key.rsplit_once('/').map(|(prefix, _)| prefix)
}

/// The tenant that the name of a region shows: `acme` for `acme:hel`. The tenant need not exist.
#[must_use]
pub fn tenant_in_region(region: &str) -> Option<&str> {
    let (name, _) = region.split_once(':')?;
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let is_name = (1..=TENANT_NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('-')
        && name.bytes().all(is_allowed);
    is_name.then_some(name)
}
