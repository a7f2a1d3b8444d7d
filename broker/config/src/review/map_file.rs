//! Checks the file of `dashboard.map`. A node serves its clients without it, so it starts anyway.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use super::Review;
use crate::Config;

/// Length of the header (PMTiles 3, §3).
const HEADER_BYTES: usize = 127;
/// Places in the header. Each section has its offset there, and then its length.
const SECTIONS_AT: [usize; 4] = [8, 24, 40, 56];
const VERSION_AT: usize = 7;
const COMPRESSIONS_AT: [usize; 2] = [97, 98];
const TILE_TYPE_AT: usize = 99;
/// Brotli and Zstandard. The page reads gzip only.
const OTHER_COMPRESSIONS: [u8; 2] = [3, 4];
/// Mapbox Vector Tile, PNG, JPEG, WebP and AVIF.
const TILE_TYPES: [u8; 5] = [1, 2, 3, 4, 5];

impl Review {
    pub(super) fn map_file(&mut self, config: &Config) {
        if let Some(path) = &config.dashboard.map
            && let Err(fault) = check(path)
        {
            let detail = format!("{} {fault} (docs/guide/map.md)", path.display());
            self.add(true, "dashboard.map", detail);
        }
    }
}

fn check(path: &Path) -> Result<(), String> {
    let unreadable = |error: std::io::Error| format!("cannot be read: {error}");
    let found = path.metadata().map_err(unreadable)?;
    if !found.is_file() {
        return Err("is not a file".to_owned());
    }
    let mut header = Vec::new();
    let file = File::open(path).map_err(unreadable)?;
    let read = file.take(HEADER_BYTES as u64).read_to_end(&mut header);
    read.map_err(unreadable)?;
    check_header(&header, found.len())
}

fn check_header(header: &[u8], file_bytes: u64) -> Result<(), String> {
    if header.starts_with(b"SQLite format 3") {
        return Err("is an MBTiles file: convert it with `pmtiles convert`".to_owned());
    }
    if header.len() < HEADER_BYTES || !header.starts_with(b"PMTiles") {
        return Err("is not a PMTiles file: create one with `pmtiles extract`".to_owned());
    }
    let version = header[VERSION_AT];
    if version != 3 {
        return Err(format!(
            "has version {version} of PMTiles, and the dashboard reads version 3"
        ));
    }
    let number = |at: usize| {
        let bytes = header[at..].first_chunk();
        bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
    };
    let ends = SECTIONS_AT.map(|at| number(at).saturating_add(number(at + 8)));
    let needed_bytes = ends.into_iter().max().unwrap_or_default();
    if file_bytes < needed_bytes {
        return Err(format!(
            "has only {file_bytes} of its {needed_bytes} bytes: copy or download it again"
        ));
    }
    let is_other = |at: &usize| OTHER_COMPRESSIONS.contains(&header[*at]);
    if COMPRESSIONS_AT.iter().any(is_other) {
        return Err("is compressed with Brotli or Zstandard: create it with gzip".to_owned());
    }
    if !TILE_TYPES.contains(&header[TILE_TYPE_AT]) {
        return Err("has neither pictures nor vector tiles in the format MVT".to_owned());
    }
    Ok(())
}
