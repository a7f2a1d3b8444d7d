//! The points of a block that is not full yet, in a form to which one more is added quickly.
//!
//! `point ─► **open block** ─► block`. The bytes are a part of the state of the device, so they
//! must be short, too. They begin with the newest point in full. Then each point
//! follows as its differences from the point before, and with its texts if they have changed.

use std::sync::Arc;

use meridian_geo_engine::{Coordinate, Fix};

use super::bits::{BitReader, BitWriter, from_whole, to_whole};
use super::block::{self, HAS_DISTANCE, HAS_SPEED, IS_JUDGED, IS_LATE, IS_PUBLISHED, IS_REPORTED};
use super::point::{PointRole, PublishedPoint, TrackPoint};
use super::way;

/// The numbers of a point, by the indexes below. An absent one is 0. Those that change with each
/// fix come first, because the list of the changed ones ends with the last of them.
type PointWords = [i64; WORDS];

const TIME: usize = 0;
const LAT: usize = 1;
const LON: usize = 2;
const OFFSET: usize = 3;
const DELAY: usize = 4;
const WAY: usize = 5;
/// The first of [`block::FRACTIONS`].
const FRACTION: usize = 6;
const DISTANCE: usize = FRACTION + block::FRACTIONS.len();
const SPEED: usize = DISTANCE + 1;
const ODOMETER: usize = SPEED + 1;
const SUPPRESSED: usize = ODOMETER + 1;
/// From the fix to the place that counts.
const NORTH: usize = SUPPRESSED + 1;
const EAST: usize = NORTH + 1;
const FLAGS: usize = EAST + 1;
/// Two bits for each fraction: 0 if it is absent, or [`IN_DIGITS`], or [`IN_BITS`].
const FORMS: usize = FLAGS + 1;
const ROLE: usize = FORMS + 1;
const IGNITION: usize = ROLE + 1;
const REVISION: usize = IGNITION + 1;
const WORDS: usize = REVISION + 1;

/// Flags beside those of [`block::flags`].
const HAS_ALARM: i64 = 64;
const HAS_ATTRS: i64 = 128;

/// A fraction is stored as a whole number if it has at most so many decimal digits.
const DIGITS: u32 = 2;
const IN_DIGITS: i64 = 1;
const IN_BITS: i64 = 2;

const DAMAGED: &str = "an open block of a track is damaged";

/// Adds a point to the bytes of an open block. An empty block has no bytes.
///
/// # Panics
/// If the bytes are no open block. The store's checksums protect them.
pub(super) fn add_point(bytes: &mut Vec<u8>, point: &TrackPoint) {
    let mut reader = BitReader::new(bytes);
    let (before, texts_before) = match bytes.is_empty() {
        true => Default::default(),
        false => read_record(&mut reader).expect(DAMAGED),
    };
    let (words, texts) = (words_of(point), texts_of(point));
    let likely = expected(&before, &words);
    let differences = std::array::from_fn(|at| words[at].wrapping_sub(likely[at]));
    let mut writer = BitWriter::with_capacity(2 * (texts.len() + 100));
    write_record(&mut writer, &words, &texts);
    let newest_bytes = writer.whole_bytes();
    let changed: &[u8] = if texts == texts_before { &[] } else { &texts };
    write_record(&mut writer, &differences, changed);
    let records = writer.finish();
    let earlier = bytes.len() - reader.finish().len()..bytes.len();
    let end = newest_bytes + earlier.len();
    bytes.resize(end.max(earlier.end), 0);
    bytes.copy_within(earlier, newest_bytes);
    bytes[..newest_bytes].copy_from_slice(&records[..newest_bytes]);
    bytes.truncate(end);
    bytes.extend_from_slice(&records[newest_bytes..]);
}

/// The points of an open block, in the order in which they were added.
///
/// # Panics
/// Like [`add_point`].
pub(super) fn points(bytes: &[u8]) -> Vec<TrackPoint> {
    read_points(BitReader::new(bytes)).expect(DAMAGED)
}

fn read_points(mut reader: BitReader<'_>) -> Option<Vec<TrackPoint>> {
    if !reader.is_empty() {
        read_record(&mut reader)?;
    }
    let mut points = Vec::with_capacity(block::POINTS_MAX);
    let (mut before, mut texts) = ([0; WORDS], Vec::new());
    while !reader.is_empty() {
        let (differences, changed) = read_record(&mut reader)?;
        if !changed.is_empty() {
            texts = read_texts(BitReader::new(changed))?;
        }
        let added = |words: PointWords| -> PointWords {
            std::array::from_fn(|at| words[at].wrapping_add(differences[at]))
        };
        // The first sum has the right flags, time and place, from which the rest is expected.
        before = added(expected(&before, &added(before)));
        points.push(point_of(&before, &texts)?);
    }
    Some(points)
}

