use std::cell::Cell;

use serde_json::json;

use super::*;

pub(super) fn circle(id: usize, regions: &[&str]) -> Arc<Fence> {
    let feature = json!({
        "type": "Feature", "id": format!("f{id}"),
        "properties": { "radius_m": 500, "regions": regions },
        "geometry": { "type": "Point", "coordinates": [25, 60] },
    });
    Arc::new(Fence::from_record(&feature.to_string(), 1, true).expect("a fence"))
}

pub(super) fn at(lat: f64) -> Coordinate {
    Coordinate::from_degrees(lat, 25.0).expect("a place")
}

#[test]
fn a_device_is_compared_with_no_fence_of_another_tenant() {
    let of_acme = (2..2000).map(|id| circle(id, &["acme:*", "south"][..=id % 2]));
    let others = [circle(0, &["zeta:*"]), circle(1, &["acme:hel", "zeta:hel"])];
    let index = FenceIndex::new(of_acme.chain(others).collect());
    let compared = Cell::new(0);
    let count = |_: &Fence| {
        compared.set(compared.get() + 1);
        true
    };
    index.containing_where("zeta:hel", at(60.0), count);
    assert_eq!(compared.take(), 2);
    assert!(index.safe_radius_where(Some("zeta:hel"), at(60.0), 50.0, count) > 49.0);
    assert_eq!(compared.take(), 2);
    assert_eq!(index.along("zeta:hel", at(59.0), at(61.0)).count(), 2);
}

#[test]
fn each_region_finds_all_fences_that_apply_there() {
    let entries = ["a", "a:*", "a:x:*", "b:x", "c", "d:*", "e", "f"];
    let with_subset = |bits: usize| {
        let chosen = (0..entries.len()).filter(|bit| (bits >> bit) & 1 == 1);
        circle(bits, &Vec::from_iter(chosen.map(|bit| entries[bit])))
    };
    let index = FenceIndex::new((0..256).map(with_subset).collect());
    for region in ["a", "a:x", "a:x:y", "b", "b:x", "c", "d:x", "f", "g", ""] {
        let found = index.containing_where(region, at(60.0), |fence| fence.applies_in(region));
        let expected = index.iter().filter(|fence| fence.applies_in(region));
        assert!(expected.eq(found.fences), "{region}");
    }
    assert_eq!(index.containing(at(60.0)).fences.len(), 256);
}

#[test]
fn the_work_of_a_fix_counts_the_own_fences_and_their_alerts() {
    let index = FenceIndex::new((0..100).map(|id| circle(id, &["acme:*"])).collect());
    let work = |region| {
        let way = [60.0, 60.0, 61.0, 61.0].map(at).into_iter();
        Vec::from_iter(index.work_along(region, "van", way))
    };
    let (one, with_alerts) = (EVENT_WORK, 101 * EVENT_WORK);
    assert_eq!(
        work("acme:hel"),
        [with_alerts + 100, one + 100, with_alerts, one]
    );
    assert_eq!(work("zeta:hel"), [one; 4]);
}
