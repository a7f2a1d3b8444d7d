//! Users of the API: their passwords and roles, and requests in their names.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{fix_message, meridian, run};
use crate::support::Broker;

/// Adds a user whose password is the name and `-secret`.
pub(super) fn add_user(file: &Path, name: &str) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(["user", "add", name, "--file"])
        .arg(file)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{name}-secret").unwrap();
    drop(input);
    assert!(child.wait().unwrap().success());
}

pub(super) fn set_role(file: &Path, arguments: &[&str]) {
    let file = file.to_str().unwrap();
    let all = [&["user", "role", "--file", file], arguments].concat();
    let (code, _, error) = meridian(&all);
    assert_eq!(code, 0, "{error}");
}

/// Writes a file with two users: `ann` is a viewer of the region `hel`, and `bob` an administrator.
pub(super) fn viewer_and_admin(folder: &Path) -> PathBuf {
    let file = folder.join("users.toml");
    for name in ["ann", "bob"] {
        add_user(&file, name);
    }
    set_role(&file, &["ann", "viewer", "--region", "hel"]);
    set_role(&file, &["bob", "admin"]);
    file
}

pub(super) fn password(name: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{name}-secret")))
}

/// Status and body.
pub(super) fn call(
    broker: &Broker,
    method: &str,
    path: &str,
    user: &str,
    body: &Value,
) -> (u16, Value) {
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let mut request = ureq::http::Request::builder()
        .method(method)
        .uri(broker.api(path));
    if !user.is_empty() {
        request = request.header("Authorization", user);
    }
    let mut response = run(request.body(body).unwrap());
    let text = response.body_mut().read_to_string().unwrap();
    let status = response.status().as_u16();
    (status, serde_json::from_str(&text).unwrap_or(Value::Null))
}

pub(super) fn get(broker: &Broker, path: &str, user: &str) -> (u16, Value) {
    call(broker, "GET", path, user, &Value::Null)
}

/// Publishes a position of a device in the middle of `circle(_, 24.94)`. Returns the status.
pub(super) fn publish_fix_as(broker: &Broker, region: &str, device: &str, user: &str) -> u16 {
    let message = fix_message(region, device, 24.94, 60.17);
    call(broker, "POST", "publish", user, &message).0
}
