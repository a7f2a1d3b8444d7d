//! Applies the fixes of devices.
//!
//! `log ─► **fixes** ─► positions and alerts ─► event log`.

use meridian_geo_engine::{
    AlertFacts, Class, Coordinate, Fix, ForwardedPosition, Observation, Remark, Residence,
    Suppressed, device_name,
};
use meridian_proto::v1;

use super::{ShardState, moved};
use crate::convert::{fix_from_log, position_from_fix, status_from_log, suppressed_from_log};
use crate::device_topics::position_topic;
use crate::effect::{Effect, FixResult, Reply};
use crate::event::event_id;
use crate::keys;
use crate::log::command::Body;
use crate::log::{self, event};
use crate::store::Writes;

/// The message that fixes came with.
struct SourceMessage<'a> {
    /// The key of the device.
    key: &'a str,
    region: &'a str,
    /// The device may have sent it before.
    resend: bool,
    received_ms: i64,
}

impl ShardState {
    pub(super) fn fixes(
        &mut self,
        fixes: log::Fixes,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if fixes.once.as_ref().is_some_and(|once| self.holds(once)) {
            return Reply::Duplicate;
        }
        let topic = fixes.raw.as_ref().map(|raw| &raw.topic);
        if self.regions.is_sealed(&fixes.region, &fixes.device)
            || topic.is_some_and(|topic| self.regions.is_topic_sealed(topic))
        {
            return moved(Body::Fixes(fixes));
        }
        let key = self.key_of(&fixes, writes);
        if self.has_moved_since(&key, fixes.moves) {
            return moved(Body::Fixes(fixes));
        }
        if let Some(once) = &fixes.once {
            self.exactly_once_ids.claim(once, writes);
        }
        let received_ms = fixes
            .raw
            .as_ref()
            .map_or(self.now_ms, |raw| raw.received_ms);
        if let Some(raw) = fixes.raw {
            self.message(raw, writes, effects);
        }
        self.engine
            .compare_all_neighbours(fixes.compare_all_neighbours);
        self.engine.report_every_exit(fixes.report_every_exit);
        let mut pending = fixes.pending.as_ref().and_then(suppressed_from_log);
        let part = Some(fixes.part).filter(|part| *part != 0);
        // The device sends a large message again as a whole, though parts of it are here.
        let is_known = part.is_some_and(|part| self.engine.has_received(&key, part));
        if !is_known {
            let publish = SourceMessage {
                key: &key,
                region: &fixes.region,
                resend: fixes.resend,
                received_ms,
            };
            for earlier in &fixes.earlier {
                let mut pending = earlier.pending.as_ref().and_then(suppressed_from_log);
                self.observe(&publish, &earlier.fixes, &mut pending, writes, effects);
            }
            self.observe(&publish, &fixes.fixes, &mut pending, writes, effects);
            if self.counts_messages() {
                self.hear(&publish, &fixes.statuses, writes, effects);
            }
            self.engine.receive(&key, part);
        }
        if !fixes.outliers.is_empty() {
            let outliers = fixes.outliers.iter().filter_map(fix_from_log);
            self.engine.set_outliers(&key, outliers.collect());
        }
        self.carry(&key, fixes.carrier.as_ref());
        if fixes.heard {
            // Without a fix, the suppressed ones are still to be merged.
            if let Some(pending) = &pending {
                self.engine.touch(&key, pending);
            }
            self.mark_online(&key, writes, effects);
        }
        self.save_device(&key, writes);
        Reply::Done
    }

    /// Whether a device has changed its shard again since it had done so `moves` times.
    fn has_moved_since(&self, key: &str, moves: u64) -> bool {
        match self.engine.residence(key) {
            Residence::Released { .. } => true,
            Residence::Here { moves: now, .. } => now != moves,
            Residence::Unknown | Residence::Aside { .. } => false,
        }
    }

    /// Applies fixes in their order. `pending` has the suppressed ones before them, until they are
    /// merged with the first fix.
    fn observe(
        &mut self,
        publish: &SourceMessage<'_>,
        fixes: &[log::Fix],
        pending: &mut Option<Suppressed>,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        for fix in fixes.iter().filter_map(fix_from_log) {
            let observation = self.engine.observe(
                publish.key,
                publish.region,
                &fix,
                pending.take().as_ref(),
                publish.resend,
                self.now_ms,
            );
            self.observed(publish, &fix, observation, writes, effects);
        }
    }

    fn observed(
        &mut self,
        publish: &SourceMessage<'_>,
        fix: &Fix,
        observation: Observation,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let SourceMessage {
            key,
            region,
            received_ms,
            ..
        } = *publish;
        let device = device_name(key);
        for elapsed in observation.elapsed {
            self.append_elapsed(elapsed, received_ms, writes, effects);
        }
        effects.push(Effect::Judged {
            device: key.to_owned(),
            region: region.to_owned(),
            ts_ms: fix.ts_ms,
            at: fix.at,
            result: match &observation.class {
                Class::Accepted if observation.report.is_some() => FixResult::Reported,
                Class::Accepted => FixResult::Filtered,
                Class::Late => FixResult::Late,
                Class::Duplicate => FixResult::Duplicate,
                Class::Rejected(reason) => FixResult::Rejected(*reason),
            },
        });
        // A fix within the error of the receiver does not move the device.
        let fix = observation.judged.as_ref().unwrap_or(fix);
        if let Some(report) = observation.report {
            self.report(publish, fix, report, writes, effects);
        }
        for facts in observation.alerts {
            let alert = self.alert(device, region, fix, received_ms, facts);
            self.events
                .append(self.now_ms, event::Body::Alert(alert), writes, effects);
        }
        self.remarked(publish, observation.remark, writes, effects);
    }

