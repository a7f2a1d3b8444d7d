//! A backup has the history: tracks, alerts with their corrections, and figures.

use super::*;
use crate::history::{Truck, all, each, post_fences};

/// The answers about the first two hours of the truck.
fn past(node: &Broker, truck: &Truck) -> [Vec<Value>; 4] {
    let until = truck.ts(120);
    let questions = [
        "devices/truck/track?limit=50".to_owned(),
        "alerts?fence=depot".to_owned(),
        format!("figures?device=truck&until={until}"),
        format!("figures?fence=depot&until={until}"),
    ];
    questions.map(|question| all(node, &question))
}

/// Waits until the truck has its whole way, and its visit from the minute `entered` on.
fn wait_for_visit(node: &Broker, truck: &Truck, entered: i64) {
    node.until("the corrected visit and its figures", || {
        let [_, alerts, hours, stays] = past(node, truck);
        let metres = each(&hours, "distance_m").into_iter();
        let metres = metres.map(|metres| metres.as_f64().unwrap().round());
        each(&alerts, "ts") == [truck.ts(entered), truck.ts(71)]
            && each(&stays, "stay_s") == [60 * (60 - entered), 660]
            && metres.eq([36_000.0, 11_400.0])
    });
}

#[test]
fn a_restored_node_has_track_alerts_and_figures_and_corrects_them_further() {
    let mut node = Broker::start(&format!("{CONFIG}[geo]\noffline_grace = \"off\"\n"));
    post_fences(&node, "");
    // It drives across midnight, so its rows are in two days.
    let yesterday_ms = (i64::try_from(now_ms()).unwrap() / 86_400_000 - 1) * 86_400_000;
    let mut truck = Truck::since(&node, yesterday_ms - 3_600_000);
    // The rows of the first minutes are in another shard.
    truck.drive("tku", 0..30);
    truck.drive("hel", 60..80);
    truck.drive("hel", 50..60);
    wait_for_visit(&node, &truck, 50);
    let folder = tempfile::tempdir().unwrap();
    let place = [folder.path().to_str().unwrap()];
    let known = past(&node, &truck);
    assert_eq!(known[0].len(), 60);
    succeeds(create(&node, &place));

    lose(&mut node);
    succeeds(restore(&node, &place));
    start(&mut node);
    assert_eq!(past(&node, &truck), known);

    // The repair needs the restored checkpoints, and the fences of that time.
    let mut truck = Truck::since(&node, truck.ts(0));
    truck.drive("hel", 30..50);
    wait_for_visit(&node, &truck, 40);
    let [track, alerts, _, stays] = past(&node, &truck);
    let times: Vec<i64> = (0..80).map(|minute| truck.ts(minute)).collect();
    assert_eq!(each(&track, "ts"), times);
    assert_eq!(each(&alerts, "event_id"), each(&known[1], "event_id"));
    assert!(stays[0]["revision"].as_u64() > known[3][0]["revision"].as_u64());
}
