//! The requests of Nominatim and Photon for reverse geocoding, and their answers as one line.

use meridian_config::{AddressesConfig, Geocoder};
use serde_json::Value;

/// Characters that are kept of an address.
const ADDRESS_CHARS_MAX: usize = 120;
/// Countries in which the house number comes before the street (ISO 3166-1).
const NUMBER_FIRST: [&str; 12] = [
    "au", "ca", "fr", "gb", "ie", "in", "lu", "nz", "ph", "sg", "us", "za",
];

/// Why the server has given no address.
#[derive(Debug, thiserror::Error)]
pub(super) enum GeocoderError {
    #[error(transparent)]
    Request(#[from] meridian_sinks::http::HttpSendError),
    #[error("it answers with the status {0}")]
    Status(ureq::http::StatusCode),
    #[error("its answer is not one of {0:?}; check addresses.url and addresses.server")]
    OtherProgram(Geocoder),
}

/// The members of an answer that have each part of an address, the best one first.
struct AddressMembers {
    street: &'static [&'static str],
    number: &'static str,
    town: &'static [&'static str],
    country: &'static str,
}

const NOMINATIM: AddressMembers = AddressMembers {
    street: &["road", "neighbourhood", "suburb"],
    number: "house_number",
    town: &[
        "village",
        "town",
        "city",
        "hamlet",
        "municipality",
        "county",
    ],
    country: "country_code",
};

/// A street has no member `street`, only its name.
const PHOTON: AddressMembers = AddressMembers {
    street: &["street", "name"],
    number: "housenumber",
    town: &["city", "district", "county"],
    country: "countrycode",
};

/// The request for a longitude and a latitude. It keeps the configured query, which may be a key.
pub(super) fn url(config: &AddressesConfig, [lon, lat]: [f64; 2]) -> String {
    let base = config.target.place();
    let base = base.trim_end_matches('/').trim_end_matches("/reverse");
    let options = match config.geocoder {
        Geocoder::Nominatim => "format=jsonv2",
        Geocoder::Photon => "limit=1",
    };
    let own = config.target.url().query();
    let own = own.map(|query| format!("&{query}")).unwrap_or_default();
    format!("{base}/reverse?lat={lat:.4}&lon={lon:.4}&{options}{own}")
}

/// The address in an answer; `None` if the server knows none there.
pub(super) fn address(geocoder: Geocoder, body: &[u8]) -> Result<Option<String>, GeocoderError> {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    match geocoder {
        Geocoder::Nominatim if answer["address"].is_object() => {
            Ok(line(&answer["address"], &NOMINATIM))
        }
        // Its other errors are objects, with a status of 400 or more.
        Geocoder::Nominatim if answer["error"].is_string() => Ok(None),
        Geocoder::Photon if answer["features"].is_array() => {
            Ok(line(&answer["features"][0]["properties"], &PHOTON))
        }
        _ => Err(GeocoderError::OtherProgram(geocoder)),
    }
}

fn line(parts: &Value, members: &AddressMembers) -> Option<String> {
    let part = |name: &str| parts[name].as_str().filter(|text| !text.is_empty());
    let first = |names: &[&str]| names.iter().find_map(|name| part(name));
    let country = part(members.country).unwrap_or_default().to_lowercase();
    let street = first(members.street).map(|street| match part(members.number) {
        Some(number) if NUMBER_FIRST.contains(&country.as_str()) => format!("{number} {street}"),
        Some(number) => format!("{street} {number}"),
        None => street.to_owned(),
    });
    let line = match (street, first(members.town)) {
        (Some(street), Some(town)) if street != town => format!("{street}, {town}"),
        (street, town) => street.or(town.map(str::to_owned))?,
    };
    Some(line.chars().take(ADDRESS_CHARS_MAX).collect())
}
