//! Checks the names of regions.

/// The longest name of a region, bytes.
const REGION_BYTES_MAX: usize = 1024;

/// Returns the reason why `level` cannot be the name of a region, or of another topic level that
/// the broker routes by.
#[must_use]
pub fn region_mistake(level: &str) -> Option<String> {
    let reason = if level.is_empty() {
        "a topic level needs at least one character"
    } else if level.len() > REGION_BYTES_MAX {
        return Some(format!(
            "a name of {} bytes is too long: at most {REGION_BYTES_MAX} are allowed",
            level.len()
        ));
    } else if level.contains(['/', '+', '#']) {
        "a topic level must not contain `/`, `+` or `#`"
    } else if level.contains(char::is_control) {
        "a topic level must not contain control characters"
    } else if level.starts_with('$') {
        "names that begin with `$` are reserved for the broker"
    } else if level == "meta" || level.starts_with("default-") {
        "the name is reserved for a shard of the broker"
    } else {
        return None;
    };
    Some(format!(
        "`{}` cannot be used: {reason}",
        level.escape_debug()
    ))
}

/// Returns the first character of a region's name that is probably a typing mistake: anything but a
/// letter, digit, `-`, `_` or `.`.
#[must_use]
pub fn unusual_character(region: &str) -> Option<char> {
    region
        .chars()
        .find(|&c| !c.is_alphanumeric() && !matches!(c, '-' | '_' | '.'))
}
