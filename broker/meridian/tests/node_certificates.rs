//! The certificates by which nodes authenticate each other: the messages before and after they
//! expire.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::support::{Broker, Cluster};

pub(crate) const DAY: Duration = Duration::from_secs(86_400);

/// The authority of a cluster named `test`.
pub(crate) struct Authority {
    folder: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new(ends: SystemTime) -> Authority {
        let folder = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "nodes");
        params.not_after = ends.into();
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(folder.path().join("ca.pem"), certificate.pem()).unwrap();
        let issuer = Issuer::new(params, key);
        Authority { folder, issuer }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a certificate for nodes, and its key.
    pub(crate) fn issue(&self, cert: &Path, ends: SystemTime) {
        let mut params = CertificateParams::new(vec!["test.meridian".to_owned()]).unwrap();
        params.not_after = ends.into();
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(cert, certificate.pem()).unwrap();
        let key_file = cert.with_extension("key");
        std::fs::write(&key_file, key.serialize_pem()).unwrap();
        // A node warns of keys that other users can read.
        std::fs::set_permissions(key_file, Permissions::from_mode(0o600)).unwrap();
    }

    /// Lines of `[cluster]`.
    pub(crate) fn configuration(&self, cert: &Path) -> String {
        let key = cert.with_extension("key");
        format!(
            "cert = {cert:?}\nkey = {key:?}\nca = {:?}\n",
            self.path("ca.pem")
        )
    }
}

fn status(node: &Broker) -> String {
    let api = format!("http://127.0.0.1:{}", node.http);
    let shown = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(["cluster", "status", "--api", &api])
        .output()
        .unwrap();
    assert!(shown.status.success(), "{shown:?}");
    String::from_utf8(shown.stdout).unwrap()
}

#[test]
fn the_certificates_between_nodes_are_warned_of_weeks_before_they_expire() {
    // Half a day more, so that the number of whole days is the same even if the test is slow.
    let authority = Authority::new(SystemTime::now() + 15 * DAY + DAY / 2);
    let cert = authority.path("node.pem");
    authority.issue(&cert, SystemTime::now() + 10 * DAY + DAY / 2);
    let cluster = Cluster::start(1, &authority.configuration(&cert));
    let node = &cluster.nodes[0];
    let metrics = node.metrics();
    let name = "meridian_certificate_expiry_seconds{listener=\"cluster\"} ";
    let left = metrics.lines().find_map(|line| line.strip_prefix(name));
    let left: f64 = left.expect("the metric").parse().unwrap();
    assert!(
        (10.0 * 86_400.0..=10.5 * 86_400.0).contains(&left),
        "{left}"
    );
    for output in [node.log(), status(node)] {
        for (file, days) in [("node.pem", 10), ("ca.pem", 15)] {
            let file = authority.path(file);
            let is_warning = |line: &str| {
                line.contains(file.to_str().unwrap())
                    && line.contains(&format!("expires in {days} days"))
            };
            assert!(output.lines().any(is_warning), "{file:?} in {output}");
        }
    }
    authority.issue(&cert, SystemTime::now() + 300 * DAY);
    let shown = status(node);
    assert!(
        shown.contains("restart this node to use the new one"),
        "{shown}"
    );
}

#[test]
fn a_node_that_an_expired_certificate_keeps_out_is_not_to_be_evicted() {
    let authority = Authority::new(SystemTime::now() + 3000 * DAY);
    let (cert, expired) = (authority.path("node.pem"), authority.path("expired.pem"));
    authority.issue(&cert, SystemTime::now() + 300 * DAY);
    authority.issue(&expired, SystemTime::now() - DAY);
    let mut cluster = Cluster::start(3, &authority.configuration(&cert));
    let is_fine = |cluster: &Cluster| !status(&cluster.nodes[0]).contains('!');
    cluster.until("nothing to be wrong", is_fine);
    let stale = &mut cluster.nodes[2];
    stale.terminate();
    stale.wait_until_stopped();
    let file = stale.folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let good = authority.configuration(&cert);
    assert!(config.contains(&good), "{config}");
    let stale_config = config.replace(&good, &authority.configuration(&expired));
    std::fs::write(&file, stale_config).unwrap();
    stale.restart();
    cluster.until("node 1 to name the cause and the file", |cluster| {
        let shown = status(&cluster.nodes[0]);
        let is_cause =
            |line: &&str| line.contains("node 3") && line.contains("certificate expired");
        let line = shown.lines().find(is_cause);
        line.is_some_and(|line| line.contains("cluster.cert") && !line.contains("evict"))
    });
    let log = cluster.nodes[2].log();
    let names = |line: &str| {
        line.contains(expired.to_str().unwrap()) && line.contains("has expired: replace the file")
    };
    assert!(log.lines().any(names), "{log}");
    std::fs::write(&file, config).unwrap();
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    cluster.until("nothing to be wrong any more", is_fine);
}
