"""Keeps a node within a limit of memory that includes the page cache.

MERIDIAN_BENCH_CGROUP names a control group (version 1 or 2) that was set aside for benchmarks, and
whose children have the memory controller. Each node gets a child of it, and the kernel enforces the
limit. Without the variable, a thread imitates the limit: it drops the files of the node from the
page cache whenever the process and its cached files exceed the limit together. That needs `fincore`
of util-linux, and no privileges.
"""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator

CGROUP = os.environ.get("MERIDIAN_BENCH_CGROUP")
CHECK_INTERVAL_S = 0.5
# For the output of a benchmark.
METHOD = "by a control group" if CGROUP else f"imitated, by a check each {CHECK_INTERVAL_S} s"


def drop_from_cache(folder: pathlib.Path) -> None:
    """Pages that are not on the disk yet stay."""
    for path in files_in(folder):
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def files_in(folder: pathlib.Path) -> list[str]:
    return [os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names]


def cached_bytes(folder: pathlib.Path) -> int:
    # The command fails for a file that was deleted meanwhile, and still prints the other files.
    command = ["fincore", "--bytes", "--noheadings", "--output", "RES", *files_in(folder)]
    return sum(map(int, subprocess.run(command, capture_output=True, check=False).stdout.split()))


def resident_bytes(pid: int) -> int:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        pages = pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")
    return 0


@contextlib.contextmanager
def limited(process: subprocess.Popen[bytes], data: pathlib.Path,
            bytes_max: int) -> Iterator[None]:
    """Limits a process that has just started, and whose files are in `data`. The process is killed
    if it needs more memory for itself, and at the end."""
    drop_from_cache(data)
    with contextlib.ExitStack() as stack:
        try:
            if CGROUP:
                group = pathlib.Path(CGROUP) / f"meridian-{process.pid}"
                group.mkdir()
                stack.callback(group.rmdir)
                name = "memory.max" if (group / "memory.max").exists() else "memory.limit_in_bytes"
                (group / name).write_text(str(bytes_max))
                (group / "cgroup.procs").write_text(str(process.pid))
            elif shutil.which("fincore"):
                threading.Thread(target=imitate, args=(process, data, bytes_max)).start()
            else:
                sys.exit("fincore is missing: install util-linux-extra, or see " + __file__)
            yield
        finally:
            process.kill()
            process.wait()


def imitate(process: subprocess.Popen[bytes], data: pathlib.Path, bytes_max: int) -> None:
    while process.poll() is None:
        if (resident := resident_bytes(process.pid)) > bytes_max:
            print(f"killing a node that uses {resident >> 20} MB of memory", file=sys.stderr)
            process.kill()
        elif resident + cached_bytes(data) > bytes_max:
            drop_from_cache(data)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(CHECK_INTERVAL_S)
