//! Decides which commands a shard accepts, depending on free disk space.
//!
//! `vitals ─► **intake** ─► publish, connect`.
//!
//! If the log cannot grow, the client is refused at once: before its command has a number and may
//! be in a log.

use std::sync::atomic::{AtomicU8, Ordering};

use meridian_raft::SpaceLevel;

/// The commands that a shard accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Intake {
    /// All commands.
    All,
    /// All commands except publishes of clients.
    NoPublications,
    /// No commands.
    Nothing,
}

impl Intake {
    /// Computes the intake from the free space on the disks of this node (`own`), of the leader,
    /// and of the other voters. Unknown levels count as ample.
    pub fn of(
        own: SpaceLevel,
        leader: SpaceLevel,
        others: impl IntoIterator<Item = SpaceLevel>,
    ) -> Intake {
        // If this node's replica cannot apply a command, this node cannot report the outcome.
        if own == SpaceLevel::Exhausted || leader == SpaceLevel::Exhausted {
            return Intake::Nothing;
        }
        let mut others = others.into_iter();
        // A leader that is low on space transfers its leadership. Until then, it has enough room
        // left.
        if leader == SpaceLevel::Low && others.all(|level| level > SpaceLevel::Ample) {
            return Intake::NoPublications;
        }
        Intake::All
    }
}

/// The current intake of one shard, shared by all callers.
#[derive(Debug, Default)]
pub struct Gate(AtomicU8);

impl Gate {
    pub fn set(&self, intake: Intake) {
        self.0.store(intake as u8, Ordering::Release);
    }

    pub fn takes_publications(&self) -> bool {
        self.0.load(Ordering::Acquire) < Intake::NoPublications as u8
    }

    pub fn takes_commands(&self) -> bool {
        self.0.load(Ordering::Acquire) < Intake::Nothing as u8
    }
}

#[cfg(test)]
mod tests {
    use super::Intake::{All, NoPublications, Nothing};
    use super::*;

    #[test]
    fn a_leader_that_is_low_takes_publications_only_while_another_can_take_over() {
        use SpaceLevel::{Ample, Exhausted, Low};
        assert_eq!(Intake::of(Ample, Ample, [Exhausted, Exhausted]), All);
        assert_eq!(
            Intake::of(Low, Ample, [Low, Ample]),
            All,
            "a follower goes on"
        );
        assert_eq!(Intake::of(Low, Low, [Ample, Low]), All, "it hands over");
        assert_eq!(Intake::of(Low, Low, [Low, Exhausted]), NoPublications);
        assert_eq!(Intake::of(Low, Low, []), NoPublications, "alone");
        assert_eq!(Intake::of(Ample, Exhausted, [Ample, Ample]), Nothing);
        assert_eq!(Intake::of(Exhausted, Ample, [Ample]), Nothing);
    }

    #[test]
    fn a_gate_accepts_all_commands_until_its_intake_is_reduced() {
        let gate = Gate::default();
        assert!(gate.takes_publications() && gate.takes_commands());
        gate.set(NoPublications);
        assert!(!gate.takes_publications() && gate.takes_commands());
        gate.set(Nothing);
        assert!(!gate.takes_publications() && !gate.takes_commands());
        gate.set(All);
        assert!(gate.takes_publications());
    }
}
