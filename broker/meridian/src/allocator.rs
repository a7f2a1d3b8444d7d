//! The commands for jemalloc and for the pages of the kernel. `main.rs` has jemalloc's options.
#![allow(
    unsafe_code,
    reason = "only the C interfaces of jemalloc and Linux have these commands"
)]

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_ulong, c_void};
use std::ptr::null_mut;
use std::{fs, io};

// Each program with this library needs the function `mallctl`.
use tikv_jemallocator as _;

/// The decay time with which jemalloc keeps all free pages. A long time is not enough: each time
/// that jemalloc's background thread wakes, it gives back the pages freed in the current epoch.
const NO_DECAY: isize = -1;
/// jemalloc 5.3 gives a free range of this size in the oversize arena back at once.
const RELEASED_BYTES_MIN: usize = 1 << 20;
const KERNEL_SETTINGS: &str = "/sys/kernel/mm/transparent_hugepage";

/// The size of the pages for new memory of the heap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageSize {
    /// Free pages go back to the system after some seconds.
    Small,
    /// The free pages among small values stay, because the kernel splits a huge page of which it
    /// gets a part back.
    Huge,
}

/// Prepares the allocator of a process, which begins with small pages.
pub fn prepare() {
    meridian_base::free_pages::release_with(release_free_pages);
    if asks_for_huge_pages() {
        // The log is not set up yet. A kernel without this command has no huge pages either.
        let _unknown_command = allow_huge_pages(false);
    }
    // An operator can turn that arena off in `MALLOC_CONF`.
    let _no_such_arena = reuse_oversize_buffers();
}

/// Lets the oversize arena keep free buffers for the usual time. jemalloc 5.4 does that by itself.
/// Version 5.3 would give each buffer back at once, so each log entry would need new pages.
fn reuse_oversize_buffers() -> io::Result<()> {
    // SAFETY: jemalloc(3) gives these values these types, and nothing uses the block.
    unsafe {
        // jemalloc creates the arena for the first such buffer.
        let bytes: usize = read(c"opt.oversize_threshold")?;
        dallocx(mallocx(2 * bytes.max(1), 0), 0);
        let arena: c_uint = read(c"opt.narenas")?;
        write(&of_arena(arena, "dirty_decay_ms")?, usual_decay_ms()?)?;
        write(&of_arena(arena, "oversize_threshold")?, RELEASED_BYTES_MIN)
    }
}

/// Whether both jemalloc and the kernel offer huge pages of 2 MiB. Some kernels for ARM have pages
/// of 512 MiB, which would waste most of the memory.
pub(crate) fn has_huge_pages() -> bool {
    let setting = |name| fs::read_to_string(format!("{KERNEL_SETTINGS}/{name}"));
    asks_for_huge_pages()
        && setting("enabled").is_ok_and(|modes| !modes.contains("[never]"))
        && setting("hpage_pmd_size").is_ok_and(|bytes| bytes.trim().parse() == Ok(2 << 20))
}

/// Changes the size of the pages. That gives free pages back, which can take milliseconds.
pub(crate) fn use_pages(size: PageSize) -> io::Result<()> {
    allow_huge_pages(size == PageSize::Huge)?;
    set_decay(match size {
        PageSize::Small => usual_decay_ms()?,
        PageSize::Huge => NO_DECAY,
    })
}

fn usual_decay_ms() -> io::Result<isize> {
    // SAFETY: this option has the type `ssize_t`.
    unsafe { read(c"opt.dirty_decay_ms") }
}

/// Sets the time for which the arenas of the threads keep free pages. The oversize arena, which has
/// the buffers, is left out: their sizes differ so much that its free pages would pile up.
fn set_decay(decay_ms: isize) -> io::Result<()> {
    // SAFETY: this option has the type `unsigned`.
    let arenas: c_uint = unsafe { read(c"opt.narenas") }?;
    for arena in 0..arenas {
        create_arena(arena)?;
        // SAFETY: this value has the type `ssize_t`.
        unsafe { write(&of_arena(arena, "dirty_decay_ms")?, decay_ms) }?;
    }
    Ok(())
}

/// Creates an arena that no thread has used yet, which would get the default time later. jemalloc
/// does that only for a thread that moves there.
fn create_arena(arena: c_uint) -> io::Result<()> {
    // SAFETY: this value has the type `unsigned`.
    unsafe {
        let own: c_uint = read(c"thread.arena")?;
        write(c"thread.arena", arena)?;
        write(c"thread.arena", own)
    }
}

/// Gives back the free pages of all arenas, for which the number 4096 stands.
fn release_free_pages() {
    let name = c"arena.4096.purge".as_ptr();
    // SAFETY: the name is a C string, and this command neither reads nor writes a value.
    if let Err(error) = outcome(unsafe { mallctl(name, null_mut(), null_mut(), null_mut(), 0) }) {
        tracing::warn!(%error, "The allocator has kept its free pages");
    }
}

/// Whether jemalloc has the option `thp:always`, which an operator can override in `MALLOC_CONF`.
fn asks_for_huge_pages() -> bool {
    // SAFETY: this option is a pointer to a C string that lasts as long as the process.
    unsafe { read::<*const c_char>(c"opt.thp").is_ok_and(|mode| CStr::from_ptr(mode) == c"always") }
}

