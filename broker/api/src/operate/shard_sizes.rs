//! The sizes of a shard for `GET shards`: from the replica, or from the last report of a leader.

use meridian_core::shards::Shard;

pub(super) struct ShardSizes {
    pub(super) events_first: u64,
    pub(super) events_next: u64,
    pub(super) devices: usize,
    pub(super) retained: usize,
    pub(super) sessions: usize,
    pub(super) fences_revision: u64,
}

impl ShardSizes {
    #[expect(
        clippy::disallowed_methods,
        reason = "only the provider gets these counts"
    )]
    pub(super) fn of(shard: &Shard) -> ShardSizes {
        if let Some(state) = shard.replica() {
            return ShardSizes {
                events_first: state.first_offset().0,
                events_next: state.next_offset().0,
                devices: state.positions().len(),
                retained: state.retained_count(),
                sessions: state.session_count(),
                fences_revision: state.fences().revision,
            };
        }
        let report = shard.remote.report().unwrap_or_default();
        let outline = report.outline.clone().unwrap_or_default();
        ShardSizes {
            events_first: outline.first_offset,
            events_next: outline.next_offset,
            devices: usize::try_from(report.devices).unwrap_or(usize::MAX),
            retained: usize::try_from(report.retained).unwrap_or(usize::MAX),
            sessions: (shard.home_state()).map_or(0, |state| {
                state.session_count() + state.absent_sessions().iter().len()
            }),
            fences_revision: outline.fences_revision,
        }
    }
}
