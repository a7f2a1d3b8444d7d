//! The kinds of faults, and how often a run draws each.
//!
//! An ordinary run draws from all kinds, so a defect may need hundreds of seeds to meet the faults
//! that show it. A run that provokes a defect draws only these faults.

use std::ops::Range;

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
pub(super) const ORDINARY: FaultMix = FaultMix {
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

/// Isolations that are long enough for the others to elect a leader.
pub(super) const ISOLATIONS: FaultMix = FaultMix {
    weights: &[(Fault::Isolation, 1)],
    lasts: 2500 * MS..5 * SECOND,
    pause_max: 3 * SECOND..6 * SECOND,
};

/// Short crashes of all nodes.
pub(super) const POWER_CUTS: FaultMix = FaultMix {
    weights: &[(Fault::PowerCut, 1)],
    lasts: 100 * MS..SECOND,
    ..ISOLATIONS
};

/// Crashes that are long enough for the others to purge their logs.
pub(super) const LONG_CRASHES: FaultMix = FaultMix {
    weights: &[(Fault::Crash, 1)],
    lasts: SECOND..3 * SECOND,
    ..ISOLATIONS
};

impl FaultMix {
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
