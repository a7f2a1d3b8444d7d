//! A report that a user waits for. Unlike a mail, it needs a turn and has a time limit.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_node::node::Node;

use super::error::ReportError;
use super::query::ReportQuery;
use super::read::calculate;
use super::turns::{ReportTurn, ReportTurns};

/// Both together are shorter than the time limit of a request to the API.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
const CALCULATION_TIMEOUT: Duration = Duration::from_secs(45);

/// A [`super::FleetReport`] as JSON. It keeps its turn, so slow readers cannot fill the memory.
pub struct ReportJson {
    bytes: Vec<u8>,
    _turn: ReportTurn,
}

impl ReportJson {
    /// Calculates the report of the vehicles that `scope` covers.
    pub async fn calculate(
        node: &Arc<Node>,
        scope: &Scope,
        turns: &ReportTurns,
        query: ReportQuery<'_>,
    ) -> Result<Self, ReportError> {
        let tenant = scope.tenant().map(|tenant| &*tenant.name);
        let turn = runtime::timeout(TURN_TIMEOUT, turns.take(tenant)).await;
        let turn = turn.map_err(|_| ReportError::Busy)?;
        let report = Box::pin(calculate(node, scope, query));
        let report = runtime::timeout(CALCULATION_TIMEOUT, report).await;
        let max_s = CALCULATION_TIMEOUT.as_secs();
        let report = report.map_err(|_| ReportError::TooSlow { max_s })??;
        let write = move || ReportJson {
            bytes: serde_json::to_vec(&report).expect("a report has only texts and numbers"),
            _turn: turn,
        };
        Ok(runtime::blocking(write).await)
    }
}

impl AsRef<[u8]> for ReportJson {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
