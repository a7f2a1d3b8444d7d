//! Limits one page of a list whose entries have texts of clients, which may be very long.
//!
//! If several sources each give one page and one further entry, the first page of their merged
//! entries has no gap, and an entry beyond it shows that the list goes on.

/// Entries of one page, also if its reader asks for more.
pub const PAGE_ENTRIES_MAX: usize = 1000;
/// Size of the texts at which a page is closed.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// The room that is left in a page.
#[derive(Debug)]
pub struct PageRoom {
    entries: usize,
    bytes: usize,
}

impl PageRoom {
    /// An empty page for at most `limit` entries.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        PageRoom {
            entries: limit.min(PAGE_ENTRIES_MAX),
            bytes: PAGE_BYTES_MAX,
        }
    }

    /// Counts an entry. Returns false if it belongs to a later page.
    pub fn take(&mut self, bytes: usize) -> bool {
        let has_room = self.entries > 0 && self.bytes > 0;
        self.entries = self.entries.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        has_room
    }

    /// The number of the first entries, with these sizes in bytes, that belong to the page.
    pub fn count(mut self, sizes: impl Iterator<Item = usize>) -> usize {
        sizes.take_while(|bytes| self.take(*bytes)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_at_its_first_limit_and_always_has_an_entry() {
        let count = |limit, bytes| PageRoom::new(limit).count(std::iter::repeat(bytes));
        assert_eq!(count(3, 10), 3);
        assert_eq!(count(usize::MAX, 10), PAGE_ENTRIES_MAX);
        assert_eq!(count(100, PAGE_BYTES_MAX / 4), 4);
        assert_eq!(count(100, PAGE_BYTES_MAX * 2), 1);
    }
}
