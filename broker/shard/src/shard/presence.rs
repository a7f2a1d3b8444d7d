//! Alerts for devices that go offline or become inactive, by the clock of the log.

use std::collections::BTreeMap;

use meridian_geo_engine::{Absence, Elapsed, FixConnection, PresenceRules};
use meridian_proto::{NodeId, v1};

use super::ShardState;
use crate::convert::alert_of;
use crate::effect::{Effect, Reply};
use crate::history::track;
use crate::log;
use crate::node_run::NodeRun;
use crate::store::Writes;

/// Limit of alerts in one `Tick`. After an outage, all devices may be due, and an entry must be
/// applied quickly.
const ABSENCES_MAX: usize = 1000;

impl ShardState {
    /// Whether this connection is already recorded as a source of the device's fixes.
    #[must_use]
    pub fn is_carried_by(&self, device: &str, carrier: &log::Carrier) -> bool {
        self.expect_replica();
        self.engine.is_carried_by(device, &from_log(carrier))
    }

    /// The runs of nodes that have received fixes from their clients.
    pub fn carrying_runs(&self) -> impl Iterator<Item = NodeRun> {
        let runs = self.engine.carrying_runs();
        runs.map(|(node, boot)| NodeRun {
            node: NodeId(node),
            boot,
        })
    }

    /// The connections to `lost` runs of nodes, for up to `max` devices with names after `after`,
    /// as commands that report their end. Also returns the name after which there may be more.
    #[must_use]
    pub fn lost_connections(
        &self,
        (after, max): (&str, usize),
        lost: impl Fn(NodeRun) -> bool,
    ) -> (Vec<log::DevicesLeft>, Option<String>) {
        let is_lost = |carrier: &&FixConnection| {
            let (node, boot) = carrier.run();
            lost(NodeRun {
                node: NodeId(node),
                boot,
            })
        };
        let names = self.positions().names_after(after, max);
        let mut devices: BTreeMap<FixConnection, Vec<String>> = BTreeMap::new();
        for name in &names {
            let carriers = self.engine.carriers(name).iter();
            for carrier in carriers.filter(is_lost) {
                devices.entry(*carrier).or_default().push(name.to_string());
            }
        }
        let ended = devices.into_iter().map(|(carrier, devices)| {
            let carrier = Some(to_log(carrier));
            log::DevicesLeft {
                carrier,
                devices,
                on_purpose: false,
            }
        });
        (ended.collect(), names.last().map(ToString::to_string))
    }

    /// Whether the next message of a device changes its presence.
    #[must_use]
    pub fn is_in_doubt(&self, device: &str) -> bool {
        self.expect_replica();
        self.engine.is_in_doubt(device)
    }

    /// Whether the log has nothing of a device for half of the silence after which it is offline.
    #[must_use]
    pub(crate) fn is_long_unheard(&self, device: &str, wall_ms: i64) -> bool {
        let now_ms = wall_ms.saturating_sub(self.lag_ms.into());
        self.engine.is_long_unheard(device, now_ms)
    }

    /// Whether `carrier` is recorded for a device, which may be unknown.
    #[must_use]
    pub fn records_carrier(&self, device: &str, carrier: &log::Carrier) -> bool {
        self.engine.carriers(device).contains(&from_log(carrier))
    }

    /// Counts a device as online, even if its fixes are refused.
    pub(super) fn mark_online(
        &mut self,
        device: &str,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(back) = self.engine.mark_online(device, self.now_ms) {
            self.append_absence(back, writes, effects);
        }
    }

    pub(super) fn carry(&mut self, device: &str, carrier: Option<&log::Carrier>) {
        if let Some(carrier) = carrier {
            self.engine.carry(device, from_log(carrier));
        }
    }

    /// Handles the end of a connection, or of all connections of a node's boot.
    pub(super) fn devices_left(
        &mut self,
        left: &log::DevicesLeft,
        writes: &mut dyn Writes,
    ) -> Reply {
        let Some(carrier) = left.carrier.as_ref().map(from_log) else {
            return Reply::Done;
        };
        if carrier.connection == 0 {
            for device in self.engine.leave_run(carrier.run(), self.now_ms) {
                self.save_device(&device, writes);
            }
        }
        for device in &left.devices {
            let lost = !(left.on_purpose && self.counts_messages());
            self.engine.leave(device, &carrier, lost, self.now_ms);
            self.save_device(device, writes);
        }
        Reply::Done
    }

    /// Appends the alerts that are due.
    pub(super) fn append_absence_alerts(
        &mut self,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let until_ms = self.now_ms.saturating_sub(self.absence_delay_ms.into());
        for _ in 0..ABSENCES_MAX {
            let Some(absence) = self.engine.next_absence(until_ms, self.now_ms) else {
                return;
            };
            let device = absence.device.clone();
            self.append_absence(absence, writes, effects);
            self.save_device(&device, writes);
        }
    }

    /// Appends the alerts about devices whose silence has changed something.
    pub(super) fn append_elapsed_alerts(
        &mut self,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        for _ in 0..ABSENCES_MAX {
            let Some(elapsed) = self.engine.next_elapsed(self.now_ms) else {
                return;
            };
            let device = elapsed.device.clone();
            self.append_assumed(elapsed, self.now_ms, writes, effects);
            self.save_device(&device, writes);
        }
    }

    /// Appends alerts which assume that their device has no position up to `until_ms`.
    pub(super) fn append_assumed(
        &mut self,
        elapsed: Elapsed,
        until_ms: i64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if !elapsed.alerts.is_empty() {
            let times = [elapsed.last.ts_ms, until_ms];
            self.with_track(&elapsed.device, writes, |writer| {
                times
                    .into_iter()
                    .for_each(|ts_ms| track::include(&mut writer.track.assumed, ts_ms));
            });
        }
        self.append_elapsed(elapsed, self.now_ms, writes, effects);
    }

    pub(super) fn append_elapsed(
        &mut self,
        elapsed: Elapsed,
        received_ms: i64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        for facts in elapsed.alerts {
            let (device, region) = (&elapsed.device, &elapsed.region);
            let alert = v1::Alert {
                ts_ms: elapsed.ts_ms,
                ..alert_of(device, region, &elapsed.last, received_ms, facts)
            };
            self.append_alert(device, alert, writes, effects);
        }
    }

    fn append_absence(
        &mut self,
        absence: Absence,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let (device, region) = (&absence.device, &absence.region);
        // No new fix caused this alert, so its timestamp is the time of the log.
        let alert = v1::Alert {
            ts_ms: self.now_ms,
            ..alert_of(device, region, &absence.last, self.now_ms, absence.alert)
        };
        self.append_alert(device, alert, writes, effects);
    }
}

pub(super) fn rules(settings: &log::Settings) -> PresenceRules {
    PresenceRules {
        offline_after_leaving_ms: settings.offline_after_leaving_ms,
        offline_after_silence_ms: settings.offline_after_silence_ms,
        inactive_after_ms: settings.inactive_after_ms,
    }
}

fn to_log(carrier: FixConnection) -> log::Carrier {
    log::Carrier {
        node: carrier.node,
        boot: carrier.boot,
        connection: carrier.connection,
    }
}

fn from_log(carrier: &log::Carrier) -> FixConnection {
    FixConnection {
        node: carrier.node,
        boot: carrier.boot,
        connection: carrier.connection,
    }
}
