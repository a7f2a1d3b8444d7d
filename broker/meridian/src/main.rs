//! The binary `meridian`: one broker, and the commands to speak with it.

use std::process::ExitCode;

#[cfg(not(target_env = "msvc"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The options of jemalloc. Without its thread, it gives freed memory back to the system only while
/// the same arena allocates, so a node that has become quiet would keep its peak. Buffers from
/// 1 MiB on go back at once: a large change is copied on several threads, which do not get the free
/// pages of each other. The cache of a thread keeps the small values of a whole log entry, which
/// it would otherwise return to the arena and fetch again at each batch tick. jemalloc 5.4
/// needs another option for that, which `scripts/cargo-release` sets.
// SAFETY: jemalloc reads this symbol as a pointer to a C string, and defines it only weakly.
#[allow(unsafe_code, reason = "jemalloc finds its options by this name")]
#[unsafe(export_name = "malloc_conf")]
#[used]
static ALLOCATOR_OPTIONS: &[u8; 155] =
    b"background_thread:true,max_background_threads:1,oversize_threshold:1048576,\
    tcache_gc_incr_bytes:4194304,lg_tcache_nslots_mul:3,tcache_nslots_small_max:512\0";

/// Lets jemalloc give back the free pages of all its arenas, for which the number 4096 stands.
#[cfg(target_os = "linux")]
#[allow(
    unsafe_code,
    reason = "only the C interface of jemalloc has this command"
)]
fn release_free_pages() {
    use std::ffi::{c_char, c_int, c_void};
    use std::ptr::null_mut;

    unsafe extern "C" {
        fn mallctl(
            name: *const c_char,
            old: *mut c_void,
            old_bytes: *mut usize,
            new: *mut c_void,
            new_bytes: usize,
        ) -> c_int;
    }
    let name = c"arena.4096.purge".as_ptr();
    // SAFETY: the name is a C string, and this command neither reads nor writes a value.
    let code = unsafe { mallctl(name, null_mut(), null_mut(), null_mut(), 0) };
    if code != 0 {
        tracing::warn!(code, "The allocator has kept its free pages");
    }
}

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    meridian_base::free_pages::release_with(release_free_pages);
    meridian::cli::run()
}
