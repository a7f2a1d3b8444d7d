//! The boxes of the fences, in a tree for each tenant, so that a device is never compared with the
//! fences of other tenants.
//!
//! The engine knows no tenants. It goes by the *owner* in the name of a region: the text before the
//! first colon, or the whole name. Fences whose regions have the same owners share a tree.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::HashMap;
use rstar::{RTree, RTreeObject};

use crate::bounds::Bounds;
use crate::fence::Fence;

/// Number of an owner's trees from which on further fences with several owners go into the common
/// tree. Each tree adds to the cost of a lookup.
const OWNER_TREES_MAX: usize = 8;

/// The box of a part of a fence, with the indexes of the fence in its tree and of the part.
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

/// The boxes of some fences.
#[derive(Debug, Default)]
struct FenceTree {
    /// Shared with other revisions that have the same fences in this tree.
    boxes: Arc<RTree<PartBox>>,
    /// The index of each of these fences among all fences.
    places: Vec<u32>,
}

impl FenceTree {
    fn new(fences: &[Arc<Fence>], places: Vec<u32>) -> Self {
        let mut boxes = Vec::with_capacity(places.len());
        for (place, index) in places.iter().zip(0u32..) {
            let fence = &fences[*place as usize];
            for (part, number) in fence.parts.iter().zip(0u32..) {
                boxes.extend(part.bounds(fence.hysteresis_m).map(|bounds| PartBox {
                    bounds,
                    fence: index,
                    part: number,
                }));
            }
        }
        let boxes = Arc::new(RTree::bulk_load(boxes));
        FenceTree { boxes, places }
    }

    /// The indexes of the fence among all fences, and of its part.
    fn indexes(&self, part: &PartBox) -> (u32, u32) {
        (self.places[part.fence as usize], part.part)
    }
}

fn addresses(fences: &[Arc<Fence>], places: &[u32]) -> Vec<*const Fence> {
    places
        .iter()
        .map(|at| Arc::as_ptr(&fences[*at as usize]))
        .collect()
}

/// Each box is in exactly one tree.
#[derive(Debug, Default)]
pub(super) struct FenceTrees {
    /// Searched for each region.
    common: FenceTree,
    owned: Vec<Arc<FenceTree>>,
    by_owner: HashMap<String, Vec<Arc<FenceTree>>>,
}

impl FenceTrees {
    /// `before` has the trees and the fences of an earlier revision.
    pub(super) fn new(fences: &[Arc<Fence>], before: Option<(&Self, &[Arc<Fence>])>) -> Self {
        let mut known = BTreeMap::new();
        if let Some((trees, former)) = before {
            let all = trees
                .owned
                .iter()
                .map(|tree| &**tree)
                .chain([&trees.common]);
            known.extend(all.map(|tree| (addresses(former, &tree.places), &tree.boxes)));
        }
        let tree_of = |places: Vec<u32>| match known.get(&addresses(fences, &places)) {
            Some(boxes) => FenceTree {
                boxes: Arc::clone(boxes),
                places,
            },
            None => FenceTree::new(fences, places),
        };
        let mut by_owners: BTreeMap<BTreeSet<&str>, Vec<u32>> = BTreeMap::new();
        let mut indexes = 0u32..;
        for alike in fences.chunk_by(|a, b| a.regions == b.regions) {
            let owners = alike[0].regions.iter().map(|region| owner_in(region));
            let places = by_owners.entry(owners.collect()).or_default();
            places.extend(indexes.by_ref().take(alike.len()));
        }
        let (mut trees, mut common) = (FenceTrees::default(), Vec::new());
        for (owners, places) in by_owners {
            let is_full = |owner: &&str| trees.of_owner(owner).len() >= OWNER_TREES_MAX;
            if owners.is_empty() || owners.len() > 1 && owners.iter().any(is_full) {
                common.extend(places);
                continue;
            }
            let tree = Arc::new(tree_of(places));
            for owner in owners {
                let own = trees.by_owner.entry(owner.to_owned()).or_default();
                own.push(Arc::clone(&tree));
            }
            trees.owned.push(tree);
        }
        trees.common = tree_of(common);
        trees
    }

    /// The indexes of fence and part for the boxes that meet `bounds`. With a region, fences that
    /// do not apply there may be left out.
    pub(super) fn meeting(
        &self,
        region: Option<&str>,
        bounds: Bounds,
    ) -> impl Iterator<Item = (u32, u32)> + use<'_> {
        self.of_region(region).flat_map(move |tree| {
            let found = tree.boxes.locate_in_envelope_intersecting(bounds);
            found.map(|part| tree.indexes(part))
        })
    }

    /// Adds all results of [`FenceTrees::meeting`] to `found`, which is faster than its iterator.
    pub(super) fn add_meeting(
        &self,
        region: Option<&str>,
        bounds: Bounds,
        found: &mut Vec<(u32, u32)>,
    ) {
        for tree in self.of_region(region) {
            let add = |part| {
                found.push(tree.indexes(part));
                ControlFlow::<Infallible>::Continue(())
            };
            let ControlFlow::Continue(()) =
                tree.boxes.locate_in_envelope_intersecting_int(bounds, add);
        }
    }

    fn of_region(&self, region: Option<&str>) -> impl Iterator<Item = &FenceTree> + use<'_> {
        let owned = match region {
            Some(region) if !self.owned.is_empty() => self.of_owner(owner_in(region)),
            _ => &self.owned[..],
        };
        std::iter::once(&self.common).chain(owned.iter().map(|tree| &**tree))
    }

    fn of_owner(&self, owner: &str) -> &[Arc<FenceTree>] {
        self.by_owner.get(owner).map_or(&[], Vec::as_slice)
    }
}

fn owner_in(region: &str) -> &str {
    region.split_once(':').map_or(region, |(owner, _)| owner)
}

#[cfg(test)]
mod tests {
    use crate::fence_index::FenceIndex;
    use crate::fence_index::tests::{at, circle};

    #[test]
    fn a_change_builds_only_the_tree_of_its_tenant() {
        let kept = [circle(5, &["acme:*"]), circle(7, &[])];
        let with = |own: &[usize]| {
            let own = own.iter().map(|id| circle(*id, &["zeta:*"]));
            own.chain(kept.clone()).collect()
        };
        let before = FenceIndex::new(with(&[1]));
        let after = FenceIndex::after(Some(&before), with(&[1, 2, 6]));
        let trees = &after.parts;
        let all = [
            &trees.common,
            &trees.of_owner("acme")[0],
            &trees.of_owner("zeta")[0],
        ];
        assert_eq!(
            all.map(|tree| std::sync::Arc::strong_count(&tree.boxes)),
            [2, 2, 1]
        );
        let found = after.containing_where("acme:hel", at(60.0), |_| true);
        assert!(kept.iter().eq(found.fences));
    }
}
