//! Lists, begins and ends the subscriptions of the browsers of one user.

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::TableError;
use meridian_geo_engine::AlertKind;
use meridian_node::node::Node;
use serde::Deserialize;
use utoipa::ToSchema;

use super::PushOptions;
use super::encryption::BrowserKeys;
use super::endpoint::{Endpoint, PushEndpointError};
use super::subscription::{
    BrowserReport, PasswordMark, PushSubscription, SUBSCRIPTIONS_MAX, Units, file_node_of, save,
};
use crate::saved::fence_id;

/// Longest name of a language, such as `en` or `es-MX`.
const LANGUAGE_BYTES_MAX: usize = 35;

/// The body of `POST push/subscriptions`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BrowserRequest {
    subscription: BrowserSubscription,
    /// Types of alerts; empty for all.
    #[serde(default)]
    types: Vec<String>,
    /// Patterns of devices, regardless of case: `*` matches any characters, `?` matches one. Empty
    /// for all.
    #[serde(default)]
    devices: Vec<String>,
    /// Ids of fences; empty for all alerts, also those without a fence.
    #[serde(default)]
    fences: Vec<String>,
    /// Only the messages of rules that name the user, and no alerts by the lists above.
    #[serde(default)]
    only_rules: bool,
    /// Language of the notifications. Default: `en`.
    language: Option<String>,
    #[serde(default)]
    units: Units,
}

/// The `PushSubscription` of a browser, as JSON. Browsers add other members.
#[derive(Deserialize, ToSchema)]
struct BrowserSubscription {
    endpoint: String,
    keys: BrowserKeys,
}

/// Why a subscription was not begun or not ended.
#[derive(Debug, thiserror::Error)]
pub enum PushSubscriptionError {
    #[error(transparent)]
    Endpoint(#[from] PushEndpointError),
    #[error("must have p256dh and auth, as the browser gives them")]
    Keys,
    #[error("must be one of {}", AlertKind::ALL.map(AlertKind::as_str).join(", "))]
    AlertType { field: String },
    #[error("must be the name of a language, such as en")]
    Language,
    #[error("{SUBSCRIPTIONS_MAX} browsers get alerts already, which is the limit")]
    Full,
    #[error("you have no browser {id}")]
    Unknown { id: String },
    #[error(transparent)]
    Table(#[from] TableError),
}

impl OperationError for PushSubscriptionError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Endpoint(_) | Self::Keys | Self::AlertType { .. } | Self::Language => {
                OperationErrorKind::Invalid
            }
            Self::Full => OperationErrorKind::Conflict,
            Self::Unknown { .. } => OperationErrorKind::NotFound,
            Self::Table(error) => error.kind(),
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Endpoint(_) => Some("/subscription/endpoint"),
            Self::Keys => Some("/subscription/keys"),
            Self::AlertType { field } => Some(field),
            Self::Language => Some("/language"),
            Self::Full | Self::Unknown { .. } | Self::Table(_) => None,
        }
    }
}

/// The browsers of the user of `scope`.
pub fn list(node: &Node, scope: &Scope) -> Vec<BrowserReport> {
    let mut own = node.table::<PushSubscription>(scope).list();
    own.retain(|browser| browser.is_of_present_account(&node.broker.auth));
    own.iter().map(|browser| browser.report()).collect()
}

/// Subscribes a browser to the alerts that `scope` covers, or renews its subscription. `password`
/// is the one with which the user was proved.
pub async fn subscribe(
    node: &Node,
    scope: &Scope,
    password: Option<PasswordMark>,
    options: &PushOptions,
    mut wanted: BrowserRequest,
) -> Result<BrowserReport, PushSubscriptionError> {
    check(&wanted, options)?;
    if let Some(tenant) = scope.tenant() {
        for fence in &mut wanted.fences {
            *fence = fence_id(node, tenant, fence);
        }
    }
    let user = scope.user();
    let subscription = PushSubscription {
        place: 0,
        endpoint: wanted.subscription.endpoint,
        keys: wanted.subscription.keys,
        types: wanted.types,
        devices: wanted.devices,
        fences: wanted.fences,
        only_rules: wanted.only_rules,
        language: wanted.language.unwrap_or_else(|| "en".to_owned()),
        units: wanted.units,
        is_listed: password.is_some(),
        password,
        file_node: file_node_of(node, user),
        regions: scope.regions().clone(),
        user: user.map(str::to_owned),
        renewed_s: u64::try_from(wall_ms() / 1000).unwrap_or_default(),
    };
    match save(node, scope, subscription).await {
        Err(TableError::Full { .. } | TableError::ClusterFull { .. }) => {
            Err(PushSubscriptionError::Full)
        }
        saved => Ok(saved?.report()),
    }
}

fn check(wanted: &BrowserRequest, options: &PushOptions) -> Result<(), PushSubscriptionError> {
    Endpoint::read(&wanted.subscription.endpoint, &options.hosts)?;
    if !wanted.subscription.keys.are_valid() {
        return Err(PushSubscriptionError::Keys);
    }
    let is_known = |kind: &String| AlertKind::ALL.iter().any(|known| known.as_str() == kind);
    if let Some(at) = wanted.types.iter().position(|kind| !is_known(kind)) {
        let field = format!("/types/{at}");
        return Err(PushSubscriptionError::AlertType { field });
    }
    let is_language = |name: &String| {
        name.len() <= LANGUAGE_BYTES_MAX
            && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
    };
    match wanted.language.as_ref().is_none_or(is_language) {
        true => Ok(()),
        false => Err(PushSubscriptionError::Language),
    }
}

/// Ends the subscription of a browser of the user of `scope`.
pub async fn unsubscribe(
    node: &Node,
    scope: &Scope,
    id: String,
) -> Result<(), PushSubscriptionError> {
    let table = node.table::<PushSubscription>(scope);
    let found = table.list().into_iter().find(|own| own.id() == id);
    let found = found.ok_or(PushSubscriptionError::Unknown { id })?;
    Ok(table
        .remove_where(&|_, own| own.endpoint == found.endpoint)
        .await?)
}
