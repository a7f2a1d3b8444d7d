//! A request for past events, and the page that answers it.

/// Asks for one page of past events.
pub struct HistoryRequest {
    pub events: StoredEvents,
    pub range: TimeRange,
    pub order: EventOrder,
    /// The `cursor` or `next` of an earlier page in the same order.
    pub cursor: Option<String>,
    /// The largest number of results; at least 1.
    pub limit: usize,
}

/// The rows that have the events of a request.
pub enum StoredEvents {
    /// The positions of the devices with these keys.
    Tracks(Vec<String>),
    /// Their alerts.
    AlertsOfDevices(Vec<String>),
    /// The alerts of a fence, or of all.
    Alerts(Option<String>),
}

/// The times of the wanted events, both included.
#[derive(Debug, Clone, Copy)]
pub struct TimeRange {
    pub since_ms: i64,
    pub until_ms: i64,
}

impl TimeRange {
    pub(crate) fn has(self, ts_ms: i64) -> bool {
        (self.since_ms..=self.until_ms).contains(&ts_ms)
    }
}

/// The order of the pages, and of the results in each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventOrder {
    OldestFirst,
    NewestFirst,
}

/// One page of results.
pub struct EventPage<T> {
    pub results: Vec<T>,
    /// Where the next page begins; `None` at the end.
    pub cursor: Option<String>,
    /// A cursor that continues after this page, also at the end. Only for the oldest first.
    pub next: Option<String>,
    /// The time from which the events are complete; `None` if nothing was deleted yet.
    pub complete_since_ms: Option<i64>,
}

impl<T> EventPage<T> {
    pub(super) fn new(results: Vec<T>, cursor: Option<String>) -> Self {
        EventPage {
            results,
            cursor,
            next: None,
            complete_since_ms: None,
        }
    }
}
