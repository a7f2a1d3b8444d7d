//! Points of a track as the bytes of a row, with a column for each field.
//!
//! `points ─► **block** ─► bits`. Nothing is rounded. Distance, speed and odometer of an event are
//! calculated from the event before, and only their differences from that are stored: none, unless
//! fixes were held back between the two.

use meridian_geo_engine::{Coordinate, Fix, distance_m};

use super::bits::{BitReader, BitWriter};
use super::point::{PointRole, PublishedPoint, TrackPoint};

/// Number of points in a full block.
pub(super) const POINTS_MAX: usize = 32;

pub(super) const IS_JUDGED: i64 = 1;
pub(super) const IS_REPORTED: i64 = 2;
pub(super) const IS_PUBLISHED: i64 = 4;
pub(super) const IS_LATE: i64 = 8;
pub(super) const HAS_DISTANCE: i64 = 16;
pub(super) const HAS_SPEED: i64 = 32;

const DAMAGED: &str = "a block of a track is damaged";

/// The optional numbers of a point, in the order of their columns.
pub(super) const FRACTIONS: [fn(&TrackPoint) -> Option<f64>; 7] = [
    |point| point.fix.speed_mps,
    |point| point.fix.course_deg,
    |point| point.fix.accuracy_m,
    |point| point.fix.alt_m,
    |point| point.fix.battery_pct,
    |point| point.fix.odometer_m,
    |point| point.judged.and_then(|(_, accuracy_m)| accuracy_m),
];

/// Sets the [`FRACTIONS`] of a fix by their indexes. Returns the last one, which the fix lacks.
pub(super) fn set_fractions(fix: &mut Fix, of: impl Fn(usize) -> Option<f64>) -> Option<f64> {
    (fix.speed_mps, fix.course_deg, fix.accuracy_m) = (of(0), of(1), of(2));
    (fix.alt_m, fix.battery_pct, fix.odometer_m) = (of(3), of(4), of(5));
    of(6)
}

pub(super) fn place(lat_e7: i64, lon_e7: i64) -> Option<Coordinate> {
    Coordinate::from_e7(lat_e7.try_into().ok()?, lon_e7.try_into().ok()?)
}

/// Encodes up to [`POINTS_MAX`] points. `moves`: see [`crate::log::Checkpoint::moves`].
pub(super) fn encode(points: &[TrackPoint], moves: u64) -> Vec<u8> {
    let mut writer = BitWriter::with_capacity(64 + 16 * points.len());
    writer.number(points.len() as u64);
    writer.number(moves);
    let mut column =
        |of: &dyn Fn(&TrackPoint) -> i64| writer.integers(points.iter().map(of).collect());
    column(&|point| point.fix.ts_ms);
    column(&|point| point.fix.at.lat_e7().into());
    column(&|point| point.fix.at.lon_e7().into());
    column(&|point| point.role.number());
    column(&flags);
    column(&|point| i64::from(point.place().lat_e7()) - i64::from(point.fix.at.lat_e7()));
    column(&|point| i64::from(point.place().lon_e7()) - i64::from(point.fix.at.lon_e7()));
    column(&|point| point.fix.ignition.map_or(0, |is_on| 1 + i64::from(is_on)));
    column(&|point| point.fences_revision.cast_signed());
    for of in FRACTIONS {
        writer.fractions(&points.iter().map(of).collect::<Vec<_>>());
    }
    writer.texts(points.iter().map(|point| Some(&*point.region)));
    writer.texts(points.iter().map(|point| point.fix.alarm.as_deref()));
    writer.texts(points.iter().map(|point| point.fix.attrs.as_deref()));
    encode_events(points, &mut writer);
    writer.finish()
}

pub(super) fn flags(point: &TrackPoint) -> i64 {
    let of_event = |event: &PublishedPoint| {
        IS_PUBLISHED
            + IS_LATE * i64::from(event.is_late)
            + HAS_DISTANCE * i64::from(event.distance_m.is_some())
            + HAS_SPEED * i64::from(event.speed_calc_mps.is_some())
    };
    IS_JUDGED * i64::from(point.judged.is_some())
        + IS_REPORTED * i64::from(point.way_mm.is_some())
        + point.published.as_ref().map_or(0, of_event)
}

