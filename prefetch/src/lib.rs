//! Brings values into the processor's cache before they are needed. Nothing here changes a result.
//!
//! A device sends seldom, so each part of its state and of its connection has left the cache, and a
//! position would wait for one part after the other. Requests that are made together overlap.

use std::hash::{BuildHasher, Hash};

use hashbrown::Equivalent;
pub use hashbrown::hash_map::Entry;

const CACHE_LINE_BYTES: usize = 64;
/// The processor continues a longer value by itself.
const VALUE_BYTES_MAX: usize = 2048;

/// A hash map for [`likely_entries`]. That of the standard library reads each key that it finds.
pub type PrefetchMap<K, V> = hashbrown::HashMap<K, V, foldhash::fast::RandomState>;

/// Asks for the bytes of `value`, and does not wait for them. Follows no pointer in `value`.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let first = std::ptr::from_ref(value).cast::<u8>();
    let bytes = size_of_val(value).min(VALUE_BYTES_MAX);
    if let Some(last) = bytes.checked_sub(1) {
        for line in 0..bytes.div_ceil(CACHE_LINE_BYTES) {
            prefetch_line(first.wrapping_add(line * CACHE_LINE_BYTES));
        }
        prefetch_line(first.wrapping_add(last));
    }
}

#[inline]
#[allow(unsafe_code, reason = "stable Rust has no safe prefetch")]
fn prefetch_line(address: *const u8) {
    // SAFETY: each x86-64 processor has this instruction, which is a hint and accepts any address.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    // SAFETY: the same holds for each AArch64 processor.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly));
    }
    let _unused_on_other_processors = address;
}

/// Prefetches the entries of `keys`, and returns them, so that the caller can prefetch the values
/// behind their pointers. **A few entries may be those of other keys**, because no key is compared.
pub fn likely_entries<K: Eq + Hash, V>(
    map: &hashbrown::HashMap<K, V, impl BuildHasher>,
    keys: impl Iterator<Item = impl Hash>,
) -> Vec<(&K, &V)> {
    let mut entries = Vec::with_capacity(keys.size_hint().1.unwrap_or(0));
    for (key, value) in keys.filter_map(|key| map.get_key_value(&HashOnly(key))) {
        prefetch(key);
        prefetch(value);
        entries.push((key, value));
    }
    entries
}

/// Matches the first key that has some bits of its hash.
#[derive(Hash)]
struct HashOnly<Q>(Q);

impl<Q, K> Equivalent<K> for HashOnly<Q> {
    fn equivalent(&self, _key: &K) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearly_all_likely_entries_are_those_of_their_keys() {
        let names = Vec::from_iter((0..7000).map(|number| format!("vehicle-{number}")));
        let mut map = hashbrown::HashMap::with_hasher(foldhash::fast::FixedState::default());
        // Values without a size have no valid address.
        map.extend(names.iter().map(|name| (name.clone(), ())));
        let found = likely_entries(&map, names.iter().map(String::as_str));
        assert_eq!(found.len(), names.len());
        let right = found.iter().zip(&names).filter(|(it, name)| it.0 == *name);
        assert!(right.count() > names.len() * 95 / 100);
    }
}
