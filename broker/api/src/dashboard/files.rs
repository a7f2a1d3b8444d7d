//! The files of the page. Written by `scripts/dashboard build`.

use super::PageFile;

/// All files.
pub(super) const FILES: &[PageFile] = &[
    PageFile {
        path: "/browser.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/browser.js.gz"),
    },
    PageFile {
        path: "/controller.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/controller.js.gz"),
    },
    PageFile {
        path: "/countries-10m.json",
        kind: "application/json",
        gzipped: include_bytes!("built/countries-10m.json.gz"),
    },
    PageFile {
        path: "/countries-50m.json",
        kind: "application/json",
        gzipped: include_bytes!("built/countries-50m.json.gz"),
    },
    PageFile {
        path: "/dashboard.css",
        kind: "text/css; charset=utf-8",
        gzipped: include_bytes!("built/dashboard.css.gz"),
    },
    PageFile {
        path: "/dashboard.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/dashboard.js.gz"),
    },
    PageFile {
        path: "/draw.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/draw.js.gz"),
    },
    PageFile {
        path: "/files.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/files.js.gz"),
    },
    PageFile {
        path: "/icon-192.png",
        kind: "image/png",
        gzipped: include_bytes!("built/icon-192.png.gz"),
    },
    PageFile {
        path: "/icon-512.png",
        kind: "image/png",
        gzipped: include_bytes!("built/icon-512.png.gz"),
    },
    PageFile {
        path: "/icon.svg",
        kind: "image/svg+xml",
        gzipped: include_bytes!("built/icon.svg.gz"),
    },
    PageFile {
        path: "/",
        kind: "text/html; charset=utf-8",
        gzipped: include_bytes!("built/index.html.gz"),
    },
    PageFile {
        path: "/manifest.webmanifest",
        kind: "application/manifest+json",
        gzipped: include_bytes!("built/manifest.webmanifest.gz"),
    },
    PageFile {
        path: "/maplibre-gl-worker.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/maplibre-gl-worker.js.gz"),
    },
    PageFile {
        path: "/mqtt.esm.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/mqtt.esm.js.gz"),
    },
    PageFile {
        path: "/places.json",
        kind: "application/json",
        gzipped: include_bytes!("built/places.json.gz"),
    },
    PageFile {
        path: "/service-worker.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/service-worker.js.gz"),
    },
    PageFile {
        path: "/streets.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/streets.js.gz"),
    },
    PageFile {
        path: "/track.html",
        kind: "text/html; charset=utf-8",
        gzipped: include_bytes!("built/track.html.gz"),
    },
    PageFile {
        path: "/track.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/track.js.gz"),
    },
];
