//! Adds the commit to `meridian --version`.
//!
//! Only releases contain it: otherwise each commit would cause a new compilation of the broker.
//! Builds for development get the path of the repository instead, and read the commit there.

use std::path::Path;
use std::process::Command;

/// Files of the repository, one of which changes with each commit and each checkout.
const CHANGED_BY_COMMITS: [&str; 2] = ["../../.git/HEAD", "../../.git/logs/HEAD"];

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let (commit, repository) = if std::env::var("PROFILE").as_deref() == Ok("release") {
        // Cargo would run this script each time if a file were missing.
        let files = CHANGED_BY_COMMITS.iter();
        for file in files.filter(|file| Path::new(file).exists()) {
            println!("cargo:rerun-if-changed={file}");
        }
        (commit(), String::new())
    } else {
        let folder = std::env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
        (String::new(), format!("{folder}/../../.git"))
    };
    println!("cargo:rustc-env=MERIDIAN_COMMIT={commit}");
    println!("cargo:rustc-env=MERIDIAN_REPOSITORY={repository}");
}

fn commit() -> String {
    let output = Command::new("git")
        .args(["rev-parse", "--short=12", "HEAD"])
        .output();
    let output = output.ok().filter(|output| output.status.success());
    let output = output.and_then(|output| String::from_utf8(output.stdout).ok());
    output.map_or("unknown".to_owned(), |output| output.trim().to_owned())
}
