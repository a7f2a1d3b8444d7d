//! The kinds of faults, and how often a run draws each.
//!
//! An ordinary run draws from all kinds, so a defect may need hundreds of seeds to meet the faults
//! that show it. A run that provokes a defect draws only these faults.

use std::ops::Range;

use crate::defect::Defect;
use crate::sim::{MS, Nanos, SECOND};

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// One node crashes.
    Crash,
    /// All nodes crash.
    PowerCut,
    /// A node can neither send nor receive.
    Isolation,
    /// A node cannot send.
    CutOutgoing,
    /// A node cannot receive.
    CutIncoming,
    /// The link between two nodes is cut in one direction or both.
    CutLink,
    /// A node pauses.
    Pause,
    /// The wrong wall clock jumps.
    ClockJump,
    /// The disk of a node is slow.
    SlowDisk,
    /// The messages of a node are slow, until all faults end.
    SlowLinks,
}

/// The faults of a run.
pub(super) struct FaultMix {
    /// Each kind with its weight.
    pub(super) weights: &'static [(Fault, u8)],
    /// Duration of a fault.
    pub(super) lasts: Range<Nanos>,
    /// The longest pause between two faults, which is drawn once for a run.
    pub(super) pause_max: Range<Nanos>,
}

/// Some runs have many faults, others few.
const ORDINARY: FaultMix = FaultMix {
    weights: &[
        (Fault::Crash, 4),
        (Fault::PowerCut, 1),
        (Fault::Isolation, 3),
        (Fault::CutOutgoing, 1),
        (Fault::CutIncoming, 1),
        (Fault::CutLink, 2),
        (Fault::Pause, 3),
        (Fault::ClockJump, 2),
        (Fault::SlowDisk, 1),
        (Fault::SlowLinks, 2),
    ],
    lasts: 100 * MS..6 * SECOND,
    pause_max: SECOND / 2..5 * SECOND,
};

impl FaultMix {
    /// The mix of a run that provokes the defect `provoked`, or of an ordinary run. `None` if the
    /// run has other faults only: a restart at a chosen moment, or a mistake of an operator.
    pub(super) fn of(provoked: Option<Defect>) -> Option<FaultMix> {
        let Some(defect) = provoked else {
            return Some(ORDINARY);
        };
        let (weights, lasts_ms, pause_max_s): (&[(Fault, u8)], Range<u64>, u64) = match defect {
            // Long enough for the others to elect a leader.
            Defect::CommitsAlone => (&[(Fault::Isolation, 1)], 2500..5000, 6),
            Defect::AcknowledgesUnflushed => (&[(Fault::PowerCut, 1)], 100..1000, 6),
            // Long enough for the others to purge their logs.
            Defect::LosesQueues => (&[(Fault::Crash, 1)], 1000..3000, 6),
            Defect::TrustsWallClocks => (&[(Fault::ClockJump, 1)], 1..2, 1),
            // So short that the connection holds, and its commands arrive late.
            Defect::ForgetsConnections => (&[(Fault::CutLink, 1)], 2000..2900, 2),
            Defect::ForgetsHandover
            | Defect::ForgetsOrigins
            | Defect::ForgetsNames
            | Defect::ForgetsChoices
            | Defect::ForgetsReleased
            | Defect::SkipsEntries
            | Defect::MixesClusters
            | Defect::LosesSettings => return None,
        };
        Some(FaultMix {
            weights,
            lasts: lasts_ms.start * MS..lasts_ms.end * MS,
            pause_max: pause_max_s * SECOND / 2..pause_max_s * SECOND,
        })
    }

    /// Draws a kind by its weight.
    pub(super) fn draw(&self, rng: &mut fastrand::Rng) -> Fault {
        let drawn = rng.u8(..self.weights.iter().map(|(_, weight)| weight).sum::<u8>());
        let repeated =
            |(fault, weight): &(Fault, u8)| std::iter::repeat_n(*fault, (*weight).into());
        let mut faults = self.weights.iter().flat_map(repeated);
        faults
            .nth(drawn.into())
            .expect("below the sum of the weights")
    }
}
