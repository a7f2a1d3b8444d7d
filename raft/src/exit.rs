//! Ends a process that must not serve any longer.

/// Ends the process with `status`, without the exit handlers of its libraries.
///
/// The handler of RocksDB waits for a running compaction. Meanwhile, the other threads would still
/// answer clients and send heartbeats, so no other node would take over.
pub fn exit_at_once(status: i32) -> ! {
    signal_hook::low_level::exit(status)
}
