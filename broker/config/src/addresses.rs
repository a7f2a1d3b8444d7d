//! `[addresses]`: the server that finds the street address of a position.

use std::path::PathBuf;
use std::time::Duration;

use meridian_settings::units::{DURATION, RATE, SECOND};
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::http::HttpTarget;

const SECTION: &str = "addresses";

keys! {
    /// `[addresses]`, as it is written.
    struct AddressKeys {
        /// Base URL of a server for reverse geocoding, such as `https://nominatim.example.com`.
        /// Without it, the dashboard shows coordinates.
        url: Option<String> = Key::hidden("URL"),
        /// The program of that server.
        server: Geocoder = Key::parsed("`nominatim`, `photon`", geocoder).or("nominatim"),
        /// Requests that each node sends to it, at most.
        rate: u64 = Key::measured(&RATE, 1..=1000).or("1/s"),
        /// How long it may take to answer.
        timeout: Duration = Key::measured(&DURATION, SECOND / 10..=10 * SECOND).or("5s"),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// Whether `http://` may leave this machine, with positions of vehicles.
        allow_cleartext: bool = Key::boolean().or(false),
    }
}

/// A program for reverse geocoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Geocoder {
    /// <https://nominatim.org>
    Nominatim,
    /// <https://github.com/komoot/photon>
    Photon,
}

/// `[addresses]`
#[derive(Debug, Clone)]
pub struct AddressesConfig {
    /// The base URL of the server.
    pub target: HttpTarget,
    /// Its program.
    pub geocoder: Geocoder,
    /// Requests of this node in a second, at most.
    pub rate_per_s: u64,
    /// Time limit of one request.
    pub timeout: Duration,
}

fn geocoder(text: &str) -> Result<Geocoder, String> {
    match text {
        "nominatim" => Ok(Geocoder::Nominatim),
        "photon" => Ok(Geocoder::Photon),
        _ => Err(format!(
            "`{text}` is not a known program: write nominatim or photon"
        )),
    }
}

pub(super) fn read(reader: &mut SettingsReader) -> Option<AddressesConfig> {
    let keys = AddressKeys::read(reader, SECTION);
    let Some(url) = keys.url else {
        if reader.has_section(SECTION) && !reader.has_mistake("addresses.url") {
            let detail = "is missing: write the URL of a Nominatim or Photon server";
            reader.mistake("addresses.url", detail.to_owned());
        }
        return None;
    };
    let target = HttpTarget::new(&url, keys.ca.as_deref()).and_then(|target| {
        if keys.allow_cleartext {
            return Ok(target);
        }
        let remedy = "use https://, or set addresses.allow_cleartext = true";
        let kept = target.with_cleartext_on_loopback();
        kept.map_err(|detail| format!("{detail}: {remedy}"))
    });
    let target = target.map_err(|detail| reader.mistake("addresses.url", detail));
    let target = target.ok()?;
    reader.show("addresses.url", target.place());
    if let Err(detail) = target.check_ca() {
        reader.mistake("addresses.ca", detail);
    }
    Some(AddressesConfig {
        target,
        geocoder: keys.server,
        rate_per_s: keys.rate,
        timeout: keys.timeout,
    })
}
