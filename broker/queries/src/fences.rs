//! Which fences the regions of a caller let it see.

use std::collections::BTreeSet;

use meridian_auth::VisibleRegions;
use meridian_geo_engine::Fence;

/// Whether a caller with these regions sees a fence: it applies to one of them.
pub fn is_seen(fence: &Fence, regions: &VisibleRegions) -> bool {
    let applies = |names: &BTreeSet<String>| names.iter().any(|name| fence.applies_in(name));
    fence.regions().is_empty() || regions.names().is_none_or(applies)
}
