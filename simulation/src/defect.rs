//! Planted defects, which prove that the simulation finds defects. Each one breaks a guarantee that
//! the brokers rely on.

/// A planted defect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// A leader treats entries as committed that only its own log has.
    CommitsAlone,
    /// A disk acknowledges data that a crash then loses.
    AcknowledgesUnflushed,
    /// A restart loses the position up to which events were handed over to the sessions.
    ForgetsHandover,
    /// A restart loses the record of applied commands of each node.
    ForgetsOrigins,
    /// A restart loses the ids of QoS 2 publications and of wills.
    ForgetsNames,
    /// A restart loses the chosen members of shared subscriptions.
    ForgetsChoices,
    /// A snapshot lacks the queues of the sessions.
    LosesQueues,
    /// A replica skips an entry now and then.
    SkipsEntries,
    /// Leaders put the time of their wall clocks into their entries.
    TrustsWallClocks,
    /// Commands are not checked for the connection of the client that they come from.
    ForgetsConnections,
    /// A restart loses the devices that are moving to another shard.
    ForgetsReleased,
    /// Nodes do not compare the identities of their clusters when they connect.
    MixesClusters,
    /// The meta group does not store the settings of the cluster, so each node uses its own file.
    LosesSettings,
    /// A node deletes its replica before the node that replaces it has a copy.
    DropsTooEarly,
    /// A node that has deleted a replica forgets the entry of its removal from the group.
    ForgetsRemoval,
    /// A light node that changes its source continues at the end of the new one.
    ContinuesAtEnd,
    /// A light node places a subscription without the leader's answer about the end of the events.
    PlacesRouteEarly,
    /// A light node counts a command as done that the log has returned, because its region moved.
    CountsReturnedAsDone,
    /// A light node shows the seal of a region before it has read the events up to it.
    ReportsSealEarly,
    /// A shard does not keep the exactly-once id of a job's command. `tests/jobs.rs` plants it.
    ForgetsJobIds,
    /// A command loses the times of the check of its conditions. `tests/conditions.rs` plants it.
    ForgetsConditions,
    /// A rule stores a critical alert as delivered before it sends it. `tests/rules.rs` plants it.
    CountsAttemptAsDelivered,
}

impl Defect {
    /// Whether a replica loses a part of its state when it reads that state again.
    pub(crate) fn forgets_state(self) -> bool {
        matches!(
            self,
            Defect::ForgetsHandover
                | Defect::ForgetsOrigins
                | Defect::ForgetsNames
                | Defect::ForgetsChoices
                | Defect::ForgetsReleased
        )
    }
}

/// The defects that runs of full nodes must find.
pub const ALL: [Defect; 13] = [
    Defect::CommitsAlone,
    Defect::AcknowledgesUnflushed,
    Defect::ForgetsHandover,
    Defect::ForgetsOrigins,
    Defect::ForgetsNames,
    Defect::ForgetsChoices,
    Defect::LosesQueues,
    Defect::SkipsEntries,
    Defect::TrustsWallClocks,
    Defect::ForgetsConnections,
    Defect::ForgetsReleased,
    Defect::MixesClusters,
    Defect::LosesSettings,
];

/// The defects that light runs must find.
pub const LIGHT: [Defect; 9] = [
    Defect::DropsTooEarly,
    Defect::ForgetsRemoval,
    Defect::ContinuesAtEnd,
    Defect::PlacesRouteEarly,
    Defect::CountsReturnedAsDone,
    Defect::ReportsSealEarly,
    Defect::ForgetsReleased,
    Defect::ForgetsChoices,
    Defect::ForgetsNames,
];

/// Whether a run has a defect, and which faults it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plan {
    /// No defect, and faults of all kinds.
    Ordinary,
    /// The defect, and the faults that provoke it.
    Planted(Defect),
    /// The faults that provoke the defect, but not the defect. Such a run must pass.
    Control(Defect),
}

impl Plan {
    /// The planted defect, if any.
    #[must_use]
    pub fn defect(self) -> Option<Defect> {
        match self {
            Plan::Planted(defect) => Some(defect),
            Plan::Ordinary | Plan::Control(_) => None,
        }
    }

    /// The defect for which the faults are chosen, if any.
    #[must_use]
    pub fn provoked(self) -> Option<Defect> {
        match self {
            Plan::Planted(defect) | Plan::Control(defect) => Some(defect),
            Plan::Ordinary => None,
        }
    }
}
