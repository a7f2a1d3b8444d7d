//! The history of devices: their positions in the order of their own time, their alerts, and their
//! figures. `docs/internals/history.md` has the whole picture.
//!
//! `apply ─► track ─► rows ─► reader ─► API`. The leader also reads the rows, and proposes what
//! follows from them: `repair` the results of late positions, `figures` the sums of periods.
//! `apply` only writes rows, and never reads them.

mod archive;
mod bits;
mod block;
pub(crate) mod boxes;
mod closing;
mod corrections;
pub(crate) mod days;
mod driven;
mod erasure;
mod figures;
mod import;
pub(crate) mod keys;
mod last_point;
mod loaded_rows;
mod open_block;
mod own_alerts;
mod periods;
pub(crate) mod point;
mod reader;
mod repair;
mod replay;
pub(crate) mod track;
pub(crate) mod way;

pub use archive::{ArchiveWork, ArchivedRows, ChunkSource};
pub use closing::closable_ms;
pub use days::HistoryDays;
pub use driven::Driven;
pub use import::EventImport;
pub use keys::{DAY_MS, EventPlace, HOUR_MS, day_of_section};
pub(crate) use periods::{device_row, fence_row};
pub use point::{PointRole, PublishedPoint, TrackPoint};
pub use reader::{AlertsOf, HistoryReader, ShardRows, TrackReader, overlaps};
pub use repair::RepairOutcome;
pub use way::departure_ms;

/// The defaults of the configuration, and the rules of a cluster whose nodes have named none.
pub const DEFAULT_RULES: crate::log::HistoryRules = crate::log::HistoryRules {
    keep_ms: 30 * DAY_MS,
    max_late_ms: Some(7 * DAY_MS),
    period_ms: HOUR_MS,
    final_after_ms: 300_000,
};