fn encode_events(points: &[TrackPoint], writer: &mut BitWriter) {
    let events = || points.iter().filter_map(|point| point.published.as_ref());
    writer.texts(events().map(|event| Some(&*event.shard)));
    writer.integers(events().map(|event| event.fences.len() as i64).collect());
    writer.texts(
        events()
            .flat_map(|event| &event.fences)
            .map(|id| Some(&**id)),
    );
    let mut columns: [Vec<i64>; 7] = std::array::from_fn(|_| Vec::with_capacity(points.len()));
    let [offsets, delays, counts, distances, speeds, odometers, ways] = &mut columns;
    let mut forecast = Forecast::default();
    for point in points {
        let mut expected_mm = 0;
        if let Some(event) = &point.published {
            let [distance_m, speed_mps, odometer_m] = forecast.of(point, event.is_late);
            offsets.push(event.offset.cast_signed());
            delays.push(event.received_ms.wrapping_sub(point.fix.ts_ms));
            counts.push(event.suppressed.cast_signed());
            distances.extend(event.distance_m.map(|real| error(real, distance_m)));
            speeds.extend(event.speed_calc_mps.map(|real| error(real, speed_mps)));
            odometers.push(error(event.odometer_m, odometer_m));
            expected_mm = forecast.pass(point, event);
        }
        ways.extend(point.way_mm.map(|way_mm| way_mm.wrapping_sub(expected_mm)));
    }
    columns
        .into_iter()
        .for_each(|column| writer.integers(column));
}

/// The points of a block, and the `moves` with which it was encoded.
///
/// # Panics
/// If the bytes are no block. The store's checksums protect them.
pub(super) fn decode(bytes: &[u8]) -> (Vec<TrackPoint>, u64) {
    decode_points(&mut BitReader::new(bytes)).expect(DAMAGED)
}

/// Only the times of the points, which is much quicker.
///
/// # Panics
/// Like [`decode`].
pub(super) fn times(bytes: &[u8]) -> Vec<i64> {
    let mut reader = BitReader::new(bytes);
    let times = decode_head(&mut reader).and_then(|(count, _)| reader.integers(count));
    times.expect(DAMAGED)
}

/// The number of points, and the `moves`.
fn decode_head(reader: &mut BitReader<'_>) -> Option<(usize, u64)> {
    let count = reader
        .number()
        .filter(|count| *count <= POINTS_MAX as u64)?;
    Some((count as usize, reader.number()?))
}

fn decode_points(reader: &mut BitReader<'_>) -> Option<(Vec<TrackPoint>, u64)> {
    let (count, moves) = decode_head(reader)?;
    let columns: Option<Vec<_>> = (0..9).map(|_| reader.integers(count)).collect();
    let [
        times,
        lats,
        lons,
        roles,
        flags,
        norths,
        easts,
        ignitions,
        revisions,
    ] = <[Vec<i64>; 9]>::try_from(columns?).ok()?;
    let numbers: Vec<_> = (0..FRACTIONS.len())
        .map(|_| reader.fractions(count))
        .collect::<Option<_>>()?;
    let regions = reader.texts(count)?;
    let (alarms, attrs) = (reader.texts(count)?, reader.texts(count)?);
    let mut points = Vec::with_capacity(count);
    for (at, region) in regions.into_iter().enumerate() {
        let mut fix = Fix::new(times[at], place(lats[at], lons[at])?);
        let judged_accuracy_m = set_fractions(&mut fix, |column| numbers[column][at]);
        fix.ignition = (ignitions[at] > 0).then_some(ignitions[at] == 2);
        fix.alarm = alarms[at].as_deref().map(str::to_owned);
        fix.attrs = attrs[at].as_deref().map(str::to_owned);
        let judged = place(lats[at] + norths[at], lons[at] + easts[at])?;
        points.push(TrackPoint {
            fix,
            region: region?,
            role: *PointRole::ALL.get(usize::try_from(roles[at]).ok()?)?,
            judged: (flags[at] & IS_JUDGED != 0).then_some((judged, judged_accuracy_m)),
            way_mm: None,
            fences_revision: revisions[at].cast_unsigned(),
            published: None,
        });
    }
    decode_events(&mut points, &flags, reader)?;
    Some((points, moves))
}

