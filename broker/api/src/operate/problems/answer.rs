//! A problem as the API reports it: a code and values to translate, and the same in English.

use meridian_proto::NodeId;
use serde::Serialize;
use utoipa::ToSchema;

/// All problems of the cluster.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ClusterProblems {
    /// The problems, the worst first.
    pub(super) data: Vec<ClusterProblem>,
}

/// The kind of a problem. Later releases may add kinds: show `text` for an unknown one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ProblemCode {
    NoMajority,
    NoLeader,
    VotersChanging,
    TooFewNodes,
    ReplicasCatchingUp,
    NodeDown,
    OneWayLink,
    NoStandby,
    StandbyBehind,
    StandbyNotCaughtUp,
    Drained,
    NotReady,
    NodeProblem,
    Certificate,
    DiskFull,
    DiskSlow,
    RegionsMissing,
    RegionsUnknown,
    SettingsDiffer,
    SettingsUnusable,
    WaitingForMajority,
    SinkBlocked,
    SinkRetrying,
    SinkWaitsForStandby,
    SinkPaused,
    SinkBehind,
    SinkMissed,
    UnsafeSetting,
}

/// `stopped`: something does not work now. `risk`: the next failure would stop something.
/// `notice`: everything works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ProblemSeverity {
    Stopped,
    Risk,
    Notice,
}

/// A state of the cluster that an operator should know of.
#[derive(Debug, Serialize, ToSchema)]
pub struct ClusterProblem {
    pub(super) code: ProblemCode,
    pub(super) severity: ProblemSeverity,
    /// The problem and its remedy in English, as `meridian cluster status` prints them.
    pub text: String,
    pub(super) values: ProblemValues,
}

/// The facts of a problem. A member that does not apply to its code is null.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct ProblemValues {
    /// The number of the node.
    pub(super) node: Option<u64>,
    /// The shards, regions or keys; or the one sink or listener.
    pub(super) names: Vec<String>,
    /// The cause in the words of the node, in English.
    pub(super) reason: Option<String>,
    /// The next step or the last error in the words of the node, in English.
    pub(super) next_step: Option<String>,
    /// Replicas of a shard, free bytes of a disk, or events of a sink.
    pub(super) count: Option<u64>,
    /// The replicas or free bytes that there should be.
    pub(super) wanted: Option<u64>,
    /// The lag, or the time of a flush.
    pub(super) duration_ms: Option<u64>,
    /// Whether the node may have lost its data, and can be evicted.
    pub(super) can_evict: Option<bool>,
}

impl ProblemCode {
    /// A problem of this kind, still without values.
    pub(super) fn is(self, severity: ProblemSeverity, text: impl Into<String>) -> ClusterProblem {
        ClusterProblem {
            code: self,
            severity,
            text: text.into(),
            values: ProblemValues::default(),
        }
    }
}

impl ClusterProblem {
    pub(super) fn of(mut self, node: NodeId) -> Self {
        self.values.node = Some(node.0);
        self
    }

    pub(super) fn named(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.values.names = names.into_iter().map(Into::into).collect();
        self
    }

    pub(super) fn explained(mut self, reason: &str, next_step: &str) -> Self {
        self.values.reason = Some(reason.to_owned());
        self.advising(Some(next_step))
    }

    pub(super) fn advising(mut self, next_step: Option<&str>) -> Self {
        self.values.next_step = next_step.map(str::to_owned);
        self
    }

    pub(super) fn counting(mut self, count: u64, wanted: Option<u64>) -> Self {
        (self.values.count, self.values.wanted) = (Some(count), wanted);
        self
    }

    pub(super) fn lasting(mut self, milliseconds: f64) -> Self {
        self.values.duration_ms = Some(milliseconds.round() as u64);
        self
    }
}
