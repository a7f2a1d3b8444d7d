//! The size of one log entry: the pipeline cuts commands into entries by these limits.

/// Maximum number of commands in one entry.
pub(crate) const COMMANDS_MAX: usize = 1024;
/// Maximum size of one entry, unless its first command alone is larger.
pub(crate) const ENTRY_BYTES_MAX: usize = 4 << 20;
/// Maximum number of fixes in one entry, unless its first command alone has more. The shard's other
/// clients wait while an entry is applied. From its packet to its subscribers, a fix takes about
/// 30 µs.
pub(crate) const ENTRY_FIXES_MAX: usize = 1000;

/// Whether an entry of so many commands and bytes is about as large as an entry can be. An
/// entry of positions ends at the limit of fixes, and one of large commands well below its bytes.
pub(crate) fn is_full_entry(commands: usize, bytes: usize) -> bool {
    commands >= ENTRY_FIXES_MAX || bytes > ENTRY_BYTES_MAX / 2
}