fn decode_events(
    points: &mut [TrackPoint],
    flags: &[i64],
    reader: &mut BitReader<'_>,
) -> Option<()> {
    let count = |flag: i64| flags.iter().filter(|flags| *flags & flag != 0).count();
    let mut shards = reader.texts(count(IS_PUBLISHED))?.into_iter();
    let mut fence_counts = reader.integers(count(IS_PUBLISHED))?.into_iter();
    let fences = reader.texts(fence_counts.clone().sum::<i64>().try_into().ok()?)?;
    let mut fences = fences.into_iter().flatten();
    let mut column = |flag| reader.integers(count(flag)).map(Vec::into_iter);
    let (mut offsets, mut delays) = (column(IS_PUBLISHED)?, column(IS_PUBLISHED)?);
    let (mut counts, mut distances) = (column(IS_PUBLISHED)?, column(HAS_DISTANCE)?);
    let (mut speeds, mut odometers) = (column(HAS_SPEED)?, column(IS_PUBLISHED)?);
    let mut ways = column(IS_REPORTED)?;
    let mut forecast = Forecast::default();
    for (point, flags) in points.iter_mut().zip(flags) {
        let has = |flag: i64| flags & flag != 0;
        let mut expected_mm = 0;
        if has(IS_PUBLISHED) {
            let [distance_m, speed_mps, odometer_m] = forecast.of(point, has(IS_LATE));
            let distance = has(HAS_DISTANCE).then(|| distances.next()).flatten();
            let speed = has(HAS_SPEED).then(|| speeds.next()).flatten();
            let event = PublishedPoint {
                shard: shards.next()??,
                offset: offsets.next()?.cast_unsigned(),
                received_ms: delays.next()?.wrapping_add(point.fix.ts_ms),
                distance_m: distance.map(|error| corrected(distance_m, error)),
                speed_calc_mps: speed.map(|error| corrected(speed_mps, error)),
                odometer_m: corrected(odometer_m, odometers.next()?),
                fences: fences
                    .by_ref()
                    .take(fence_counts.next()?.try_into().ok()?)
                    .collect(),
                suppressed: counts.next()?.cast_unsigned(),
                is_late: has(IS_LATE),
            };
            expected_mm = forecast.pass(point, &event);
            point.published = Some(event);
        }
        if has(IS_REPORTED) {
            point.way_mm = Some(ways.next()?.wrapping_add(expected_mm));
        }
    }
    Some(())
}

/// Calculates the numbers of an event as the geo-engine does if no fix was held back.
#[derive(Default)]
struct Forecast {
    /// Time and place of the last event that was not late.
    last: Option<(i64, Coordinate)>,
    odometer_m: f64,
}

impl Forecast {
    /// Distance, speed and odometer of the next event.
    fn of(&self, point: &TrackPoint, is_late: bool) -> [f64; 3] {
        match self.last.filter(|_| !is_late) {
            Some(last) => step(last, (point.fix.ts_ms, point.place()), self.odometer_m),
            None => [0.0, 0.0, self.odometer_m],
        }
    }

    /// Goes on behind an event. Returns its way by the odometer, in millimetres.
    fn pass(&mut self, point: &TrackPoint, event: &PublishedPoint) -> i64 {
        let before_m = std::mem::replace(&mut self.odometer_m, event.odometer_m);
        if event.is_late {
            return 0;
        }
        let last = self.last.replace((point.fix.ts_ms, point.place()));
        last.map_or(0, |_| super::way::millimetres(event.odometer_m - before_m))
    }
}

/// Distance and speed from one time and place to another, and the odometer afterwards.
pub(super) fn step(from: (i64, Coordinate), to: (i64, Coordinate), odometer_m: f64) -> [f64; 3] {
    let step_m = distance_m(from.1, to.1);
    let elapsed_ms = to.0.saturating_sub(from.0).max(1);
    [
        step_m,
        step_m * 1_000.0 / elapsed_ms as f64,
        odometer_m + step_m,
    ]
}

fn error(real: f64, expected: f64) -> i64 {
    real.to_bits()
        .wrapping_sub(expected.to_bits())
        .cast_signed()
}

fn corrected(expected: f64, error: i64) -> f64 {
    f64::from_bits(expected.to_bits().wrapping_add_signed(error))
}
