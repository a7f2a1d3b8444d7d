//! The company of the demo: its depots, customers and vehicles. The places exist, the company
//! does not.

use serde_json::{Value, json};

use super::streets::TownSpot;

pub(super) const REGION: &str = "hel";
/// The vehicles that have a past. Further ones are hired, and only add load.
pub(super) const OWN_VEHICLES: u32 = 30;
/// The vehicle with the fullest days. The card of the dashboard leads to it.
pub(super) const BUSIEST: DemoVehicle = DemoVehicle(1);
/// The vehicle that drives along Esplanadi, where it is too fast and has no network.
pub(super) const SHUTTLE: DemoVehicle = DemoVehicle(2);
pub(super) const IN_DISTRESS: DemoVehicle = DemoVehicle(3);

/// A depot or a customer.
pub(super) struct CompanySite {
    id: &'static str,
    name: &'static str,
    pub(super) at: TownSpot,
}

const fn site(id: &'static str, name: &'static str, lon: f64, lat: f64) -> CompanySite {
    let at = TownSpot { lon, lat };
    CompanySite { id, name, at }
}

/// So many of the first sites are depots.
pub(super) const DEPOTS: usize = 2;
pub(super) const SHUTTLE_SITES: [usize; 2] = [2, 3];
pub(super) const SITE_RADIUS_M: f64 = 45.0;
pub(super) const SITES: [CompanySite; 12] = [
    site("depot-kamppi", "Depot Kamppi", 24.9378, 60.1678),
    site("depot-kaisaniemi", "Depot Kaisaniemi", 24.9473, 60.1721),
    site("kauppatori", "Kauppatori", 24.9518, 60.1679),
    site("svenska-teatern", "Svenska Teatern", 24.9424, 60.1673),
    site("ateneum", "Ateneum", 24.9440, 60.1704),
    site("kansallisteatteri", "Kansallisteatteri", 24.9434, 60.1719),
    site("senaatintori", "Senaatintori", 24.9510, 60.1694),
    site("kasarmitori", "Kasarmitori", 24.9486, 60.1656),
    site("vanha-kirkko", "Vanha kirkko", 24.9409, 60.1657),
    site("postitalo", "Postitalo", 24.9385, 60.1710),
    site("kaisa-talo", "Kaisa-talo", 24.9491, 60.1711),
    site("rikhardinkatu", "Rikhardinkatu", 24.9459, 60.1660),
];

/// West, south, east and north.
const ESPLANADI: [f64; 4] = [24.9446, 60.1669, 24.9506, 60.1680];

pub(super) fn is_on_esplanadi(at: TownSpot) -> bool {
    let [west, south, east, north] = ESPLANADI;
    (west..=east).contains(&at.lon) && (south..=north).contains(&at.lat)
}

/// The sites and the speed limit, in GeoJSON.
pub(super) fn fences() -> Value {
    let circle = |(index, site): (usize, &CompanySite)| {
        json!({
            "type": "Feature",
            "id": site.id,
            "geometry": { "type": "Point", "coordinates": [site.at.lon, site.at.lat] },
            "properties": {
                "name": site.name,
                "radius_m": SITE_RADIUS_M,
                "place_only": index >= DEPOTS,
                // Driving past is no visit.
                "confirm_s": 45,
            },
        })
    };
    let mut features: Vec<Value> = SITES.iter().enumerate().map(circle).collect();
    let [west, south, east, north] = ESPLANADI;
    let ring = [
        [west, south],
        [east, south],
        [east, north],
        [west, north],
        [west, south],
    ];
    features.push(json!({
        "type": "Feature",
        "id": "esplanadi",
        "geometry": { "type": "Polygon", "coordinates": [ring] },
        "properties": { "name": "Esplanadi", "speed_limit_mps": 30.0 / 3.6, "place_only": true },
    }));
    json!({ "type": "FeatureCollection", "features": features })
}

/// A vehicle by its number, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct DemoVehicle(pub(super) u32);

impl DemoVehicle {
    pub(super) const CSV_HEADER: &str = "device,name,plate,driver,group,icon\n";

    pub(super) fn device(self) -> String {
        format!("hki-{}", self.0)
    }

    pub(super) fn position_topic(self) -> String {
        format!("gps/{REGION}/{}/position", self.device())
    }

    pub(super) fn is_hired(self) -> bool {
        self.0 > OWN_VEHICLES
    }

    /// The index of its depot in [`SITES`].
    pub(super) fn depot(self) -> usize {
        self.0 as usize % DEPOTS
    }

    /// The hour in UTC at which its shift begins: early, day, late or night.
    pub(super) fn shift_hour(self) -> i64 {
        [20, 6, 7, 4, 12, 6, 9][self.0 as usize % 7]
    }

    pub(super) fn csv_row(self) -> String {
        let DemoVehicle(number) = self;
        let (kind, group, icon) = match number % 6 {
            _ if self.is_hired() => ("Van", "Hired", "van"),
            1 | 2 | 5 => ("Van", "Parcels", "van"),
            3 => ("Truck", "Freight", "truck"),
            4 => ("Courier", "Express", "motorcycle"),
            _ => ("Car", "Service", "car"),
        };
        let (device, plate) = (self.device(), 100 + number);
        format!("{device},{kind} {number},MRD-{plate},Driver {number},{group},{icon}\n")
    }
}
