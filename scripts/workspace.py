"""Builds the crates of the workspace for `scripts/test`, and finds those that were edited."""

import hashlib
import json
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import source_times
from test_results import Progress, Ran

# With this package, Cargo gives the dependencies of any crate the features that they have in the
# whole workspace. Without it, Cargo would compile them again for each selection of crates.
ALL_FEATURES = "meridian-all-features"
# A change of one of these files can change every crate.
SHARED_FILES = ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml"]


@dataclass
class Build:
    """A build that has ended."""

    ran: Ran
    # The warnings of the compiler and of clippy, also for crates that were not compiled again.
    lints: Ran


def build(*selection: str) -> Build:
    """Builds tests and prints the progress. `selection` has Cargo's options for crates and
    targets."""
    began, progress, compiled = time.monotonic(), Progress(), 0
    # The messages are keys, because a library and its tests have the same messages.
    messages: dict[str, dict[str, None]] = {"warning": {}, "error": {}}
    options = ["--locked", "--quiet", "--no-run", "--message-format=json"]
    command = ["scripts/cargo-compile", "test", *options]
    with subprocess.Popen([*command, *selection], stdout=subprocess.PIPE, text=True) as cargo:
        for event in map(json.loads, cargo.stdout or []):
            if event["reason"] == "compiler-message":
                message = event["message"]
                level = "warning" if message["level"] == "warning" else "error"
                messages[level][message["rendered"]] = None
            elif event["reason"] == "compiler-artifact" and not event["fresh"]:
                compiled += 1
                progress.report(f"{compiled} crates compiled, last {event['target']['name']}")
    ran = Ran(cargo.returncode, "".join(messages["error"]), time.monotonic() - began)
    return Build(ran, Ran(len(messages["warning"]), "".join(messages["warning"]), 0))


def crate_states(root: Path) -> dict[str, str]:
    """Returns a hash of the files of each crate that has a library."""
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command, cwd=root))["packages"]
    names = {Path(package["manifest_path"]).parent: package["name"] for package in packages}
    files = source_times.hashes(root)
    shared = "".join(files[name] for name in SHARED_FILES).encode()
    states = {name: hashlib.sha256(shared) for name in names.values()}
    for name, content in sorted(files.items()):
        # The nearest one, because crates lie in the folders of other crates.
        if folder := next((folder for folder in (root / name).parents if folder in names), None):
            states[names[folder]].update(f"{name} {content}".encode())
    return {
        package["name"]: states[package["name"]].hexdigest()
        for package in packages
        if any("lib" in target["kind"] for target in package["targets"])
    }
