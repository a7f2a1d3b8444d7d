//! The events that a session has lost. Its record names them until the client has got a notice.

use super::StoredSession;
use super::ref_block::EventRef;
use crate::effect::{DropReason, Effect};
use crate::log;
use crate::store::Writes;

impl EventRef {
    /// The record of the loss of this event.
    #[must_use]
    pub fn to_loss(&self) -> log::LostEvents {
        log::LostEvents {
            source: self.kind.source.clone(),
            count: 1,
            first_offset: self.offset.0,
            last_offset: self.offset.0,
            first_s: self.at_s,
            last_s: self.at_s,
        }
    }
}

impl StoredSession {
    pub(super) fn lose_refs(
        &mut self,
        events: &[(u64, EventRef)],
        reason: DropReason,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let losses = events.iter().map(|(_, event)| event.to_loss());
        self.lose(losses, reason, writes, effects);
    }

    pub(super) fn lose(
        &mut self,
        losses: impl IntoIterator<Item = log::LostEvents>,
        reason: DropReason,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let (all, mut count) = (&mut self.record.lost, 0);
        for new in losses {
            count += new.count;
            let Some(known) = all.iter_mut().find(|known| known.source == new.source) else {
                all.push(new);
                continue;
            };
            known.count += new.count;
            known.first_offset = known.first_offset.min(new.first_offset);
            known.last_offset = known.last_offset.max(new.last_offset);
            known.first_s = known.first_s.min(new.first_s);
            known.last_s = known.last_s.max(new.last_s);
        }
        if count > 0 {
            self.record.lost_count += count;
            self.save(writes);
            effects.push(Effect::Lost { reason, count });
            self.wake_connection(effects);
        }
    }

    /// Forgets the losses of which the client has a notice. A loss that has grown meanwhile stays
    /// whole, so the next notice includes this one.
    pub(super) fn forget_losses(&mut self, told: &[log::LostEvents], writes: &mut dyn Writes) {
        if !told.is_empty() {
            self.record.lost.retain(|known| !told.contains(known));
            self.save(writes);
        }
    }
}
