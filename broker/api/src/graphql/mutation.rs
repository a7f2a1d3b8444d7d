//! The mutations: changes of fences, with the checks of `PUT` and `DELETE fences`.

use std::sync::Arc;

use async_graphql::{Context, Object, Result};
use axum::http::Method;
use meridian_gateways::http::HttpProblem;

use super::limits::SocketCaller;
use super::operation::RunningOperation;
use super::types::StoredRevision;
use super::variables::JsonArgument;
use super::{api, caller, refused};
use crate::access::caller::Caller;
use crate::access::client::ApiPeer;
use crate::access::guard;
use crate::fences;
use crate::fences::StoredFences;
use crate::http::answer::Long;
use crate::http::condition::Condition;

/// The REST routes with the same changes.
const FENCES: &str = "/api/v1/fences";
const FENCE: &str = "/api/v1/fences/{id}";

pub(super) struct Mutation;

#[Object(rename_fields = "snake_case", rename_args = "snake_case")]
impl Mutation {
    /// Adds or replaces one fence. With if_rev, only if this is still its revision
    async fn put_fence(
        &self,
        ctx: &Context<'_>,
        id: String,
        feature: JsonArgument,
        if_rev: Option<Long>,
    ) -> Result<Option<StoredRevision>> {
        let (api, caller) = (api(ctx), &author(ctx).await?);
        let change = async {
            let condition = condition(if_rev)?;
            fences::store(api, caller, &id, &feature.0, &condition).await
        };
        let stored = changed(ctx, caller, (&Method::PUT, FENCE), &id, change).await?;
        Ok(Some(StoredRevision {
            rev: stored.revision.into(),
            warnings: stored.warnings,
        }))
    }

    /// Adds or replaces the fences of a FeatureCollection, or changes nothing
    async fn put_fences(
        &self,
        ctx: &Context<'_>,
        collection: JsonArgument,
        #[graphql(default = false)] replace_all: bool,
    ) -> Result<Option<StoredFences>> {
        let caller = &author(ctx).await?;
        let change = fences::store_all(api(ctx), caller, collection.0, replace_all);
        let method = match replace_all {
            true => Method::PUT,
            false => Method::POST,
        };
        changed(ctx, caller, (&method, FENCES), "", change)
            .await
            .map(Some)
    }

    /// Removes one fence, and returns its id. With if_rev, only if this is still its revision
    async fn remove_fence(
        &self,
        ctx: &Context<'_>,
        id: String,
        if_rev: Option<Long>,
    ) -> Result<Option<String>> {
        let (api, caller) = (api(ctx), &author(ctx).await?);
        let change = async {
            let condition = condition(if_rev)?;
            fences::remove_one(api, caller, &id, &condition).await
        };
        let removed = changed(ctx, caller, (&Method::DELETE, FENCE), &id, change).await?;
        Ok(Some(removed))
    }
}

/// The caller of one change, with its present rights. Each change counts for the rate of a token.
async fn author(ctx: &Context<'_>) -> Result<Caller> {
    let author = match ctx.data_opt::<SocketCaller>() {
        Some(SocketCaller(_, proof)) => {
            guard::check_certificate(&proof.client).map_err(refused)?;
            proof.caller(api(ctx)).await.map_err(refused)?
        }
        None => caller(ctx).clone(),
    };
    // The request itself has counted for its first change.
    if !ctx.data::<RunningOperation>()?.begin_change() {
        author.take_request().map_err(refused)?;
    }
    Ok(author)
}

/// Makes a change that `route` makes, too, for callers with the role for that route.
async fn changed<T>(
    ctx: &Context<'_>,
    caller: &Caller,
    route: (&Method, &str),
    object: &str,
    change: impl Future<Output = Result<T, HttpProblem>> + Send,
) -> Result<T> {
    let client: &ApiPeer = ctx.data_unchecked::<Arc<ApiPeer>>();
    let changed = guard::change(api(ctx), (caller, client), route, object, change);
    changed.await.map_err(refused)
}

fn condition(if_rev: Option<Long>) -> Result<Condition, HttpProblem> {
    let revision = if_rev.map(|Long(revision)| u64::try_from(revision));
    let revision = revision.transpose().map_err(|_| {
        let detail = "must be the revision of the fence, which is not negative";
        HttpProblem::invalid("if_rev", detail)
    })?;
    Ok(Condition::revision(revision))
}
