//! The devices that a subscriber to an area must know, calculated from the published fixes with
//! simple formulas, and without the code of the geo-engine.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::support::testdata;

/// Mean radius of the earth, metres.
const EARTH_M: f64 = 6_371_008.8;
/// `geo.min_distance`, metres.
const MIN_DISTANCE_M: f64 = 50.0;

/// The time of the last known position of each device, epoch milliseconds. A device is named by
/// `{region}/{device}`.
pub(crate) type Devices = BTreeMap<String, i64>;

/// Longitude and latitude, degrees.
type Place = [f64; 2];

/// A part of the map.
pub(crate) enum Area {
    /// West, south, east and north, degrees.
    Box([f64; 4]),
    /// Longitude and latitude of the centre, degrees, and the radius, metres.
    Circle([f64; 3]),
    /// A fence: its id, its outline and its holes.
    Fence(String, Vec<Vec<Place>>),
}

impl Area {
    /// Reads a polygon from a file of fences.
    pub(crate) fn fence(file: &str, id: &str) -> Area {
        let path = testdata().join("fences").join(format!("{file}.geojson"));
        let fences = std::fs::read_to_string(path).unwrap();
        let fences: Value = serde_json::from_str(&fences).unwrap();
        let mut features = fences["features"].as_array().unwrap().iter();
        let feature = features.find(|feature| feature["properties"]["id"] == id);
        let rings = &feature.unwrap()["geometry"]["coordinates"];
        Area::Fence(
            id.to_owned(),
            serde_json::from_value(rings.clone()).unwrap(),
        )
    }

    /// Its kind and its numbers or id, as in requests.
    pub(crate) fn kind_and_value(&self) -> (&'static str, String) {
        let list = |numbers: &[f64]| {
            let numbers: Vec<String> = numbers.iter().map(f64::to_string).collect();
            numbers.join(",")
        };
        match self {
            Area::Box(sides) => ("bbox", list(sides)),
            Area::Circle(circle) => ("circle", list(circle)),
            Area::Fence(id, _) => ("fence", id.clone()),
        }
    }

    fn contains(&self, at: Place) -> bool {
        let [lon, lat] = at;
        match self {
            Area::Box([west, south, east, north]) => {
                (*west..=*east).contains(&lon) && (*south..=*north).contains(&lat)
            }
            Area::Circle([lon, lat, radius_m]) => distance_m([*lon, *lat], at) <= *radius_m,
            Area::Fence(_, rings) => {
                // A ray to the east crosses the lines an odd number of times.
                let edges = rings.iter().flat_map(|ring| ring.windows(2));
                let crossed = edges.filter(|edge| {
                    let ([x1, y1], [x2, y2]) = (edge[0], edge[1]);
                    (y1 > lat) != (y2 > lat) && lon < x1 + (x2 - x1) * (lat - y1) / (y2 - y1)
                });
                crossed.count() % 2 == 1
            }
        }
    }
}

/// Great-circle distance.
fn distance_m(from: Place, to: Place) -> f64 {
    let ([lon1, lat1], [lon2, lat2]) = (from.map(f64::to_radians), to.map(f64::to_radians));
    let (lon, lat) = (((lon2 - lon1) / 2.0).sin(), ((lat2 - lat1) / 2.0).sin());
    let square = lat * lat + lat1.cos() * lat2.cos() * lon * lon;
    2.0 * EARTH_M * square.sqrt().min(1.0).asin()
}

/// A device, as its fixes have shown it.
struct Device {
    region: String,
    /// Time of its newest fix.
    newest_ms: i64,
    reported_ms: i64,
    reported_at: Place,
}

/// The effect of a fix.
#[derive(Default)]
pub(crate) struct Effect {
    pub(crate) is_reported: bool,
    /// Whether the device has changed its region.
    pub(crate) has_crossed: bool,
}

/// The last reported position of each device.
#[derive(Default)]
pub(crate) struct Reports(BTreeMap<String, Device>);

impl Reports {
    /// Takes a fix that a device publishes. The first one is reported, and each later one that is
    /// more than 50 m from the last reported one.
    pub(crate) fn publish(&mut self, topic: &str, payload: &str) -> Effect {
        let levels: Vec<&str> = topic.split('/').collect();
        let (region, name) = (levels[1], levels[2]);
        // Some traces have unreadable fixes.
        let fix: Value = serde_json::from_str(payload).unwrap_or_default();
        let (ts_ms, lat, lon) = (fix["ts"].as_i64(), fix["lat"].as_f64(), fix["lon"].as_f64());
        let (Some(ts_ms), Some(lat), Some(lon)) = (ts_ms, lat, lon) else {
            return Effect::default();
        };
        if ts_ms < 0 || lat.abs() > 90.0 || lon.abs() > 180.0 {
            return Effect::default();
        }
        let at = [lon, lat];
        let Some(device) = self.0.get_mut(name) else {
            let device = Device {
                region: region.to_owned(),
                newest_ms: ts_ms,
                reported_ms: ts_ms,
                reported_at: at,
            };
            self.0.insert(name.to_owned(), device);
            return Effect {
                is_reported: true,
                has_crossed: false,
            };
        };
        if ts_ms <= device.newest_ms {
            return Effect::default();
        }
        device.newest_ms = ts_ms;
        let effect = Effect {
            is_reported: distance_m(device.reported_at, at) > MIN_DISTANCE_M,
            has_crossed: device.region != region,
        };
        if effect.is_reported {
            (device.reported_ms, device.reported_at) = (ts_ms, at);
        }
        region.clone_into(&mut device.region);
        effect
    }

    /// The devices that a subscriber to an area knows. `region` is a region, or `+` for all.
    pub(crate) fn known(&self, area: &Area, region: &str) -> Devices {
        let devices = self.0.iter().filter(|(_, device)| {
            (region == "+" || region == device.region) && area.contains(device.reported_at)
        });
        let named = devices.map(|(name, device)| {
            let key = format!("{}/{name}", device.region);
            (key, device.reported_ms)
        });
        named.collect()
    }
}
