//! File descriptors: each client takes one, and the store needs some to continue.
//!
//! Without a free descriptor the store cannot begin its next log, and the node ends. So clients get
//! only as many as can be spared, even if `limits.max_connections` is higher.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for the store, other nodes, sinks and the HTTP API, where the process has
/// many.
const RESERVE_MAX: u64 = 2048;
/// The next step for an operator whose node may open too few files.
pub const RAISE_LIMIT: &str = "raise the limit of open files (LimitNOFILE= of systemd, --ulimit nofile= of \
                                      docker, ulimit -Hn), and restart the node";

/// Raises the limit of open files to the hard limit of the system, and returns it. To be called
/// before the store is opened.
#[must_use]
pub fn raise() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "Could not raise the limit of open files");
    }
    files_max()
}

/// Number of files that this process may open.
#[must_use]
pub fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Number of connections that `files_max` open files allow, up to `wanted`. Without `wanted`, up to
/// the number of sessions.
#[must_use]
pub fn connections_max(wanted: Option<u64>, sessions_max: u64, files_max: u64) -> u64 {
    let spared = spared(files_max);
    let wanted = wanted.unwrap_or(sessions_max.min(spared));
    if wanted > spared {
        tracing::warn!(
            wanted,
            connections_max = spared,
            files_max,
            "limits.max_connections exceeds the limit of open files: raise that limit \
             (LimitNOFILE= of systemd, --ulimit nofile= of docker, ulimit -Hn), or lower max_connections"
        );
    }
    let connections_max = wanted.min(spared);
    tracing::info!("Up to {connections_max} clients can connect");
    connections_max
}

/// Descriptors that clients may have.
fn spared(files_max: u64) -> u64 {
    files_max - (files_max / 2).min(RESERVE_MAX)
}

/// The next step for an operator whose node needs more than `connections_max` connections.
pub fn how_to_allow_more(connections_max: u64) -> String {
    if connections_max < spared(files_max()) {
        "add a node, or raise limits.max_connections, and restart the node".to_owned()
    } else {
        format!("add a node, or {RAISE_LIMIT}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_files_to_the_store() {
        const SESSIONS: u64 = 1_000_000;
        assert_eq!(connections_max(Some(SESSIONS), SESSIONS, 300), 150);
        assert_eq!(connections_max(None, SESSIONS, 300), 150);
        assert_eq!(connections_max(None, 20, 300), 20);
        assert_eq!(connections_max(None, SESSIONS, u64::MAX), SESSIONS);
        assert_eq!(connections_max(Some(100), 20, 300), 100);
    }

    #[test]
    fn all_that_the_system_gives_is_taken() {
        let files_max = raise();
        assert_eq!(getrlimit(Resource::Nofile).maximum, Some(files_max));
    }
}
