//! Copies the events that are older than the history into it, once, after an upgrade.
//!
//! `event log ─► **import**, on the leader ─► log ─► rows`.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use meridian_proto::v1;

use super::block::{self, POINTS_MAX};
use super::days::{alert_rows, new_row};
use super::point::{PointRole, PublishedPoint, TrackPoint};
use super::{keys, track, way};
use crate::convert::fix_from_position;
use crate::device_keys::DeviceKeys;
use crate::log::{self, event};

/// Added to the offset of a block's first event. The blocks of `apply` have lower numbers.
const FIRST_BLOCK: u64 = 1 << 63;

/// The import of one shard, while one node leads it.
#[derive(Debug, Default)]
pub struct EventImport {
    /// By device: the odometer at its last imported report.
    odometers: HashMap<String, f64>,
}

impl EventImport {
    /// The command for the events with these offsets.
    pub fn command<'a>(
        &mut self,
        (offsets, events): (Range<u64>, impl Iterator<Item = &'a log::Event>),
        device_keys: DeviceKeys,
        erasures: u64,
    ) -> log::ChangeHistory {
        let (mut rows, mut first_logged_ms) = (Vec::new(), None);
        let mut hours: BTreeMap<(String, i64), Vec<TrackPoint>> = BTreeMap::new();
        for event in events {
            first_logged_ms.get_or_insert(event.at_ms);
            match &event.body {
                Some(event::Body::Alert(alert)) => {
                    let device = device_keys.key(&alert.region, &alert.device);
                    rows.extend(alert_rows(&device, alert, 0));
                }
                Some(event::Body::Position(position)) => {
                    let device = device_keys.key(&position.region, &position.device);
                    if let Some(point) = self.point(&device, position) {
                        let hour = keys::hour_of(point.fix.ts_ms);
                        hours
                            .entry((device.into_owned(), hour))
                            .or_default()
                            .push(point);
                    }
                }
                _ => {}
            }
        }
        let mut devices = Vec::new();
        for ((device, hour), points) in hours {
            for run in points.chunks(POINTS_MAX) {
                let offset = run[0].published.as_ref().map_or(0, |event| event.offset);
                let key = keys::of_block(keys::LASTING, &device, hour, FIRST_BLOCK + offset);
                rows.push(new_row(key, block::encode(run, 0)));
            }
            let mut accepted = points
                .iter()
                .filter(|point| point.role.is_accepted())
                .peekable();
            let Some(first_ms) = accepted.peek().map(|point| point.fix.ts_ms) else {
                continue;
            };
            let mut extent = None;
            accepted.for_each(|point| track::cover(&mut extent, track::extent_of(point.place())));
            devices.push(log::ImportedDevice {
                device,
                first_ms,
                extent,
            });
        }
        log::ChangeHistory {
            rows,
            import: Some(log::HistoryImport {
                from: offsets.start,
                upto: offsets.end,
                erasures,
                first_logged_ms,
                devices,
            }),
            ..Default::default()
        }
    }

    fn point(&mut self, device: &str, event: &v1::EnrichedPosition) -> Option<TrackPoint> {
        let fix = fix_from_position(event.position.as_ref()?)?;
        let role = match (event.late, event.distance_m, event.speed_calc_mps) {
            (true, ..) => PointRole::Ignored,
            (false, Some(_), None) => PointRole::Repeated,
            (false, Some(_), Some(speed_mps)) if speed_mps > 0.0 || event.suppressed > 0 => {
                PointRole::Step
            }
            (false, ..) => PointRole::Jump,
        };
        let way_mm = role.is_accepted().then(|| {
            let before_m = self
                .odometers
                .insert(device.to_owned(), event.odometer_calc_m);
            let way_m = before_m.map(|before_m| event.odometer_calc_m - before_m);
            way::millimetres(way_m.or(event.distance_m).unwrap_or(0.0).max(0.0))
        });
        Some(TrackPoint {
            way_mm,
            published: Some(PublishedPoint::of(event)),
            ..TrackPoint::new(fix, &event.region, role, 0)
        })
    }
}
