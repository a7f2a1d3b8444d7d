//! Memory of this process: how much it uses, and its limit.
//!
//! `/proc ─► **memory** ─► retained messages, queues`. Retained messages and the queues of offline
//! clients are in the memory of every node, and are loaded again at a restart: a node that the
//! kernel killed for lack of memory would be killed again. So while the process is above its limit,
//! no further messages are retained, and the long queues of offline clients stop growing.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Interval of the measurements.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Default limit, in percent of the available memory.
const PERCENT: u64 = 70;

/// See the module.
#[derive(Debug)]
pub struct Memory {
    /// Bytes.
    max: u64,
    is_short: AtomicBool,
}

impl Default for Memory {
    /// Without a limit.
    fn default() -> Self {
        Memory {
            max: u64::MAX,
            is_short: AtomicBool::new(false),
        }
    }
}

impl Memory {
    /// Sets the limit to `max` bytes, or to seven tenths of the memory that this machine has and
    /// the process's control groups allow.
    #[must_use]
    pub fn new(max: Option<u64>) -> Self {
        let of_all = || available().map(|all| all / 100 * PERCENT);
        Memory {
            max: max.or_else(of_all).unwrap_or(u64::MAX),
            ..Memory::default()
        }
    }

    /// The limit, bytes.
    #[must_use]
    pub fn bytes_max(&self) -> u64 {
        self.max
    }

    /// Whether the process is above its limit.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Measures the memory.
    pub fn measure(&self) {
        let Some(taken) = taken() else { return };
        let is_short = taken > self.max;
        metrics::gauge!("meridian_memory_short").set(f64::from(u8::from(is_short)));
        if is_short != self.is_short.swap(is_short, Ordering::Relaxed) {
            if is_short {
                tracing::error!(
                    taken,
                    max = self.max,
                    "Memory use exceeds limits.max_memory: retaining no more messages, and long \
                     queues lose new ones. Delete retained messages and sessions, or raise the limit"
                );
            } else {
                tracing::info!(
                    taken,
                    max = self.max,
                    "Memory use is below limits.max_memory again"
                );
            }
        }
    }
}

/// Memory that the kernel cannot reclaim from the process, bytes: without pages that are only
/// mapped from files.
#[must_use]
pub fn taken() -> Option<u64> {
    kilobytes(&fs::read_to_string("/proc/self/status").ok()?, "RssAnon:")
}

/// The share of the machine's memory that all processes use, in percent. The page cache is free.
#[must_use]
pub fn machine_used_percent() -> Option<u64> {
    used_percent(&fs::read_to_string("/proc/meminfo").ok()?)
}

fn used_percent(rows: &str) -> Option<u64> {
    let (free, all) = (
        kilobytes(rows, "MemAvailable:")?,
        kilobytes(rows, "MemTotal:")?,
    );
    100_u64.checked_sub((free * 100).checked_div(all)?)
}

/// Memory that this machine has and the process's control groups allow, bytes.
fn available() -> Option<u64> {
    let all = kilobytes(&fs::read_to_string("/proc/meminfo").ok()?, "MemTotal:");
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    all.into_iter()
        .chain(group_limits(&groups, Path::new("/sys/fs/cgroup")))
        .min()
}

/// The limits of the control groups in `groups`, the text of `/proc/self/cgroup`, bytes. The limit
/// of a group also applies to the groups in it.
fn group_limits(groups: &str, mounted: &Path) -> Vec<u64> {
    let mut limits = Vec::new();
    for group in groups.lines() {
        let mut parts = group.splitn(3, ':').skip(1);
        let (Some(controllers), Some(own)) = (parts.next(), parts.next()) else {
            continue;
        };
        // Version 2 has one hierarchy for all controllers. Version 1 has one for the memory.
        let (hierarchy, file) = if controllers.is_empty() {
            (mounted.to_owned(), "memory.max")
        } else if controllers.split(',').any(|name| name == "memory") {
            (mounted.join("memory"), "memory.limit_in_bytes")
        } else {
            continue;
        };
        // In a container, the path may be that of the host. The container's own group is then the
        // top one, which is the last ancestor.
        for group in Path::new(own.trim_start_matches('/')).ancestors() {
            let limit = fs::read_to_string(hierarchy.join(group).join(file));
            limits.extend(
                limit
                    .ok()
                    .and_then(|limit| limit.trim().parse::<u64>().ok()),
            );
        }
    }
    limits
}

/// The value of a row such as `RssAnon:   1234 kB`, bytes.
fn kilobytes(rows: &str, name: &str) -> Option<u64> {
    let row = rows.lines().find_map(|row| row.strip_prefix(name))?;
    let number: u64 = row.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(number << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_both_versions_of_control_groups_apply_to_the_groups_in_them() {
        let mounted = tempfile::tempdir().unwrap();
        for (group, file, limit) in [
            ("a", "memory.max", "4000"),
            ("a/b", "memory.max", "max"),
            ("memory", "memory.limit_in_bytes", "9223372036854771712"),
            ("memory/c/d", "memory.limit_in_bytes", "2000"),
            ("cpu/c/d", "memory.limit_in_bytes", "1"),
        ] {
            let folder = mounted.path().join(group);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join(file), format!("{limit}\n")).unwrap();
        }
        let limits = |groups| group_limits(groups, mounted.path());
        assert_eq!(limits("0::/a/b\n"), [4000]);
        let version_1 = "5:cpu,cpuacct:/c/d\n4:memory:/c/d\n0::/\n";
        assert_eq!(limits(version_1), [2000, 9_223_372_036_854_771_712]);
    }

    #[test]
    fn the_page_cache_does_not_count_as_used() {
        let rows = "MemTotal:  4000 kB\nMemFree:  100 kB\nMemAvailable:  3000 kB\n";
        assert_eq!(used_percent(rows), Some(25));
    }

    #[test]
    fn memory_is_short_where_the_process_takes_more_than_it_may() {
        let (all, own) = (available().unwrap(), taken().unwrap());
        assert!((1 << 20..all).contains(&own), "{own} of {all}");
        for (max, is_short) in [(None, false), (Some(own / 2), true), (Some(all), false)] {
            let memory = Memory::new(max);
            memory.measure();
            assert_eq!(memory.is_short(), is_short, "{max:?}");
        }
    }
}