/// jemalloc's option cannot change after the start, so this switch of the kernel decides.
fn allow_huge_pages(is_allowed: bool) -> io::Result<()> {
    let (is_disabled, unused): (c_ulong, c_ulong) = ((!is_allowed).into(), 0);
    // SAFETY: this command takes four numbers and no pointer (PR_SET_THP_DISABLE(2const)).
    match unsafe {
        libc::prctl(
            libc::PR_SET_THP_DISABLE,
            is_disabled,
            unused,
            unused,
            unused,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The name of a value of one arena.
fn of_arena(arena: c_uint, value: &str) -> io::Result<CString> {
    Ok(CString::new(format!("arena.{arena}.{value}"))?)
}

/// Reads a value of jemalloc.
///
/// # Safety
/// jemalloc(3) must give `name` the type `T`.
unsafe fn read<T>(name: &CStr) -> io::Result<T> {
    let (mut value, mut bytes) = (std::mem::MaybeUninit::<T>::uninit(), size_of::<T>());
    let old = value.as_mut_ptr().cast();
    // SAFETY: jemalloc writes at most `bytes`, and succeeds only if that is the whole value.
    unsafe {
        outcome(mallctl(name.as_ptr(), old, &raw mut bytes, null_mut(), 0))?;
        Ok(value.assume_init())
    }
}

/// Changes a value of jemalloc.
///
/// # Safety
/// jemalloc(3) must give `name` the type `T`.
unsafe fn write<T>(name: &CStr, mut value: T) -> io::Result<()> {
    let (new, bytes) = ((&raw mut value).cast(), size_of::<T>());
    // SAFETY: the name is a C string, and jemalloc reads at most `bytes`.
    outcome(unsafe { mallctl(name.as_ptr(), null_mut(), null_mut(), new, bytes) })
}

fn outcome(code: c_int) -> io::Result<()> {
    match code {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

unsafe extern "C" {
    fn mallctl(
        name: *const c_char,
        old: *mut c_void,
        old_bytes: *mut usize,
        new: *mut c_void,
        new_bytes: usize,
    ) -> c_int;
    fn mallocx(bytes: usize, flags: c_int) -> *mut c_void;
    fn dallocx(block: *mut c_void, flags: c_int);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn decay_ms(arena: c_uint) -> isize {
        // SAFETY: this value has the type `ssize_t`.
        unsafe { read(&of_arena(arena, "dirty_decay_ms").unwrap()) }.unwrap()
    }

    /// The free pages of an arena that it has not given back.
    fn kept_pages(arena: c_uint) -> usize {
        let name = CString::new(format!("stats.arenas.{arena}.pdirty")).unwrap();
        // SAFETY: these values have the types `uint64_t` and `size_t`.
        unsafe { write(c"epoch", 1_u64).and_then(|()| read(&name)) }.unwrap()
    }

    /// Without an arena, jemalloc chooses one.
    fn allocate_and_free(bytes: usize, arena: Option<c_uint>) {
        let flags = arena.map_or(0, |arena| (arena.cast_signed() + 1) << 20);
        // SAFETY: the flags are those of `MALLOCX_ARENA`, and nothing uses the block.
        unsafe { dallocx(mallocx(bytes, flags), 0) }
    }

    /// Gives jemalloc's thread work in a new arena, and waits until it has done that.
    fn wake_background_thread() {
        // SAFETY: jemalloc(3) gives these values these types.
        let arena = unsafe {
            let arena: c_uint = read(c"arenas.create").unwrap();
            write(&of_arena(arena, "dirty_decay_ms").unwrap(), 500_isize).unwrap();
            allocate_and_free(4 << 20, Some(arena));
            write(c"max_background_threads", 1_usize).unwrap();
            write(c"background_thread", true).unwrap();
            arena
        };
        for _ in 0..3000 {
            if kept_pages(arena) == 0 {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("jemalloc's thread has not run");
    }

    #[test]
    fn the_oversize_arena_keeps_a_free_buffer_for_the_next_one() {
        reuse_oversize_buffers().unwrap();
        // SAFETY: this option has the type `unsigned`.
        let arena = unsafe { read(c"opt.narenas") }.unwrap();
        allocate_and_free(256 << 10, Some(arena));
        assert!(kept_pages(arena) > 0);
        assert_eq!(decay_ms(arena), usual_decay_ms().unwrap());
    }

    #[test]
    fn only_the_arenas_of_threads_keep_their_free_pages_and_only_among_huge_ones() {
        // SAFETY: these values have the type `unsigned`.
        let number = |name| unsafe { read::<c_uint>(name) }.unwrap();
        let (arenas, own) = (number(c"opt.narenas"), number(c"thread.arena"));
        allocate_and_free(64 << 20, None);
        let (usual, of_buffers) = (decay_ms(own), decay_ms(arenas));

        use_pages(PageSize::Huge).unwrap();
        allocate_and_free(4 << 20, None);
        let kept = kept_pages(own);
        wake_background_thread();
        assert!(2 * kept_pages(own) > kept, "of {kept} pages");
        assert!((0..arenas).all(|arena| decay_ms(arena) == NO_DECAY));
        assert_eq!(decay_ms(arenas), of_buffers);

        use_pages(PageSize::Small).unwrap();
        assert!((0..arenas).all(|arena| decay_ms(arena) == usual));
    }
}
