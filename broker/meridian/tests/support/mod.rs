//! Helpers for tests with real brokers.
#![allow(unreachable_pub, reason = "a program of tests exports nothing")]

mod authority;
mod broker;
pub mod client;
mod cluster;
pub mod http_server;
mod in_process;
mod oracle;
mod polling;
#[path = "../../../../sinks/tests/support/process.rs"]
pub mod process;
mod publishing;
pub mod websocket;

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub use authority::{Authority, Pair};
pub use broker::Broker;
pub use cluster::Cluster;
pub use in_process::start_in_process;
pub use oracle::{Events, add_alert, differences};
pub use polling::becomes_true;
pub use process::free_port;
pub use publishing::{
    input_topic, mqtt_options, publish_all, publish_through, publish_trace, read_trace,
};

pub fn testdata() -> PathBuf {
    // Tests run in the folder of their package, which may be another checkout than the one in which
    // they were built.
    "../../testdata/geo".into()
}

/// The time in Unix milliseconds.
pub fn now_ms() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    u64::try_from(since.as_millis()).unwrap()
}

/// A self-signed certificate of `localhost` that expires after `lifetime`: its folder, and the
/// paths of certificate and key.
pub fn certificate(lifetime: Duration) -> (tempfile::TempDir, PathBuf, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let mut parameters = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    parameters.not_after = (SystemTime::now() + lifetime).into();
    let pair = rcgen::KeyPair::generate().unwrap();
    let certificate = parameters.self_signed(&pair).unwrap();
    let (cert, key) = (folder.path().join("c.pem"), folder.path().join("k.pem"));
    std::fs::write(&cert, certificate.pem()).unwrap();
    std::fs::write(&key, pair.serialize_pem()).unwrap();
    (folder, cert, key)
}
