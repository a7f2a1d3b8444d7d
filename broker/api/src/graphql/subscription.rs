//! The subscriptions: positions and alerts from now on; devices and fences with their changes.

use async_graphql::{Context, Result, Subscription as Subscriptions};
use futures::stream::BoxStream;
use meridian_core::shards::EventSelection;
use meridian_shard::log::event::Body;
use serde_json::{Value, json};

use super::live::follow;
use super::socket::take_place;
use super::types::FenceChange;
use super::{api, caller, device_changes, fence_changes, parameters, refused, typed};
use crate::devices::DeviceAnswer;
use crate::history::schemas::{AlertAnswer, ReportedPosition, position_json};
use crate::{alerts, devices, fences};

pub(super) struct SubscriptionRoot;

#[Subscriptions(
    name = "Subscription",
    rename_fields = "snake_case",
    rename_args = "snake_case"
)]
impl SubscriptionRoot {
    /// Positions that pass the movement filter, from now on
    async fn positions(
        &self,
        ctx: &Context<'_>,
        device: Option<String>,
        region: Option<String>,
        fence: Option<String>,
    ) -> Result<BoxStream<'static, Result<ReportedPosition>>> {
        let place = take_place()?;
        let scope = caller(ctx).scope();
        let fence = fence.map(|id| fences::whole_id(&api(ctx).node, scope, &id));
        let is = |wanted: &Option<String>, value: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted == value)
        };
        let pick = move |event: &Body| match event {
            Body::Position(position)
                if is(&device, &position.device)
                    && is(&region, &position.region)
                    && (fence.as_ref()).is_none_or(|fence| position.fences.contains(fence)) =>
            {
                Some(typed(position_json(position)))
            }
            _ => None,
        };
        follow(api(ctx), scope, place, EventSelection::POSITIONS, pick).await
    }

    /// Alerts from now on
    async fn alerts(
        &self,
        ctx: &Context<'_>,
        device: Option<String>,
        region: Option<String>,
        fence: Option<String>,
        #[graphql(name = "type")] kind: Option<String>,
        group: Option<String>,
    ) -> Result<BoxStream<'static, Result<AlertAnswer>>> {
        let place = take_place()?;
        let others = json!({
            "device": device, "region": region, "fence": fence, "type": kind, "group": group,
        });
        let parameters = parameters(&Value::Null, &others);
        let filter = alerts::AlertSelection::read(&api(ctx).node, &parameters, caller(ctx).scope())
            .map_err(refused)?;
        let pick = move |event: &Body| match event {
            Body::Alert(alert) if filter.has(alert) => Some(typed(filter.json(alert))),
            _ => None,
        };
        follow(
            api(ctx),
            caller(ctx).scope(),
            place,
            EventSelection::ALERTS,
            pick,
        )
        .await
    }

    /// The present devices, then each whose state, region or fences have changed
    async fn devices(
        &self,
        ctx: &Context<'_>,
        q: Option<String>,
        region: Option<String>,
        fence: Option<String>,
        state: Option<String>,
        group: Option<String>,
    ) -> Result<BoxStream<'static, Result<DeviceAnswer>>> {
        let place = take_place()?;
        let others =
            json!({ "q": q, "region": region, "fence": fence, "state": state, "group": group });
        let parameters = parameters(&Value::Null, &others);
        let filter = devices::selection(&api(ctx).node, &parameters, caller(ctx).scope())
            .map_err(refused)?;
        device_changes::follow(api(ctx), place, filter).await
    }

    /// The present fences, then each that is added, changed or removed
    async fn fences(&self, ctx: &Context<'_>) -> Result<BoxStream<'static, Result<FenceChange>>> {
        let place = take_place()?;
        let scope = caller(ctx).scope().clone();
        Ok(fence_changes::follow(&api(ctx).node, place, scope))
    }
}
