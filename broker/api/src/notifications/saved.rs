//! Reads and changes rules and report schedules for a caller.
//!
//! Both send data out of the cluster. So a caller sees and changes only those whose regions are all
//! among its own.

use axum::body::Body;
use axum::http::StatusCode;
use meridian_auth::VisibleRegions;
use meridian_base::clock::wall_ms;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::notifications::{RuleMistake, SavedKind, SavedSettings};
use meridian_shard::log;

use crate::Api;
use crate::http::request;

/// Number of rules, and number of schedules.
const SAVED_MAX: usize = 100;
const BODY_BYTES_MAX: usize = 16 << 10;
const ID_BYTES_MAX: usize = 64;

fn is_seen(settings: &impl SavedKind, seen: &VisibleRegions) -> bool {
    match settings.regions() {
        [] => seen.names().is_none(),
        regions => regions.iter().all(|region| seen.has(region)),
    }
}

pub(crate) fn all<T: SavedKind>(api: &Api, seen: &VisibleRegions) -> Vec<SavedSettings<T>> {
    let mut all = SavedSettings::<T>::all(&api.node.cluster.meta.lock());
    all.retain(|saved| is_seen(&saved.settings, seen));
    all
}

pub(crate) fn find<T: SavedKind>(
    api: &Api,
    seen: &VisibleRegions,
    id: &str,
) -> Result<SavedSettings<T>, HttpProblem> {
    let found = SavedSettings::<T>::get(&api.node.cluster.meta.lock(), id);
    let found = found.filter(|saved| is_seen(&saved.settings, seen));
    found.ok_or_else(|| HttpProblem::not_found(format!("there is no {} {id}", T::NOUN)))
}

/// Reads the settings in a request. Without regions, they get those of the caller.
pub(crate) async fn read<T: SavedKind>(
    body: Body,
    seen: &VisibleRegions,
) -> Result<T, HttpProblem> {
    let mut settings: T = request::object(&read_body(body, BODY_BYTES_MAX).await?)?;
    if settings.regions().is_empty() {
        settings.set_regions(seen.names().into_iter().flatten().cloned().collect());
    }
    if !is_seen(&settings, seen) {
        let problem = HttpProblem::forbidden("may have only regions that you see");
        return Err(problem.at("/regions"));
    }
    Ok(settings)
}

pub(crate) fn invalid(mistake: RuleMistake) -> HttpProblem {
    HttpProblem::invalid(mistake.field, mistake.detail)
}

/// Saves checked settings in place of earlier ones with this id.
pub(crate) async fn put<T: SavedKind>(
    api: &Api,
    seen: &VisibleRegions,
    id: String,
    settings: T,
) -> Result<SavedSettings<T>, HttpProblem> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if id.len() > ID_BYTES_MAX || !id.chars().all(is_plain) {
        let detail = format!("must be at most {ID_BYTES_MAX} letters, digits, - and _");
        return Err(HttpProblem::invalid("id", detail));
    }
    // In the older format of the log, each deleted batch of alerts would leave a record behind.
    if !api.node.cluster.meta.lock().facts_are_moved() {
        let detail =
            "rules and reports by mail begin when all nodes run this release: try again then";
        return Err(HttpProblem::unavailable(detail));
    }
    let known = SavedSettings::<T>::all(&api.node.cluster.meta.lock());
    let saved_ms = wall_ms();
    let created_ms = match known.iter().find(|known| known.id == id) {
        Some(earlier) if is_seen(&earlier.settings, seen) => earlier.created_ms,
        Some(_) => {
            let detail = format!("a {} of other regions has this id: choose another", T::NOUN);
            return Err(HttpProblem::conflict(detail));
        }
        None if known.len() >= SAVED_MAX => {
            let detail = format!("the limit is {SAVED_MAX}: remove another {} first", T::NOUN);
            return Err(HttpProblem::conflict(detail));
        }
        None => saved_ms,
    };
    let saved = SavedSettings {
        id,
        created_ms,
        saved_ms,
        settings,
    };
    let entry = saved.put();
    change(api, entry).await.map(|()| saved)
}

pub(crate) async fn remove<T: SavedKind>(
    api: &Api,
    seen: &VisibleRegions,
    id: &str,
) -> Result<StatusCode, HttpProblem> {
    let entry = find::<T>(api, seen, id)?.delete();
    change(api, entry).await.map(|()| StatusCode::NO_CONTENT)
}

/// Changes a fact, and waits until this node has the change.
pub(crate) async fn change(api: &Api, fact: log::MetaEntry) -> Result<(), HttpProblem> {
    let changed = api.node.cluster.meta.change_fact(fact).await;
    changed.map_err(|error| {
        HttpProblem::unavailable(format!(
            "the cluster could not save it ({error}): try again"
        ))
    })
}
