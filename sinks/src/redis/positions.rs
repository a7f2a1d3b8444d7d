//! Selects the positions to write, and encodes them for the script. Pure code.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use meridian_events::tables::POSITION_HASH;
use meridian_proto::v1::{EnrichedPosition, Position};

use super::options::expiry;
use crate::sink::Event;

/// Largest latitude that Redis accepts in GEO sets. It covers the square of the Web Mercator
/// projection.
const LAT_DEG_MAX: f64 = 85.051_128_78;

/// The newest position of a device, its fix, and the tenant in the name of its region.
pub(super) type NewestPosition<'a> = (&'a EnrichedPosition, &'a Position, Option<&'a str>);

/// Returns the tenant in the name of a region.
pub(super) type TenantOf = dyn Fn(&str) -> Option<&str> + Send + Sync;

/// Returns the newest position of each device in the batch. Skips late positions, because a newer
/// one was already written.
pub(super) fn newest<'a>(
    batch: impl Iterator<Item = &'a Event>,
    tenant_of: &TenantOf,
) -> Vec<NewestPosition<'a>> {
    let mut newest: HashMap<(Option<&str>, &str), NewestPosition<'a>> = HashMap::new();
    for event in batch {
        let Event::Position(position) = event else {
            continue;
        };
        let Some(fix) = position.position.as_ref().filter(|_| !position.late) else {
            continue;
        };
        let tenant = tenant_of(&position.region);
        match newest.entry((tenant, &position.device)) {
            Entry::Vacant(place) => {
                place.insert((position, fix, tenant));
            }
            Entry::Occupied(mut place) => {
                let (known, known_fix, _) = place.get();
                if (fix.ts_ms, position.offset) > (known_fix.ts_ms, known.offset) {
                    place.insert((position, fix, tenant));
                }
            }
        }
    }
    newest.into_values().collect()
}

/// One position as the scripts expect it.
pub(super) struct RedisRow<'a> {
    pub(super) region: &'a str,
    /// The name of the device, behind its tenant and `/` if it has one.
    pub(super) device: Cow<'a, str>,
    pub(super) time: String,
    pub(super) offset: String,
    /// Time at which the device expires, epoch milliseconds. Empty for never.
    pub(super) ends: String,
    /// Longitude and latitude. Empty if Redis cannot index the position.
    pub(super) place: [String; 2],
    /// Name and value of each field of the hash, in turn.
    pub(super) fields: Vec<Cow<'a, [u8]>>,
}

impl<'a> RedisRow<'a> {
    pub(super) fn new((position, fix, tenant): NewestPosition<'a>, ttl: Option<Duration>) -> Self {
        let degree = |degree| match fix.lat_deg.abs() <= LAT_DEG_MAX {
            true => f64::to_string(&degree),
            false => String::new(),
        };
        let fields = POSITION_HASH.fields(position);
        let fields = fields.flat_map(|(column, value)| [column.name.as_bytes().into(), value]);
        RedisRow {
            region: &position.region,
            device: match tenant {
                Some(tenant) => format!("{tenant}/{}", position.device).into(),
                None => position.device.as_str().into(),
            },
            time: fix.ts_ms.to_string(),
            offset: position.offset.to_string(),
            ends: expiry(position.received_ts_ms, ttl),
            place: [fix.lon_deg, fix.lat_deg].map(degree),
            fields: fields.collect(),
        }
    }

    /// Returns the arguments of `write.lua`.
    pub(super) fn arguments(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let [lon, lat] = &self.place;
        let (time, offset, ends) = (&self.time, &self.offset, &self.ends);
        let head = [self.region, &self.device, time, offset, ends, lon, lat];
        let head = head.map(|text| Cow::Borrowed(text.as_bytes()));
        let count = Cow::Owned((self.fields.len() / 2).to_string().into_bytes());
        let fields = self.fields.iter().map(|field| Cow::Borrowed(&**field));
        head.into_iter().chain([count]).chain(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(device: &str, ts_ms: i64, offset: u64, late: bool) -> Event {
        Event::Position(EnrichedPosition {
            position: Some(Position {
                ts_ms,
                ..Position::default()
            }),
            device: device.into(),
            offset,
            late,
            ..EnrichedPosition::default()
        })
    }

    #[test]
    fn only_the_newest_position_of_each_device_is_written() {
        let batch = [
            event("a", 5, 0, false),
            event("a", 9, 1, false),
            event("b", 3, 2, true),
            event("a", 9, 3, false),
            event("a", 7, 4, false),
            event("c", 1, 5, false),
        ];
        let mut newest: Vec<(&str, u64)> = newest(batch.iter(), &|_| None)
            .into_iter()
            .map(|(position, ..)| (&*position.device, position.offset))
            .collect();
        newest.sort_unstable();
        assert_eq!(newest, [("a", 3), ("c", 5)]);
    }

    #[test]
    fn a_position_that_redis_cannot_index_still_has_a_hash() {
        let at = |lat_deg| {
            let fix = Position {
                lat_deg,
                lon_deg: 180.0,
                speed_mps: Some(f64::NAN),
                ..Position::default()
            };
            let position = EnrichedPosition {
                position: Some(fix.clone()),
                ..EnrichedPosition::default()
            };
            let row = RedisRow::new((&position, &fix, None), None);
            let arguments = row.arguments().map(Cow::into_owned);
            let texts = arguments.map(|bytes| String::from_utf8(bytes).unwrap());
            texts.collect::<Vec<String>>()
        };
        assert_eq!(at(85.05)[5..7], ["180", "85.05"]);
        let pole = at(-90.0);
        assert_eq!(pole[5..7], ["", ""]);
        assert!(pole.contains(&"-90".to_owned()));
        assert!(!pole.contains(&"NaN".to_owned()));
        assert_eq!(pole.len(), 8 + 2 * pole[7].parse::<usize>().unwrap());
    }
}
