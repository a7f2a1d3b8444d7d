//! The binary `meridian`: one broker, and the commands to speak with it.

use std::process::ExitCode;

#[cfg(not(target_env = "msvc"))]
#[global_allocator]
static ALLOCATOR: meridian::heap::Heap = meridian::heap::Heap;

/// The options of jemalloc. Without its thread, it gives freed memory back to the system only while
/// the same arena allocates, so a node that has become quiet would keep its peak. The cache of a
/// thread keeps the small values of a whole log entry, which it would otherwise return to the arena
/// and fetch again at each batch tick. jemalloc 5.4 needs another option for that, which
/// `scripts/cargo-release` sets.
///
/// Buffers above 32 KiB share the oversize arena. Elsewhere, lasting small values would break up
/// their free pages, and the next buffers would need new ones. Also, a large change is copied on
/// several threads, which would not get the free pages of each other.
///
/// The options in the last line are for `server/huge_pages.rs`. With huge pages, each arena keeps
/// its free pages, so a processor has one arena instead of four.
// SAFETY: jemalloc reads this symbol as a pointer to a C string, and defines it only weakly.
#[allow(unsafe_code, reason = "jemalloc finds its options by this name")]
#[unsafe(export_name = "malloc_conf")]
#[used]
static ALLOCATOR_OPTIONS: &[u8; 198] =
    b"background_thread:true,max_background_threads:1,oversize_threshold:32768,\
    tcache_gc_incr_bytes:4194304,lg_tcache_nslots_mul:3,tcache_nslots_small_max:512,\
    thp:always,metadata_thp:auto,narenas_ratio:1\0";

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    meridian::allocator::prepare();
    meridian::cli::run()
}
