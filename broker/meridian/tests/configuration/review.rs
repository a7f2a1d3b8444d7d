//! `meridian config check` finds the mistakes with which a node would start.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};

use super::{DAY, check, text, write};

/// The first of three nodes. Each case replaces a part of it.
const NODE: &str = r#"[node]
data_dir = "@FOLDER@/data"
[listeners.tls]
bind = "0.0.0.0:8883"
cert = "server.pem"
key = "server.key"
[auth]
users_file = "users.toml"
acl_file = "acl.toml"
bind_client_id = true
[cluster]
name = "prod"
bind = "0.0.0.0:7883"
advertise = "192.0.2.1:7883"
seeds = ["192.0.2.1:7883", "192.0.2.2:7883", "192.0.2.3:7883"]
cert = "node.pem"
key = "node.key"
ca = "ca.pem"
"#;

fn write_private(folder: &Path, name: &str, content: &str) {
    let path = write(folder, name, content);
    std::fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

fn authority(folder: &Path, file: &str, name: &str) -> Issuer<'static, KeyPair> {
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    let key = KeyPair::generate().unwrap();
    write(folder, file, &params.self_signed(&key).unwrap().pem());
    Issuer::new(params, key)
}

/// A folder with the files of [`NODE`], and with wrong ones.
fn files() -> tempfile::TempDir {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let issuer = authority(folder, "ca.pem", "nodes");
    authority(folder, "namesake-ca.pem", "nodes");
    authority(folder, "other-ca.pem", "other nodes");
    let key = KeyPair::generate().unwrap();
    let issue = |file: &str, names: &str, change: fn(&mut CertificateParams)| {
        let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
        let mut params = CertificateParams::new(names).unwrap();
        change(&mut params);
        let certificate = params.signed_by(&key, &issuer).unwrap();
        write(folder, file, &certificate.pem());
    };
    issue("node.pem", "prod.meridian", |_| {});
    issue("server.pem", "localhost 192.0.2.1", |_| {});
    issue("localhost.pem", "localhost 127.0.0.1 ::1", |_| {});
    issue("expired.pem", "prod.meridian", |params| {
        params.not_after = (SystemTime::now() - DAY).into();
    });
    issue("early.pem", "prod.meridian", |params| {
        params.not_before = (SystemTime::now() + DAY).into();
    });
    issue("for-servers.pem", "prod.meridian", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaGhhc2g";
    for (name, content) in [
        ("node.key", key.serialize_pem()),
        ("server.key", key.serialize_pem()),
        ("other.key", KeyPair::generate().unwrap().serialize_pem()),
        ("users.toml", format!("[users.ann]\npassword = {hash:?}\n")),
        ("acl.toml", "[[rule]]\npublish = [\"gps/#\"]\n".to_owned()),
        ("empty.toml", String::new()),
    ] {
        write_private(folder, name, &content);
    }
    temporary
}

/// The exit code and the findings of `config check` for [`NODE`], with `to` in place of `from`.
fn findings(folder: &Path, from: &str, to: &str) -> (Option<i32>, Vec<String>) {
    assert!(NODE.contains(from), "{from}");
    let config = NODE.replacen(from, to, 1);
    let config = config.replace("@FOLDER@", folder.to_str().unwrap());
    let checked = check(&write(folder, "meridian.toml", &config));
    let lines = text(&checked.stdout);
    let lines = lines.lines().filter(|line| !line.contains(": valid"));
    (checked.status.code(), lines.map(str::to_owned).collect())
}

/// A part of [`NODE`], its replacement, and the beginning and a part of the only finding.
type Case<'a> = (&'a str, &'a str, &'a str, &'a str);

fn assert_found(folder: &Path, code: i32, cases: &[Case<'_>]) {
    for (from, to, start, part) in cases {
        let (ended, found) = findings(folder, from, to);
        let is_it = |line: &String| line.starts_with(start) && line.contains(part);
        assert!(found.len() == 1 && is_it(&found[0]), "{to}: {found:?}");
        assert_eq!(ended, Some(code), "{to}");
    }
}

#[test]
fn a_node_that_the_others_would_refuse_fails_the_check() {
    let folder = files();
    assert_eq!(findings(folder.path(), "", ""), (Some(0), Vec::new()));
    assert!(!folder.path().join("data").exists(), "a check only reads");
    #[rustfmt::skip]
    assert_found(folder.path(), 1, &[
        ("node.pem", "expired.pem", "cluster.cert: ", "expired.pem expired at 2"),
        ("node.pem", "early.pem", "cluster.cert: ", "is not valid before 2"),
        ("node.pem", "for-servers.pem", "cluster.cert: ", "serverAuth,clientAuth"),
        ("\"prod\"", "\"staging\"", "cluster.cert: ", "lacks the DNS name staging.meridian"),
        ("ca.pem", "other-ca.pem", "cluster.ca: ", "is not signed by an authority in"),
        ("ca.pem", "namesake-ca.pem", "cluster.ca: ", "is not signed by an authority in"),
        ("node.key", "other.key", "cluster.key: ", "do not match"),
        ("[cluster]", "[node]", "line 11: ", "duplicate key `node`"),
        ("ca = ", "name = ", "line 18: ", "duplicate key `name`"),
    ]);
}

#[test]
fn a_setting_that_works_in_some_set_ups_causes_a_warning() {
    const ADVERTISE: &str = "warning: cluster.advertise: ";
    const SERVER: &str = "warning: listeners.tls.cert: ";
    #[rustfmt::skip]
    assert_found(files().path(), 0, &[
        ("0.0.0.0:7883", "0.0.0.0:7884", ADVERTISE, "listens on 0.0.0.0:7884"),
        ("0.0.0.0:7883", "127.0.0.1:7883", ADVERTISE, "listens on 127.0.0.1:7883"),
        ("192.0.2.1:7883", "old-name:7883", ADVERTISE, "is not in cluster.seeds"),
        ("192.0.2.1:7883", "localhost:7883", ADVERTISE, "cannot reach this one"),
        ("server.pem", "localhost.pem", SERVER, "for localhost only"),
        ("server.pem", "expired.pem", SERVER, "has expired"),
        ("server.pem", "early.pem", SERVER, "is not valid before"),
        ("users.toml", "empty.toml", "warning: auth.users_file: ", "has no users"),
        ("acl.toml", "empty.toml", "warning: auth.acl_file: ", "has no rule"),
        ("name = ", "replication = 1\nname = ", "warning: cluster.replication: ", "write 3"),
        ("[auth]", "[backup]\npath = \"b\"\n[auth]", "warning: backup.path: ", "shared folder"),
        (NODE, "# The beginning of a file\n", "warning: /", "has no settings"),
    ]);
}

#[test]
fn root_is_told_of_files_that_the_user_of_the_node_cannot_use() {
    let temporary = files();
    let (folder, data) = (temporary.path(), temporary.path().join("data"));
    let set_mode = |path: &Path, mode| {
        std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    };
    std::fs::create_dir(&data).unwrap();
    set_mode(&data, 0o700);
    // Other users read the files themselves, and cannot change their owners.
    if !rustix::process::geteuid().is_root() {
        set_mode(&folder.join("node.key"), 0);
        return assert_found(folder, 1, &[("", "", "cluster.key: ", "denied")]);
    }
    write(folder, "meridian.toml", "");
    set_mode(folder, 0o755);
    for file in std::fs::read_dir(folder).unwrap() {
        chown(file.unwrap().path(), Some(54_321), Some(54_321)).unwrap();
    }
    assert_eq!(findings(folder, "", ""), (Some(0), Vec::new()));
    let key = folder.join("node.key");
    chown(&key, Some(0), Some(0)).unwrap();
    set_mode(&key, 0o640);
    assert_found(
        folder,
        0,
        &[("", "", "warning: cluster.key: ", "chgrp 54321")],
    );
    chown(&key, None, Some(54_321)).unwrap();
    write_private(&data, "000012.sst", "");
    assert_found(
        folder,
        0,
        &[("", "", "warning: node.data_dir: ", "chown -R")],
    );
}
