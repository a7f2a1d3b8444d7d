//! Sends the [vitals](super::vitals) of this node to the others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::device_rates::DeviceRates;
use meridian_base::runtime;
use meridian_core::agreed::Agreed;
use meridian_core::delivery::Dispatch;
use meridian_core::references::References;
use meridian_core::shards::ReportedDelays;
use meridian_proto::cluster::v1;
use tokio::sync::watch;

use super::links::Links;

/// Interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between two checks of the groups' leaders, while some disk has too little room.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reports the state of this node, and opens and closes its shards by the state of all nodes, until
/// `stop` is set.
pub async fn run(
    links: Arc<Links>,
    agreed: Arc<Agreed>,
    references: Arc<References>,
    device_rates: Arc<DeviceRates>,
    dispatch: Arc<Dispatch>,
    mut stop: watch::Receiver<bool>,
) {
    let (groups, vitals) = (&links.groups, &links.vitals);
    let (mut space, mut changed) = (vitals.space().watch(), vitals.watch());
    let mut last_report: Option<(Instant, v1::Vitals)> = None;
    let mut delays = ReportedDelays::default();
    while !*stop.borrow() {
        space.mark_unchanged();
        changed.mark_unchanged();
        vitals.compare();
        vitals.clocks.count(groups.meta.lock().nodes().len().max(1));
        let one_way_links = links.half.one_way().len();
        let (settings, interest) = (agreed.fingerprint(), dispatch.interest());
        let delay_ms = (groups.shards).own_absence_delay_ms(&agreed.settings().shards);
        let others_ms = delays.longest_ms(vitals.absence_delays_ms(), &agreed.settings().shards);
        (groups.shards).set_absence_delay(delay_ms.max(others_ms));
        let own = vitals.own(settings, one_way_links, interest, delay_ms);
        let state = |it: &v1::Vitals| (it.disk, it.slow, it.starting, it.stopping);
        let differs = |last: &v1::Vitals| state(last) != state(&own);
        let has_changed = last_report.as_ref().is_some_and(|(_, last)| differs(last));
        if has_changed
            || (last_report.as_ref()).is_none_or(|(at, _)| runtime::since(*at) >= REPORT_INTERVAL)
        {
            groups.peers.vitals(own.clone());
            let busy = device_rates.report();
            groups.peers.busy_devices(busy);
            last_report = Some((runtime::now(), own));
        }
        if has_changed {
            vitals.changed.send_replace(());
        }
        let pause = if vitals.open_and_close(groups, &references) {
            REPORT_INTERVAL
        } else {
            POLL_INTERVAL
        };
        tokio::select! {
            biased;
            () = runtime::sleep(pause) => {}
            _ = space.changed() => {}
            _ = changed.changed() => {}
            _ = stop.changed() => {}
        }
    }
}
