"""Reads the source of the Rust crates as text, without comments and tests, for the checks."""

import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
COMMENT = re.compile(r"^ *//.*\n", re.MULTILINE)
# An item with all that belongs to it: rustfmt puts its last brace below its beginning.
TEST_ITEM = re.compile(
    r"^( *)#\[cfg\(test\)\]\n(?:\1#[^\n]*\n)*\1(?:[^\n]*[;,]\n|[^;{]*\{\n.*?^\1\};?\n)",
    re.MULTILINE | re.DOTALL,
)
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\S* )?mod (\w+);", re.MULTILINE)

Module = tuple[str, ...]


@dataclass
class Source:
    """One file in the folder `src` of a crate."""

    path: Path
    crate: Path
    module: Module
    text: str


def sources() -> Iterator[Source]:
    """Yields the files of all crates, except the modules that only tests use."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*/src/*.rs"]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    files = []
    for path in map(Path, sorted(filter(None, listed.stdout.split("\0")))):
        if not (ROOT / path).exists():
            continue
        parts = path.with_suffix("").parts
        crate, module = parts[: parts.index("src")], parts[parts.index("src") + 1 :]
        if module[-1] == "mod" or module in {("lib",), ("main",)}:
            module = module[:-1]
        files.append(Source(path, Path(*crate), module, (ROOT / path).read_text(encoding="utf-8")))
    of_tests = {
        (file.crate, (*file.module, name))
        for file in files
        for name in TEST_MODULE.findall(file.text)
    }
    for file in files:
        parents = (file.module[: depth + 1] for depth in range(len(file.module)))
        if not any((file.crate, parent) in of_tests for parent in parents):
            file.text = TEST_ITEM.sub("", COMMENT.sub("", file.text))
            yield file
