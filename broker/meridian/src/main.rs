//! The binary `meridian`: one broker, and the commands to speak with it.

use std::process::ExitCode;

#[cfg(not(target_env = "msvc"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The options of jemalloc. Without its thread, it gives freed memory back to the system only while
/// the same arena allocates, so a node that has become quiet would keep its peak.
// SAFETY: jemalloc reads this symbol as a pointer to a C string, and defines it only weakly.
#[allow(unsafe_code, reason = "jemalloc finds its options by this name")]
#[unsafe(export_name = "malloc_conf")]
#[used]
static ALLOCATOR_OPTIONS: &[u8; 48] = b"background_thread:true,max_background_threads:1\0";

fn main() -> ExitCode {
    meridian::cli::run()
}