    fn report(
        &mut self,
        publish: &SourceMessage<'_>,
        fix: &Fix,
        report: ForwardedPosition,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let (device, region) = (device_name(publish.key), publish.region);
        let position = self.enrich(device, region, fix, publish.received_ms, report);
        if !position.late {
            self.retained
                .put_position(&position_topic(region, device), &position, writes);
        }
        self.events.append(
            self.now_ms,
            event::Body::Position(position),
            writes,
            effects,
        );
    }

    /// Applies what a message says beside positions.
    fn hear(
        &mut self,
        publish: &SourceMessage<'_>,
        statuses: &[log::Status],
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let SourceMessage { key, region, .. } = *publish;
        for status in statuses {
            let heard = status_from_log(status);
            let remark = self
                .engine
                .hear(key, region, &heard, status.id, self.now_ms);
            self.remarked(publish, remark, writes, effects);
        }
    }

    /// Appends the events about a message that is no new position.
    fn remarked(
        &mut self,
        publish: &SourceMessage<'_>,
        remark: Option<Remark>,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let Some(remark) = remark else {
            return;
        };
        if let (Some(last), Some(report)) = (&remark.last, remark.report) {
            self.report(publish, last, report, writes, effects);
        }
        // Without any position, only the time is known.
        let anywhere = Fix::new(remark.ts_ms, Coordinate::FIRST);
        let place = remark.last.as_ref().unwrap_or(&anywhere);
        for facts in remark.alerts {
            let alert = self.alert(
                publish.key,
                publish.region,
                place,
                publish.received_ms,
                facts,
            );
            let alert = v1::Alert {
                ts_ms: remark.ts_ms,
                position: alert.position.filter(|_| remark.last.is_some()),
                ..alert
            };
            self.events
                .append(self.now_ms, event::Body::Alert(alert), writes, effects);
        }
    }

    fn enrich(
        &self,
        device: &str,
        region: &str,
        fix: &Fix,
        received_ms: i64,
        report: ForwardedPosition,
    ) -> v1::EnrichedPosition {
        v1::EnrichedPosition {
            position: Some(position_from_fix(fix)),
            event_id: event_id(&self.shard, self.events.next),
            device: device.to_owned(),
            region: region.to_owned(),
            shard: self.shard.clone(),
            offset: self.events.next,
            received_ts_ms: received_ms,
            distance_m: report.distance_m,
            speed_calc_mps: report.speed_calc_mps,
            odometer_calc_m: report.odometer_calc_m,
            fences: report.fences.iter().map(ToString::to_string).collect(),
            suppressed: report.suppressed,
            late: report.late,
        }
    }

    pub(super) fn alert(
        &self,
        device: &str,
        region: &str,
        fix: &Fix,
        received_ms: i64,
        facts: AlertFacts,
    ) -> v1::Alert {
        v1::Alert {
            event_id: event_id(&self.shard, self.events.next),
            r#type: facts.kind.as_str().to_owned(),
            ts_ms: fix.ts_ms,
            device: device_name(device).to_owned(),
            region: region.to_owned(),
            shard: self.shard.clone(),
            offset: self.events.next,
            fence: facts.fence.map(|fence| v1::FenceRef {
                id: fence.id.to_string(),
                name: fence.name.to_string(),
                rev: fence.rev,
            }),
            position: Some(position_from_fix(fix)),
            previous: facts.previous.as_ref().map(position_from_fix),
            dwell_ms: facts.dwell_ms,
            limit_mps: facts.limit_mps,
            value_mps: facts.value_mps,
            reason: facts.reason,
            received_ts_ms: received_ms,
            ..Default::default()
        }
    }

    pub(super) fn last_seen(&mut self, seen: &log::LastSeen, writes: &mut dyn Writes) -> Reply {
        for device in &seen.devices {
            let region = self.engine.region_of(&device.device);
            if region.is_some_and(|region| self.regions.is_sealed(region, &device.device)) {
                continue;
            }
            if let Some(pending) = device.pending.as_ref().and_then(suppressed_from_log) {
                self.engine.touch(&device.device, &pending);
                self.engine.record_suppressed(&device.device, self.now_ms);
                self.save_device(&device.device, writes);
            }
        }
        Reply::Done
    }

    pub(super) fn save_device(&mut self, device: &str, writes: &mut dyn Writes) {
        for page in self.engine.take_pages(device) {
            let ids: Vec<u8> = page.ids.iter().flat_map(|id| id.to_le_bytes()).collect();
            let slot = u64::from(page.slot);
            writes.put(&keys::numbered(keys::IDS, device, slot), &ids);
        }
        if let Some(state) = self.engine.device_state(device) {
            writes.put(&keys::named(keys::DEVICE, device), &state);
        }
    }
}

/// Deletes the ids of earlier positions that are stored beside the state of a device, in so many
/// slots.
pub(super) fn delete_pages(device: &str, slots: u32, writes: &mut dyn Writes) {
    for slot in 0..slots {
        writes.delete(&keys::numbered(keys::IDS, device, u64::from(slot)));
    }
}
