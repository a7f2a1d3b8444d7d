//! The files of the page. Written by `scripts/dashboard build`.

use super::File;

/// All files.
pub(super) const FILES: &[File] = &[
    File {
        path: "/countries-10m.json",
        kind: "application/json",
        gzipped: include_bytes!("built/countries-10m.json.gz"),
    },
    File {
        path: "/countries-50m.json",
        kind: "application/json",
        gzipped: include_bytes!("built/countries-50m.json.gz"),
    },
    File {
        path: "/dashboard.css",
        kind: "text/css; charset=utf-8",
        gzipped: include_bytes!("built/dashboard.css.gz"),
    },
    File {
        path: "/dashboard.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/dashboard.js.gz"),
    },
    File {
        path: "/draw.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/draw.js.gz"),
    },
    File {
        path: "/icon-192.png",
        kind: "image/png",
        gzipped: include_bytes!("built/icon-192.png.gz"),
    },
    File {
        path: "/icon-512.png",
        kind: "image/png",
        gzipped: include_bytes!("built/icon-512.png.gz"),
    },
    File {
        path: "/icon.svg",
        kind: "image/svg+xml",
        gzipped: include_bytes!("built/icon.svg.gz"),
    },
    File {
        path: "/",
        kind: "text/html; charset=utf-8",
        gzipped: include_bytes!("built/index.html.gz"),
    },
    File {
        path: "/manifest.webmanifest",
        kind: "application/manifest+json",
        gzipped: include_bytes!("built/manifest.webmanifest.gz"),
    },
    File {
        path: "/maplibre-gl-worker.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/maplibre-gl-worker.js.gz"),
    },
    File {
        path: "/mqtt.esm.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/mqtt.esm.js.gz"),
    },
    File {
        path: "/places.json",
        kind: "application/json",
        gzipped: include_bytes!("built/places.json.gz"),
    },
    File {
        path: "/service-worker.js",
        kind: "text/javascript; charset=utf-8",
        gzipped: include_bytes!("built/service-worker.js.gz"),
    },
];
