//! The boxes of the fences, in a tree for each tenant, so that a device is never compared with the
//! fences of other tenants.
//!
//! The engine knows no tenants. It goes by the *owner* in the name of a region: the text before the
//! first colon, or the whole name. Fences whose regions have the same owners share a tree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ahash::HashMap;
use rstar::{RTree, RTreeObject};

use crate::bounds::Bounds;
use crate::fence::Fence;

/// Number of an owner's trees from which on further fences with several owners go into the common
/// tree. Each tree adds to the cost of a lookup.
const OWNER_TREES_MAX: usize = 8;

/// The box of a part of a fence, with the indexes of both.
#[derive(Debug)]
struct PartBox {
    bounds: Bounds,
    fence: u32,
    part: u32,
}

impl RTreeObject for PartBox {
    type Envelope = Bounds;

    fn envelope(&self) -> Bounds {
        self.bounds
    }
}

/// Each box is in exactly one tree.
#[derive(Debug, Default)]
pub(super) struct FenceTrees {
    /// Searched for each region.
    common: RTree<PartBox>,
    owned: Vec<Arc<RTree<PartBox>>>,
    by_owner: HashMap<String, Vec<Arc<RTree<PartBox>>>>,
}

impl FenceTrees {
    pub(super) fn new(fences: &[Arc<Fence>]) -> Self {
        let mut by_owners: BTreeMap<BTreeSet<&str>, Vec<PartBox>> = BTreeMap::new();
        for (fence, index) in fences.iter().zip(0u32..) {
            let owners = fence.regions.iter().map(|region| owner_in(region));
            let boxes = by_owners.entry(owners.collect()).or_default();
            for (part, number) in fence.parts.iter().zip(0u32..) {
                boxes.extend(part.bounds(fence.hysteresis_m).map(|bounds| PartBox {
                    bounds,
                    fence: index,
                    part: number,
                }));
            }
        }
        let (mut trees, mut common) = (FenceTrees::default(), Vec::new());
        for (owners, boxes) in by_owners {
            let is_full = |owner: &&str| trees.of_owner(owner).len() >= OWNER_TREES_MAX;
            if owners.is_empty() || owners.len() > 1 && owners.iter().any(is_full) {
                common.extend(boxes);
                continue;
            }
            let tree = Arc::new(RTree::bulk_load(boxes));
            for owner in owners {
                let own = trees.by_owner.entry(owner.to_owned()).or_default();
                own.push(Arc::clone(&tree));
            }
            trees.owned.push(tree);
        }
        trees.common = RTree::bulk_load(common);
        trees
    }

    /// The indexes of fence and part for the boxes that meet `bounds`. With a region, fences that
    /// do not apply there may be left out.
    pub(super) fn meeting(
        &self,
        region: Option<&str>,
        bounds: Bounds,
    ) -> impl Iterator<Item = (u32, u32)> + use<'_> {
        let owned = match region {
            Some(region) if !self.owned.is_empty() => self.of_owner(owner_in(region)),
            _ => &self.owned[..],
        };
        let trees = std::iter::once(&self.common).chain(owned.iter().map(|tree| &**tree));
        let found = trees.flat_map(move |tree| tree.locate_in_envelope_intersecting(&bounds));
        found.map(|part| (part.fence, part.part))
    }

    fn of_owner(&self, owner: &str) -> &[Arc<RTree<PartBox>>] {
        self.by_owner.get(owner).map_or(&[], Vec::as_slice)
    }
}

fn owner_in(region: &str) -> &str {
    region.split_once(':').map_or(region, |(owner, _)| owner)
}
