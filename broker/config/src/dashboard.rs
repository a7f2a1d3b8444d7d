//! `[dashboard]`: the web page of the HTTP listener.

use std::path::PathBuf;

use meridian_settings::{Key, SettingsReader, keys};

keys! {
    /// `[dashboard]`: the web page at `/` of the HTTP listener.
    #[derive(Debug, Clone, Default)]
    pub struct DashboardConfig {
        /// Addresses of the dashboards of all nodes, such as `http://10.0.0.1:18083`. When the node
        /// of an open page stops, the page continues on another one of them.
        nodes: Vec<String> = Key::list("URLs", &[]).each(node_address),
        /// A PMTiles file [with streets](../guide/map.md), which the node serves. Without it or
        /// `tiles`, the map has coasts, borders and towns.
        map: Option<PathBuf> = Key::path(),
        /// Address of the pictures of a tile server, such as
        /// `https://tiles.example.com/{z}/{x}/{y}.png`, or of a file `.pmtiles` on a web server.
        tiles: Option<String> = Key::parsed("URL", tiles_address),
        /// The text that the owner of `tiles` or `map` requires on the map.
        tiles_credit: Option<String> = Key::text(),
        /// The page that this text links to, such as `https://www.openstreetmap.org/copyright`.
        tiles_credit_url: Option<String> = Key::parsed("URL", link),
        /// Address at which customers reach the nodes, such as `https://track.example.com`.
        /// [Links for customers](../guide/customer-links.md) begin with it.
        customer_url: Option<String> = Key::parsed("URL", whole_origin),
        /// Whether the page offers things to try. [The demo](../guide/demo.md) sets it.
        demo: bool = Key::boolean().or(false),
    }
}

pub(super) fn read(reader: &mut SettingsReader) -> DashboardConfig {
    let config = DashboardConfig::read(reader, "dashboard");
    if config.map.is_some() && config.tiles.is_some() {
        let detail = "and dashboard.tiles each name a map: remove one of them";
        reader.mistake("dashboard.map", detail.to_owned());
    }
    config
}

/// An address without a path, because the page loads its files from the root.
fn whole_origin(text: &str) -> Result<String, String> {
    let origin = origin_of(text).filter(|origin| origin == text.trim_end_matches('/'));
    origin.ok_or_else(|| {
        format!("`{text}` is not an address without a path: write https://track.example.com")
    })
}

fn node_address(text: &str) -> Result<String, String> {
    let wrong = || format!("`{text}` is not an address: write http://10.0.0.1:18083");
    origin_of(text).map(|_| text.to_owned()).ok_or_else(wrong)
}

fn link(text: &str) -> Result<String, String> {
    let wrong = || format!("`{text}` is not the address of a page: write https://host/path");
    origin_of(text).map(|_| text.to_owned()).ok_or_else(wrong)
}

fn tiles_address(text: &str) -> Result<String, String> {
    let has_all = ["{z}", "{x}", "{y}"].iter().all(|part| text.contains(part));
    let path = text.split(['?', '#']).next().unwrap_or_default();
    if (has_all || path.ends_with(".pmtiles")) && origin_of(text).is_some() {
        return Ok(text.to_owned());
    }
    Err(format!(
        "`{text}` is not an address of tiles: write https://tiles.example.com/{{z}}/{{x}}/{{y}}.png, \
         or https://files.example.com/map.pmtiles for a file on a web server. A file on this machine \
         belongs in dashboard.map"
    ))
}

/// The scheme and the host of an `http` or `https` address. It has only characters that are
/// harmless in the security policy of a page.
#[must_use]
pub fn origin_of(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let host = rest.split(['/', '?', '#']).next()?;
    let is_right = matches!(scheme, "http" | "https") && is_plain_host(host);
    is_right.then(|| format!("{scheme}://{host}"))
}

/// Whether `host`, with or without a port, has only letters, digits and `-._:[]`.
#[must_use]
pub fn is_plain_host(host: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    !host.is_empty() && host.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pmtiles_file_needs_a_web_server_and_may_have_a_key_in_its_address() {
        for rest in ["", "?key=1", "#{z}/{x}/{y}"] {
            let address = format!("https://files.example.com/map.pmtiles{rest}");
            assert_eq!(tiles_address(&address), Ok(address));
        }
        let mistake = tiles_address("finland.pmtiles").unwrap_err();
        assert!(mistake.contains("on a web server"), "{mistake}");
    }
}
