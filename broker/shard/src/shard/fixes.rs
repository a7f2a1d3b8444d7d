//! Applies the fixes of devices.
//!
//! `log ─► **fixes** ─► positions and alerts ─► event log`.

use meridian_geo_engine::{
    Class, Coordinate, Fix, ForwardedPosition, Observation, Remark, Residence, Suppressed,
    device_name,
};
use meridian_proto::v1;

use super::recording::is_first;
use super::{ShardState, moved};
use crate::convert::{
    alarm_id_from_log, alert_of, fix_from_log, position_from_fix, status_from_log,
};
use crate::device_topics::position_topic;
use crate::effect::{Effect, FixResult, Reply};
use crate::event::event_id;
use crate::history::{PointRole, PublishedPoint, TrackPoint};
use crate::keys;
use crate::log;
use crate::log::command::Body;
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
        fixes: Box<log::Fixes>,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if fixes.once.as_ref().is_some_and(|once| self.holds(once)) {
            return Reply::Duplicate;
        }
        if self.has_left(&fixes) {
            return moved(Body::Fixes(fixes));
        }
        let key = self.key_of(&fixes, writes);
        if self.has_moved_since(&key, fixes.moves) {
            return moved(Body::Fixes(fixes));
        }
        if let Some(once) = &fixes.once {
            self.exactly_once_ids.claim(once, writes);
        }
        self.adopt_rules(&fixes);
        let raw = fixes.raw.as_ref();
        let ends_message = raw.is_some();
        let received_ms = raw.map_or(self.now_ms, |raw| raw.received_ms);
        if let Some(raw) = fixes.raw {
            self.message(raw, writes, effects);
        }
        let part = Some(fixes.part).filter(|part| *part != 0);
        // The device sends a large message again as a whole, though parts of it are here.
        let is_known = part.is_some_and(|part| self.has_part(&key, part, fixes.sliced));
        let mut pending;
        if is_known {
            pending = self.take_suppressed(&key, fixes.pending.as_ref(), writes);
        } else {
            let publish = SourceMessage {
                key: &key,
                region: &fixes.region,
                resend: fixes.resend,
                received_ms,
            };
            let mut statuses = &fixes.statuses[..];
            for earlier in &fixes.earlier {
                let mut pending = self.take_suppressed(&key, earlier.pending.as_ref(), writes);
                let records = (&earlier.fixes[..], &mut statuses);
                self.observe(&publish, records, &mut pending, writes, effects);
            }
            pending = self.take_suppressed(&key, fixes.pending.as_ref(), writes);
            let records = (&fixes.fixes[..], &mut statuses);
            self.observe(&publish, records, &mut pending, writes, effects);
            self.hear(&publish, statuses, writes, effects);
            self.note_part(&key, part, fixes.sliced);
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
        if ends_message {
            self.end_hold(&key, writes, effects);
        }
        let reply = self.begin_hold(&key, fixes.fixes.last(), fixes.hold_s);
        self.save_device(&key, writes);
        reply
    }

    /// Whether the device or the topic of a command belongs to another shard now.
    fn has_left(&self, fixes: &log::Fixes) -> bool {
        let topic = fixes.raw.as_ref().map(|raw| &raw.topic);
        self.regions.is_sealed(&fixes.region, &fixes.device)
            || topic.is_some_and(|topic| self.regions.is_topic_sealed(topic))
    }

    /// Gives the engine the rules of the release that has written a command.
    fn adopt_rules(&mut self, fixes: &log::Fixes) {
        let engine = &mut self.engine;
        engine.compare_all_neighbours(fixes.compare_all_neighbours);
        engine.keep_tenants_apart(self.settings.devices_by_tenant);
        engine.report_every_exit(fixes.report_every_exit);
        engine.set_clock_lag(match self.lag_ms {
            _ if !self.settings.infers_unseen => 0,
            // The lag is larger than the field.
            u32::MAX => i64::MAX,
            lag_ms => lag_ms.into(),
        });
    }

    fn has_part(&self, key: &str, part: u64, is_slice: bool) -> bool {
        match is_slice {
            true => self.engine.missing_up_to(key, part) == Some(0),
            false => self.engine.has_received(key, part),
        }
    }

    fn note_part(&mut self, key: &str, part: Option<u64>, is_slice: bool) {
        match part {
            Some(slice) if is_slice => self.engine.receive_slice(key, slice),
            _ => self.engine.receive(key, part),
        }
    }

    /// Whether a device has changed its shard again since it had done so `moves` times.
    fn has_moved_since(&self, key: &str, moves: u64) -> bool {
        match self.engine.residence(key) {
            Residence::Released { .. } => true,
            Residence::Here { moves: now, .. } => now != moves,
            Residence::Unknown | Residence::Aside { .. } => false,
        }
    }

    /// Applies fixes in their order, each after the `statuses` that are older, and leaves the other
    /// statuses. `pending` has the suppressed fixes before them, until they are merged with the
    /// first fix.
    fn observe(
        &mut self,
        publish: &SourceMessage<'_>,
        (fixes, statuses): (&[log::Fix], &mut &[log::Status]),
        pending: &mut Option<Suppressed>,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let mut missed = self.missed_changes(publish.key, fixes, writes, effects);
        for fix in fixes.iter().filter_map(fix_from_log) {
            // The alerts of a new device wait for its first place.
            while let [status, later @ ..] = *statuses
                && self.settings.infers_unseen
                && status.ts_ms.is_some_and(|ts_ms| ts_ms < fix.ts_ms)
                && matches!(self.engine.residence(publish.key), Residence::Here { .. })
            {
                self.hear(publish, std::slice::from_ref(status), writes, effects);
                *statuses = later;
            }
            self.catch_up(publish.key, &mut missed, Some(&fix), writes, effects);
            if self.precedes_outlier(publish.key, &fix) {
                self.with_track(publish.key, writes, |writer| writer.await_repair(fix.ts_ms));
            }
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
        self.return_to_present(missed);
    }

    fn observed(
        &mut self,
        publish: &SourceMessage<'_>,
        fix: &Fix,
        mut observation: Observation,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let SourceMessage {
            key,
            region,
            received_ms,
            ..
        } = *publish;
        for elapsed in std::mem::take(&mut observation.elapsed) {
            self.append_elapsed(elapsed, received_ms, writes, effects);
        }
        effects.push(Effect::Judged {
            device: key.into(),
            region: region.into(),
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
        let judged = observation.judged.as_ref().unwrap_or(fix);
        let report = observation.report.as_ref();
        let published =
            report.and_then(|report| self.report(publish, judged, report, writes, effects));
        let lacks_checkpoint =
            self.record_fix((key, region), (fix, &observation), published, writes);
        let is_first = is_first(&observation);
        for facts in observation.alerts {
            let alert = alert_of(key, region, judged, received_ms, facts);
            self.append_alert(key, alert, writes, effects);
        }
        if lacks_checkpoint && observation.class == Class::Accepted && observation.report.is_some()
        {
            self.record_checkpoint(key, (fix.ts_ms, is_first), writes);
        }
        self.remarked(publish, observation.remark, writes, effects);
    }

    /// Appends a position. Returns its fields for the track, if there is a history.
    fn report(
        &mut self,
        publish: &SourceMessage<'_>,
        fix: &Fix,
        report: &ForwardedPosition,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Option<PublishedPoint> {
        let (device, region) = (device_name(publish.key), publish.region);
        let position = self.enrich(device, region, fix, publish.received_ms, report);
        let published = self.settings.history.map(|_| PublishedPoint::of(&position));
        if !report.late {
            let topic = position_topic(region, device);
            let is_replacing = self.retained.put_position(&topic, &position);
            self.replaced_rows += usize::from(is_replacing);
        }
        let body = log::event::Body::Position(position);
        self.events.append(self.now_ms, body, writes, effects);
        published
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
        if !self.counts_messages() {
            return;
        }
        for status in statuses {
            let (heard, id) = (status_from_log(status), alarm_id_from_log(status));
            // Its time would outdate the statements that the device has stored and sends later.
            if self.settings.infers_unseen && !self.engine.is_news(key, &heard, self.now_ms) {
                continue;
            }
            let remark = self.engine.hear(key, region, &heard, id, self.now_ms);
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
            let published = self.report(publish, last, &report, writes, effects);
            let mut point = TrackPoint::new(last.clone(), publish.region, PointRole::Repeated, 0);
            point.published = published;
            self.with_track(publish.key, writes, |writer| writer.add(point));
        }
        // Without any position, only the time is known.
        let anywhere = Fix::new(remark.ts_ms, Coordinate::FIRST);
        let place = remark.last.as_ref().unwrap_or(&anywhere);
        for facts in remark.alerts {
            let alert = alert_of(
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
            self.append_alert(publish.key, alert, writes, effects);
        }
    }

    fn enrich(
        &self,
        device: &str,
        region: &str,
        fix: &Fix,
        received_ms: i64,
        report: &ForwardedPosition,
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

    pub(super) fn last_seen(&mut self, seen: &log::LastSeen, writes: &mut dyn Writes) -> Reply {
        for device in &seen.devices {
            let region = self.engine.region_of(&device.device);
            if region.is_some_and(|region| self.regions.is_sealed(region, &device.device)) {
                continue;
            }
            if let Some(pending) =
                self.take_suppressed(&device.device, device.pending.as_ref(), writes)
            {
                self.engine.touch(&device.device, &pending);
                self.engine.record_suppressed(&device.device, self.now_ms);
                self.save_device(&device.device, writes);
            }
        }
        Reply::Done
    }
}

/// Deletes the ids of earlier positions that are stored beside the state of a device, in so many
/// slots.
pub(super) fn delete_pages(device: &str, slots: u32, writes: &mut dyn Writes) {
    for slot in 0..slots {
        writes.delete(&keys::numbered(keys::IDS, device, u64::from(slot)));
    }
}
