//! The parameters, the cursors and the schemas of the routes that return past events.

pub(crate) mod schemas;
mod sealed;

use meridian_auth::Scope;
use meridian_gateways::http::HttpProblem;
use meridian_queries::gaps;
use meridian_queries::history::{self, EventOrder, HistoryRequest, StoredEvents, TimeRange};
use meridian_shard::log;
use sealed::CursorSeal;

use crate::Api;
use crate::http::answer::{Long, Paged};
use crate::http::request::Parameters;

/// One page of the results of `pick`, by the parameters `since`, `until`, `order` and `cursor`.
pub(crate) async fn page<T: Send + 'static>(
    api: &Api,
    parameters: &Parameters,
    scope: &Scope,
    events: StoredEvents,
    limit: usize,
    pick: impl Fn(&log::Event) -> Option<(i64, T)> + Send + 'static,
) -> Result<Paged<T>, HttpProblem> {
    let seal = CursorSeal::of(&api.node, scope.regions())?;
    let cursor = match (parameters.get("cursor"), &seal) {
        (Some(sealed), Some(seal)) => Some(seal.open(sealed)?),
        (cursor, _) => cursor.map(str::to_owned),
    };
    let range = TimeRange {
        since_ms: parameters.since()?,
        until_ms: parameters.time("until", i64::MAX)?,
    };
    let order = match parameters.get("order") {
        None | Some("oldest") => EventOrder::OldestFirst,
        Some("newest") => EventOrder::NewestFirst,
        Some(_) => return Err(HttpProblem::invalid("order", "must be oldest or newest")),
    };
    let request = HistoryRequest {
        events,
        range,
        order,
        cursor,
        limit,
    };
    let page = history::page(&api.node, scope, request, pick);
    let page = gaps::within(scope.regions(), parameters.get("region"), page).await?;
    let shown = |cursor: String| match &seal {
        Some(seal) => seal.seal(&cursor),
        None => cursor,
    };
    let mut answer = Paged::new(page.results, page.cursor.map(shown));
    answer.meta.next = page.next.map(shown);
    answer.meta.log_since = Some(page.complete_since_ms.map(Long));
    Ok(answer)
}
