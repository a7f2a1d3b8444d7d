"""Packages of the npm registry, and checks that run only after a change.

`scripts/dashboard` and `scripts/mobile` use this module.
"""

import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "meridian"
# scripts/setup puts Node.js there if the machine has none.
os.environ["PATH"] = f"{CACHE / 'tools/bin'}{os.pathsep}{os.environ['PATH']}"


def run(*command: str, folder: Path, **environment: str) -> None:
    """Runs a tool of the packages, and ends with its exit code if it fails."""
    # Little memory: other checks run on the same machine.
    options = {"NODE_OPTIONS": "--max-old-space-size=1500"}
    done = subprocess.run(command, cwd=folder, env=os.environ | options | environment)
    if done.returncode:
        sys.exit(done.returncode)


def install(project: Path) -> None:
    """Links the packages of the lock file. All checkouts of this machine share them."""
    modules = project / "node_modules"
    if modules.is_dir() and not modules.is_symlink():
        return  # The packages of `npm ci`.
    lock = (project / "package-lock.json").read_bytes()
    cache = CACHE / project.name
    installed = cache / hashlib.sha256(lock).hexdigest()[:16]
    if not installed.exists():
        # Another checkout may install the same packages now. The first one to end counts.
        new = cache / f"new-{os.getpid()}"
        new.mkdir(parents=True)
        for name in ("package.json", "package-lock.json"):
            shutil.copy(project / name, new)
        run("npm", "ci", "--no-audit", "--no-fund", "--loglevel=error", folder=new)
        try:
            new.rename(installed)
        except OSError:
            shutil.rmtree(new)
    # A test that runs meanwhile may use the link.
    if modules.resolve() != (installed / "node_modules").resolve():
        modules.unlink(missing_ok=True)
        modules.symlink_to(installed / "node_modules")


def state_of(paths: list[str]) -> str:
    """A hash of the files below `paths`, and of the version of Node.js."""
    state = hashlib.sha256(subprocess.run(["node", "--version"], capture_output=True).stdout)
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *paths]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    for name in sorted(set(filter(None, listed.stdout.split("\0")))):
        path = ROOT / name
        if path.is_file():
            state.update(f"{name}\0{path.stat().st_size}\0".encode() + path.read_bytes())
    return state.hexdigest()


def check_once(name: str, paths: list[str], check: Callable[[], None]) -> None:
    """Runs a check, unless it has succeeded with the same files below `paths`."""
    state = state_of(paths)
    seen = CACHE / name / "checked"
    if seen.exists() and seen.read_text(encoding="utf-8") == state:
        print(f"{name}: nothing has changed since the last check")
        return
    check()
    seen.write_text(state, encoding="utf-8")
