"""Sets the time of each source file to the time at which a build first saw its content.

Cargo compiles a crate again if a file is newer than the result, and in a new checkout all files are
new. The times are stored beside the results, and are valid until another build changes the results.
"""

import json
import os
import subprocess
import time
from pathlib import Path


def hashes(root: Path) -> dict[str, str]:
    """Returns the hash of each file of the repository, as it is in this checkout."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=root, check=True, capture_output=True)
    names = [name for name in listed.stdout.decode().split("\0") if (root / name).is_file()]
    hashed = subprocess.run(
        ["git", "hash-object", "--stdin-paths"],
        cwd=root,
        check=True,
        capture_output=True,
        input="\n".join(names).encode(),
    )
    return dict(zip(names, hashed.stdout.decode().split(), strict=True))


def newest_result(target: Path) -> int:
    """Returns the time at which one of the project's crates was last compiled in `target`."""
    results = (target / "debug/build").glob("meridian*/*/fingerprint/*")
    return max((result.stat().st_mtime_ns for result in results), default=0)


def restore(root: Path, target: Path) -> None:
    """Sets the times that `keep` has stored. New and changed files get the current time."""
    kept = target / "source-times.json"
    known = json.loads(kept.read_text()) if kept.exists() else {}
    files = known["files"] if known and known["newest"] == newest_result(target) else {}
    now = time.time_ns()
    present = hashes(root)
    # Build scripts also check the times of folders. A folder that lost a file counts as changed.
    folders = {(root / name).parent: now for name in files if name not in present}
    for name, content in present.items():
        before, seen = files.get(name, ("", now))
        seen = seen if before == content else now
        os.utime(root / name, ns=(seen, seen))
        for folder in (root / name).relative_to(root).parents:
            folders[root / folder] = max(folders.get(root / folder, 0), seen)
    for folder, seen in folders.items():
        if folder.is_dir():
            os.utime(folder, ns=(seen, seen))


def keep(root: Path, target: Path) -> None:
    """Stores the times of the files from which `target` was built."""
    names = hashes(root)
    files = {name: [content, (root / name).stat().st_mtime_ns] for name, content in names.items()}
    kept = {"newest": newest_result(target), "files": files}
    (target / "source-times.json").write_text(json.dumps(kept))
