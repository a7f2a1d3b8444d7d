//! The allocator of the program: jemalloc, with a cheaper way to resize small blocks.
//!
//! jemalloc's `realloc` does not take the old size, so it looks that up in two tables. Their rows
//! have left the processor's cache when a device sends again. A copy to a new block needs no table.
#![allow(unsafe_code, reason = "the trait of an allocator is unsafe")]

use std::alloc::{GlobalAlloc, Layout};

use tikv_jemallocator::Jemalloc;

/// The largest block for which jemalloc has its fast path. A larger one may be costly to copy.
const COPIED_BYTES_MAX: usize = 4096;

/// See the module.
#[derive(Debug)]
pub struct Heap;

// SAFETY: each block comes from `Jemalloc`, and goes back to it with its layout. The callers of
// these methods give the same guarantees as those of `Jemalloc` must.
unsafe impl GlobalAlloc for Heap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { Jemalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { Jemalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, old: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        if layout.size().max(new_bytes) > COPIED_BYTES_MAX {
            return unsafe { Jemalloc.realloc(old, layout, new_bytes) };
        }
        // SAFETY: the caller guarantees that the new size is valid with this alignment. The blocks
        // are separate, and both have the copied bytes. Without a new block, the old one stays.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(new_bytes, layout.align()));
            if !new.is_null() {
                new.copy_from_nonoverlapping(old, layout.size().min(new_bytes));
                self.dealloc(old, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resized_block_keeps_its_bytes_and_its_alignment() {
        let sizes = [1, 24, 25, COPIED_BYTES_MAX, COPIED_BYTES_MAX + 1, 100_000];
        let content = Vec::from_iter((1..=251).cycle().take(100_000));
        for align in [1, 16, 256] {
            for (old_bytes, new_bytes) in sizes.iter().flat_map(|old| sizes.map(|new| (*old, new)))
            {
                let layout = |bytes| Layout::from_size_align(bytes, align).unwrap();
                let kept = old_bytes.min(new_bytes);
                // SAFETY: each block is used within its size, and freed once with its layout.
                unsafe {
                    let old = Heap.alloc(layout(old_bytes));
                    old.copy_from(content.as_ptr(), old_bytes);
                    let new = Heap.realloc(old, layout(old_bytes), new_bytes);
                    assert_eq!(new.addr() % align, 0);
                    assert_eq!(std::slice::from_raw_parts(new, kept), &content[..kept]);
                    Heap.dealloc(new, layout(new_bytes));
                }
            }
        }
    }
}
