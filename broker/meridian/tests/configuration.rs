//! `meridian config check` and `meridian serve` refuse the same files, for the same reasons.

mod review;

use std::ffi::OsStr;
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::support::{Broker, certificate, free_port};

const MERIDIAN: &str = env!("CARGO_BIN_EXE_meridian");
const DAY: Duration = Duration::from_secs(86_400);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn check(file: &Path) -> Output {
    let mut command = Command::new(MERIDIAN);
    command
        .args(["config", "check"])
        .arg(file)
        .output()
        .unwrap()
}

/// The exit code of `meridian serve` and what it wrote. A node that starts is stopped.
fn serve(file: &Path) -> (Option<i32>, String) {
    let log = file.with_extension("log");
    let mut node = Command::new(MERIDIAN)
        .args(["serve", "-c"])
        .arg(file)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let deadline = Instant::now() + Duration::from_secs(20);
    let code = loop {
        if let Some(status) = node.try_wait().unwrap() {
            break status.code();
        }
        let log_text = std::fs::read_to_string(&log).unwrap();
        if log_text.contains("The node is ready") || Instant::now() > deadline {
            node.kill().unwrap();
            node.wait().unwrap();
            break None;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    (code, std::fs::read_to_string(&log).unwrap())
}

/// A part of a configuration, and the keys of its wrong values, separated by spaces.
type Refused = (String, &'static str);

fn write(folder: &Path, name: &str, content: &str) -> PathBuf {
    let path = folder.join(name);
    std::fs::write(&path, content).unwrap();
    path
}

/// Addresses that are in use twice, that other nodes cannot reach, or that need a certificate.
fn wrong_addresses() -> Vec<Refused> {
    let port = free_port();
    let tcp = format!("[listeners.tcp]\nbind = \"127.0.0.1:{port}\"\n");
    vec![
        (
            format!("{tcp}[listeners.ws]\nbind = \"127.0.0.1:{port}\"\n"),
            "listeners.ws.bind",
        ),
        (
            format!("{tcp}[cluster]\nbind = \"127.0.0.1:{port}\"\n"),
            "cluster.bind",
        ),
        (
            format!("[cluster]\nbind = \"[::]:{port}\"\n"),
            "cluster.advertise cluster.cert",
        ),
        (
            format!("[cluster]\nbind = \"127.0.0.1:{port}\"\nseeds = [\"::1:{port}\"]\n"),
            "cluster.seeds[0]",
        ),
        (
            format!("[cluster]\nbind = \"0.0.0.0:{port}\"\nadvertise = \"127.0.0.1:{port}\"\n"),
            "cluster.cert",
        ),
    ]
}

/// Files of users and of access rules that are missing or wrong, and empty tokens.
fn wrong_access(folder: &Path) -> Vec<Refused> {
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2VjcmV0c2FsdA$c2VjcmV0aGFzaA";
    let users = [
        ("quote.toml", format!("[users.ann]\npassword = \"{hash}\n")),
        ("shape.toml", format!("[users]\nann = \"{hash}\"\n")),
        (
            "typing.toml",
            format!("[users.ann]\npasword = \"{hash}\"\n"),
        ),
    ];
    let users = users.map(|(name, content)| {
        let path = write(folder, name, &content);
        let part = format!("[auth]\nusers_file = {path:?}\n");
        (part, "auth.users_file")
    });
    let rule = "[[rule]]\neffect = \"deny\"\npublish = [\"a/%C\"]\n";
    let acl = format!("acl_file = {:?}", write(folder, "acl.toml", rule));
    let others = [
        ("users_file = \"missing.toml\"", "auth.users_file"),
        (acl.as_str(), "auth.acl_file"),
        ("acl_file = \"~/acl.toml\"", "auth.acl_file"),
        ("api_token = \"\"", "auth.api_token"),
        ("api_token = \"  \"", "auth.api_token"),
    ];
    let others = others.map(|(line, key)| (format!("[auth]\n{line}\n"), key));
    users.into_iter().chain(others).collect()
}

/// Checks that `config check` names the wrong keys, and that `serve` ends with the same errors.
fn assert_refused_by_both(folder: &Path, more: &str, keys: &str) {
    let data = folder.join("data");
    // Free ports, in case the node starts by mistake.
    let listeners = if more.contains("[listeners.tcp]") {
        ""
    } else {
        "[listeners.tcp]\nbind = \"127.0.0.1:0\"\n"
    };
    let config = format!("[node]\ndata_dir = {data:?}\n{listeners}{more}");
    let path = write(folder, "refused.toml", &config);
    let checked = check(&path);
    let found = text(&checked.stdout);
    assert_eq!(checked.status.code(), Some(1), "{more}{found}");
    let named: Vec<&str> = found
        .lines()
        .filter_map(|line| Some(line.split_once(": ")?.0))
        .collect();
    assert_eq!(named.join(" "), keys, "{more}{found}");
    let (code, log) = serve(&path);
    let is_same = found.lines().all(|line| log.contains(line));
    assert!(code == Some(1) && is_same, "{more}{found}\n{log}");
    assert!(
        !found.contains("argon2id$") && !log.contains("argon2id$"),
        "{found}{log}"
    );
}

#[test]
fn config_check_and_serve_refuse_the_same_files() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let (_own, cert, key) = certificate(DAY);
    let (_other, _, other_key) = certificate(DAY);
    let broken = write(folder, "broken.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n");
    let tls = |cert: &Path, key: &Path| {
        format!("[listeners.tls]\nbind = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\n")
    };
    let mut all: Vec<Refused> = vec![
        (tls(Path::new("missing.pem"), &key), "listeners.tls.cert"),
        (tls(&broken, &key), "listeners.tls.cert"),
        (tls(&cert, &other_key), "listeners.tls.key"),
        (
            "[sharding]\nregions = [\"hel\", \"oulu/x\"]\n".to_owned(),
            "sharding.regions[1]",
        ),
    ];
    all.extend(wrong_addresses());
    all.extend(wrong_access(folder));
    for (more, keys) in &all {
        assert_refused_by_both(folder, more, keys);
    }
    let home = write(folder, "home.toml", "[node]\ndata_dir = \"~/x\"\n");
    assert!(text(&check(&home).stdout).starts_with("node.data_dir: `~/x`"));
    let taken = format!("[node]\ndata_dir = {home:?}\n");
    let taken = write(folder, "taken.toml", &taken);
    assert!(text(&check(&taken).stdout).starts_with("node.data_dir: "));
}

#[test]
fn a_node_on_which_no_mqtt_client_can_log_in_starts_with_a_warning() {
    let broker = Broker::start("[auth]\nallow_anonymous = false\n");
    let config = broker.get("config");
    assert_eq!(
        config["warnings"][0]["key"], "auth.allow_anonymous",
        "{config}"
    );
}

/// The rights that the umask of this process, and so that of its nodes, leaves.
fn mode_left_by_umask(mode: u32) -> u32 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let umask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    mode & !u32::from_str_radix(umask.unwrap().trim(), 8).unwrap()
}

/// Other programs read the files of sinks.
#[test]
fn files_that_a_node_creates_are_readable_by_its_own_user_only_except_those_of_sinks() {
    let folder = tempfile::tempdir().unwrap();
    let events = folder.path().join("lake/events.ndjson");
    let broker = Broker::start(&format!(
        "[sinks.lake]\ntype = \"file\"\npath = {events:?}\n"
    ));
    let deadline = Instant::now() + Duration::from_secs(20);
    while !events.with_extension("ndjson.cursor").exists() {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    let mode = |path: &Path| std::fs::metadata(path).unwrap().mode() & 0o777;
    assert_eq!(mode(&events), mode_left_by_umask(0o666));
    assert_eq!(mode(events.parent().unwrap()), mode_left_by_umask(0o777));
    let mut left = vec![broker.folder.path().join("data")];
    while let Some(path) = left.pop() {
        // The store removes files while it runs.
        let Ok(found) = std::fs::metadata(&path) else {
            continue;
        };
        assert_eq!(
            found.mode() & 0o077,
            0,
            "{} has mode {:o}",
            path.display(),
            found.mode()
        );
        if found.is_dir() {
            left.extend(
                std::fs::read_dir(&path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        }
    }
}

#[test]
fn the_warning_about_a_readable_data_directory_has_the_command_that_protects_it() {
    let mut broker = Broker::start("");
    broker.terminate();
    broker.wait_until_stopped();
    let data = broker.folder.path().join("data");
    std::fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
    broker.restart();
    broker.wait_until_ready();
    let command = format!("chmod 700 {}", data.display());
    assert!(broker.log().contains(&command), "{}", broker.log());
    let config = broker.get("config");
    assert_eq!(config["warnings"][0]["key"], "node.data_dir", "{config}");
    let api = format!("http://127.0.0.1:{}", broker.http);
    let status = Command::new(MERIDIAN)
        .args(["cluster", "status", "--api", &api])
        .output()
        .unwrap();
    assert!(
        text(&status.stdout).contains(&command),
        "{}",
        text(&status.stdout)
    );
    let checked = check(&broker.folder.path().join("meridian.toml"));
    assert!(checked.status.success() && text(&checked.stdout).contains(&command));
}

/// Runs `meridian` with `input` on standard input.
fn run(command: &mut Command, input: &str) -> Output {
    let piped = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    child.wait_with_output().unwrap()
}

#[test]
fn a_users_file_keeps_its_owner_its_group_and_its_permissions() {
    let folder = tempfile::tempdir().unwrap();
    let (file, link) = (
        folder.path().join("users.toml"),
        folder.path().join("link.toml"),
    );
    let user = |what: &str, name: &str, file: &Path| {
        let mut command = Command::new(MERIDIAN);
        let output = run(
            command.args(["user", what, name, "--file"]).arg(file),
            "s3cret\n",
        );
        assert!(output.status.success(), "{}", text(&output.stderr));
    };
    user("add", "ann", &file);
    assert_eq!(std::fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    std::fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    // Only root can change the owner of a file.
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(&file, Some(12_345), Some(23_456)).unwrap();
    }
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let before = std::fs::metadata(&file).unwrap();
    for (what, name, file) in [
        ("add", "bob", &file),
        ("rm", "ann", &file),
        ("add", "eve", &link),
    ] {
        user(what, name, file);
        let after = std::fs::metadata(file).unwrap();
        let of = |found: &std::fs::Metadata| (found.uid(), found.gid(), found.mode());
        assert_eq!(of(&after), of(&before), "{what}");
    }
    assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
    let left = std::fs::read_dir(folder.path()).unwrap().count();
    assert_eq!(left, 2, "nothing else is left behind");
}

#[test]
fn a_password_comes_from_the_environment_and_not_from_the_command_line() {
    let folder = tempfile::tempdir().unwrap();
    let users = folder.path().join("users.toml");
    let mut add = Command::new(MERIDIAN);
    let added = run(
        add.args(["user", "add", "ann", "--file"]).arg(&users),
        "s3cret\n",
    );
    assert!(added.status.success());
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\nusers_file = {users:?}\n"
    ));
    let port = broker.mqtt.to_string();
    let url = format!("mqtt://ann@127.0.0.1:{port}/t");
    for address in [&["-p", &port, "-u", "ann", "-t", "t"][..], &["-L", &url]] {
        for (password, code) in [("s3cret", 0), ("wrong", 1)] {
            let mut publish = Command::new(MERIDIAN);
            publish
                .arg("pub")
                .args(address)
                .args(["-m", "x"])
                .env("MERIDIAN_PASSWORD", password);
            assert_eq!(
                publish.output().unwrap().status.code(),
                Some(code),
                "{address:?}"
            );
        }
    }
}

#[test]
fn a_region_that_looks_like_a_typing_mistake_is_added_only_on_request() {
    let broker = Broker::start("");
    let api = format!("http://127.0.0.1:{}", broker.http);
    let add = |arguments: &[&str]| {
        let mut command = Command::new(MERIDIAN);
        command
            .args(["region", "add", "--api", &api])
            .args(arguments)
            .output()
            .unwrap()
    };
    for refused in [
        "Oulu!",
        "a b",
        "a/b",
        "a+",
        "#",
        "$x",
        "a\tb",
        "default-1",
        "",
    ] {
        let output = add(&[refused]);
        assert_eq!(
            output.status.code(),
            Some(1),
            "{refused:?}: {}",
            text(&output.stderr)
        );
    }
    assert_eq!(broker.get("regions")["data"], serde_json::json!([]));
    assert!(add(&["Oulu!", "--any-name"]).status.success());
    assert!(add(&["Oulu!"]).status.success(), "it is there already");
}

#[test]
fn the_example_for_an_installation_is_valid_and_safe() {
    let page = std::fs::read_to_string("../../docs/operating/install.md").unwrap();
    let blocks: Vec<&str> = page.split("```toml\n").skip(1).collect();
    let block = |start: &str| {
        let found = blocks.iter().find(|block| block.starts_with(start));
        found.unwrap().split("```").next().unwrap()
    };
    let folder = tempfile::tempdir().unwrap();
    let server = rcgen::generate_simple_self_signed(["mqtt.example.com".to_owned()]).unwrap();
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaGhhc2g";
    for (name, content) in [
        ("meridian.toml", block("[node]").to_owned()),
        ("acl.toml", block("[[rule]]").to_owned()),
        (
            "users.toml",
            format!("[users.truck-7]\npassword = {hash:?}\n"),
        ),
        ("server.pem", server.cert.pem()),
        ("server.key", server.signing_key.serialize_pem()),
    ] {
        let path = folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    }
    let checked = check(&folder.path().join("meridian.toml"));
    let stdout = text(&checked.stdout);
    assert!(
        checked.status.success() && stdout.ends_with(": valid\n"),
        "{stdout}"
    );
}

#[test]
fn variables_of_other_programs_may_have_any_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let file = write(folder.path(), "meridian.toml", "[geo]\n");
    let check_with = |variable: &str| {
        let mut command = Command::new(MERIDIAN);
        command.args(["config", "check"]).arg(&file);
        let latin_1 = OsStr::from_bytes(b"K\xe4pyl\xe4");
        command.env(variable, latin_1).output().unwrap()
    };
    let valid = check_with("SITE");
    assert_eq!(valid.status.code(), Some(0), "{}", text(&valid.stderr));
    let refused = check_with("MERIDIAN__NODE__ZONE");
    let error = text(&refused.stderr);
    assert!(
        refused.status.code() == Some(1) && error.contains("MERIDIAN__NODE__ZONE is not valid"),
        "{error}"
    );
}
