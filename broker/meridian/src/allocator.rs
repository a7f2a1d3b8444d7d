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

/// How long jemalloc keeps free pages among huge ones: ten hours. Without any limit, it would also
/// keep the buffers from 1 MiB on.
const LONG_DECAY_MS: isize = 36_000_000;
const KERNEL_SETTINGS: &str = "/sys/kernel/mm/transparent_hugepage";

/// The size of the pages for new memory of the heap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageSize {
    /// Free pages go back to the system after some seconds.
    Small,
    /// Free pages stay, because the kernel splits a huge page of which it gets a part back.
    Huge,
}

/// Prepares the allocator of a process, which begins with small pages.
pub fn prepare() {
    meridian_base::free_pages::release_with(release_free_pages);
    if asks_for_huge_pages() {
        // The log is not set up yet. A kernel without this command has no huge pages either.
        let _unknown_command = allow_huge_pages(false);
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

/// Changes the size of the pages. That gives all free pages back, which can take milliseconds.
pub(crate) fn use_pages(size: PageSize) -> io::Result<()> {
    allow_huge_pages(size == PageSize::Huge)?;
    set_decay(match size {
        // SAFETY: this option has the type `ssize_t`.
        PageSize::Small => unsafe { read(c"opt.dirty_decay_ms") }?,
        PageSize::Huge => LONG_DECAY_MS,
    })
}

/// Sets the time for which all arenas keep free pages, except those that keep none, or all.
fn set_decay(mut decay_ms: isize) -> io::Result<()> {
    // SAFETY: this value has the type `unsigned`.
    let arenas: c_uint = unsafe { read(c"arenas.narenas") }?;
    // First the value for new arenas, because a thread may create one meanwhile.
    let owners = (0..arenas).map(|arena| format!("arena.{arena}"));
    for owner in std::iter::once("arenas".to_owned()).chain(owners) {
        let name = CString::new(format!("{owner}.dirty_decay_ms"))?;
        // SAFETY: these values have the type `ssize_t`. That of an unused arena cannot be read.
        if unsafe { read::<isize>(&name) }.is_ok_and(|present_ms| present_ms > 0) {
            let (new, bytes) = ((&raw mut decay_ms).cast(), size_of::<isize>());
            // SAFETY: the name is a C string, and the new value has its type.
            outcome(unsafe { mallctl(name.as_ptr(), null_mut(), null_mut(), new, bytes) })?;
        }
    }
    Ok(())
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn present_and_new_arenas_keep_free_pages_only_among_huge_ones() {
        // SAFETY: these values have the type `ssize_t`.
        let decay_ms = |name| unsafe { read::<isize>(name) }.unwrap();
        let of_arenas = || [c"arena.0.dirty_decay_ms", c"arenas.dirty_decay_ms"].map(decay_ms);
        let usual = of_arenas();
        use_pages(PageSize::Huge).unwrap();
        assert_eq!(of_arenas(), [LONG_DECAY_MS; 2]);
        use_pages(PageSize::Small).unwrap();
        assert_eq!(of_arenas(), usual);
    }
}
