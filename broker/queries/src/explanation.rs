//! Collects from all nodes the reasons why the last fixes of a device were accepted or not.

use std::time::Duration;

use meridian_auth::Scope;
use meridian_core::call::ExplainCall;
use meridian_node::node::Node;
use serde_json::Value;

use crate::device_states::view;
use crate::questions::QueryFailure;

/// Fixes in one explanation.
const EXPLAINED_MAX: usize = 50;
/// Time limit for the answer of one node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The last fixes of the device with this key, oldest first; `None` if `scope` has no such device.
pub async fn last_fixes(
    node: &Node,
    scope: &Scope,
    key: &str,
) -> Result<Option<Vec<Value>>, QueryFailure> {
    let has_state = view(node, scope, key).await?.is_some();
    // The device may be in a region that the scope does not cover.
    if !has_state && scope.regions().names().is_some() {
        return Ok(None);
    }
    let dispatch = &node.broker.dispatch;
    let mut fixes = dispatch.fix_history.explain(key);
    let call = ExplainCall(key.to_owned());
    for (_, theirs) in dispatch.peers.call_all(call, ANSWER_TIMEOUT).await {
        // An unreachable node contributes nothing.
        fixes.extend(theirs.unwrap_or_default());
    }
    fixes.retain(|fix| match fix["region"].as_str() {
        Some(region) => scope.has_region(region),
        None => scope.has_all_regions(),
    });
    fixes.sort_by_key(|fix| fix["heard"].as_i64());
    fixes.drain(..fixes.len().saturating_sub(EXPLAINED_MAX));
    Ok((has_state || !fixes.is_empty()).then_some(fixes))
}