fn write_record(writer: &mut BitWriter, words: &PointWords, texts: &[u8]) {
    writer.sparse(words);
    writer.bytes(texts);
}

fn read_record<'a>(reader: &mut BitReader<'a>) -> Option<(PointWords, &'a [u8])> {
    Some((reader.sparse()?, reader.bytes()?))
}

/// The words of the point before, with the numbers that the event of the next one likely has. Reads
/// only the flags, the time and the place of `next`.
fn expected(before: &PointWords, next: &PointWords) -> PointWords {
    let mut words = *before;
    if next[FLAGS] & IS_PUBLISHED != 0
        && let (Some(from), Some(to)) = (place_of(before), place_of(next))
    {
        let odometer_m = from_bits(before[ODOMETER]);
        let step = block::step((before[TIME], from), (next[TIME], to), odometer_m);
        [words[DISTANCE], words[SPEED], words[ODOMETER]] = step.map(to_bits);
        words[WAY] = way::millimetres(step[0]);
    }
    words
}

fn words_of(point: &TrackPoint) -> PointWords {
    let (fix, place, mut words) = (&point.fix, point.place(), [0; WORDS]);
    words[TIME] = fix.ts_ms;
    (words[LAT], words[LON]) = (fix.at.lat_e7().into(), fix.at.lon_e7().into());
    words[NORTH] = i64::from(place.lat_e7()) - words[LAT];
    words[EAST] = i64::from(place.lon_e7()) - words[LON];
    words[WAY] = point.way_mm.unwrap_or(0);
    words[FLAGS] = block::flags(point)
        + HAS_ALARM * i64::from(fix.alarm.is_some())
        + HAS_ATTRS * i64::from(fix.attrs.is_some());
    words[ROLE] = point.role.number();
    words[IGNITION] = fix.ignition.map_or(0, |is_on| 1 + i64::from(is_on));
    words[REVISION] = point.fences_revision.cast_signed();
    for (at, of) in block::FRACTIONS.iter().enumerate() {
        let Some(value) = of(point) else { continue };
        let whole = to_whole(value, DIGITS);
        let (form, word) = match to_bits(from_whole(whole, DIGITS)) == to_bits(value) {
            true => (IN_DIGITS, whole),
            false => (IN_BITS, to_bits(value)),
        };
        words[FORMS] |= form << (2 * at);
        words[FRACTION + at] = word;
    }
    if let Some(event) = &point.published {
        words[OFFSET] = event.offset.cast_signed();
        words[DELAY] = event.received_ms.wrapping_sub(fix.ts_ms);
        words[DISTANCE] = event.distance_m.map_or(0, to_bits);
        words[SPEED] = event.speed_calc_mps.map_or(0, to_bits);
        words[ODOMETER] = to_bits(event.odometer_m);
        words[SUPPRESSED] = event.suppressed.cast_signed();
    }
    words
}

/// Region, shard, alarm, attributes, and then the fences. An absent text is empty.
fn texts_of(point: &TrackPoint) -> Vec<u8> {
    let (fix, event) = (&point.fix, point.published.as_ref());
    let mut writer = BitWriter::with_capacity(64);
    writer.bytes(point.region.as_bytes());
    writer.bytes(event.map_or("", |event| &event.shard).as_bytes());
    writer.bytes(fix.alarm.as_deref().unwrap_or("").as_bytes());
    writer.bytes(fix.attrs.as_deref().unwrap_or("").as_bytes());
    for fence in event.map_or(&[][..], |event| &event.fences) {
        writer.bytes(fence.as_bytes());
    }
    writer.finish()
}

fn read_texts(mut reader: BitReader<'_>) -> Option<Vec<Arc<str>>> {
    let mut texts = Vec::new();
    while !reader.is_empty() {
        texts.push(std::str::from_utf8(reader.bytes()?).ok()?.into());
    }
    Some(texts)
}

fn point_of(words: &PointWords, texts: &[Arc<str>]) -> Option<TrackPoint> {
    let ([region, shard, alarm, attrs], fences) = texts.split_first_chunk()?;
    let has = |flag: i64| words[FLAGS] & flag != 0;
    let fraction = |at: usize| match (words[FORMS] >> (2 * at)) & 3 {
        IN_DIGITS => Some(from_whole(words[FRACTION + at], DIGITS)),
        IN_BITS => Some(from_bits(words[FRACTION + at])),
        _ => None,
    };
    let mut fix = Fix::new(words[TIME], block::place(words[LAT], words[LON])?);
    let judged_accuracy_m = block::set_fractions(&mut fix, fraction);
    fix.ignition = (words[IGNITION] > 0).then_some(words[IGNITION] == 2);
    fix.alarm = has(HAS_ALARM).then(|| alarm.to_string());
    fix.attrs = has(HAS_ATTRS).then(|| attrs.to_string());
    let published = has(IS_PUBLISHED).then(|| PublishedPoint {
        shard: Arc::clone(shard),
        offset: words[OFFSET].cast_unsigned(),
        received_ms: words[DELAY].wrapping_add(words[TIME]),
        distance_m: has(HAS_DISTANCE).then_some(from_bits(words[DISTANCE])),
        speed_calc_mps: has(HAS_SPEED).then_some(from_bits(words[SPEED])),
        odometer_m: from_bits(words[ODOMETER]),
        fences: fences.to_vec(),
        suppressed: words[SUPPRESSED].cast_unsigned(),
        is_late: has(IS_LATE),
    });
    Some(TrackPoint {
        fix,
        region: Arc::clone(region),
        role: *PointRole::ALL.get(usize::try_from(words[ROLE]).ok()?)?,
        judged: has(IS_JUDGED).then_some((place_of(words)?, judged_accuracy_m)),
        way_mm: has(IS_REPORTED).then_some(words[WAY]),
        fences_revision: words[REVISION].cast_unsigned(),
        published,
    })
}

/// The place that counts.
fn place_of(words: &PointWords) -> Option<Coordinate> {
    block::place(words[LAT] + words[NORTH], words[LON] + words[EAST])
}

fn to_bits(value: f64) -> i64 {
    value.to_bits().cast_signed()
}

fn from_bits(word: i64) -> f64 {
    f64::from_bits(word.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use proptest::option::of as maybe;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn place() -> impl Strategy<Value = Coordinate> {
        (-900_000_000..=900_000_000, -1_799_999_999..1_800_000_000)
            .prop_map(|(lat, lon)| Coordinate::from_e7(lat, lon).unwrap())
    }

    fn fraction() -> impl Strategy<Value = Option<f64>> {
        let decimal = (-9999..9999).prop_map(|n| f64::from(n) / 100.0);
        maybe(prop_oneof![decimal, -1e13..1e13])
    }

    prop_compose! {
        fn event()(
            (shard, fences) in ("[ab]", prop::collection::vec("[fä]{1,2}", 0..3)),
            (offset, received_ms, suppressed, is_late) in any::<(u64, i64, u64, bool)>(),
            (distance_m, speed_calc_mps, odometer_m) in (fraction(), fraction(), 0.0..1e9),
        ) -> PublishedPoint {
            PublishedPoint {
                shard: shard.into(),
                fences: fences.into_iter().map(Into::into).collect(),
                offset, received_ms, suppressed, is_late, distance_m, speed_calc_mps, odometer_m,
            }
        }
    }

    prop_compose! {
        fn point()(
            (ts_ms, at, judged) in (0..1_i64 << 42, place(), maybe((place(), fraction()))),
            fractions in prop::collection::vec(fraction(), block::FRACTIONS.len()),
            (region, alarm, attrs) in ("[rs]", maybe("a?"), maybe("x{0,200}")),
            (ignition, way_mm, fences_revision) in any::<(Option<bool>, Option<i64>, u64)>(),
            role in prop::sample::select(PointRole::ALL.to_vec()),
            published in maybe(event()),
        ) -> TrackPoint {
            let mut fix = Fix { ignition, alarm, attrs, ..Fix::new(ts_ms, at) };
            block::set_fractions(&mut fix, |at| fractions[at]);
            let region = region.into();
            TrackPoint { fix, region, role, judged, way_mm, fences_revision, published }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn open_and_full_blocks_give_their_points_back(
            some in prop::collection::vec(point(), 1..9),
        ) {
            // A repetition has the texts of the point before.
            let added = [&some[..1], &some[..]].concat();
            let mut bytes = Vec::new();
            added.iter().for_each(|point| add_point(&mut bytes, point));
            prop_assert_eq!(&points(&bytes), &added);
            let full = block::encode(&added, 7);
            prop_assert!(block::times(&full).iter().eq(added.iter().map(|one| &one.fix.ts_ms)));
            prop_assert_eq!(block::decode(&full), (added, 7));
        }
    }
}
