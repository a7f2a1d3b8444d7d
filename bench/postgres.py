"""A PostgreSQL with its data in a temporary folder, on a free port of loopback."""

import contextlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

import moving_fleet


@contextlib.contextmanager
def running() -> Iterator[str]:
    """Runs a new PostgreSQL on loopback, and yields its URL."""
    found = pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb")
    initdb = max(found, key=lambda path: float(path.parts[-3]), default=None)
    if initdb is None:
        sys.exit("PostgreSQL is missing: run scripts/setup --tests")
    with tempfile.TemporaryDirectory() as folder:
        process: dict[str, Any] = {"cwd": folder, "stdout": subprocess.DEVNULL}
        if os.getuid() == 0:  # The server refuses to run as root.
            shutil.chown(folder, "postgres")
            process["user"] = "postgres"
        subprocess.run([initdb, "-D", "data", "--username=meridian", "--auth=trust", "--no-sync",
                        "--encoding=UTF8", "--locale=C.UTF-8"], check=True, **process)
        [port] = moving_fleet.free_ports(1)
        options = [f"--port={port}", "--listen_addresses=127.0.0.1", "--unix_socket_directories=",
                   "--shared_buffers=512MB", "--max_wal_size=4GB", "--log_min_messages=panic",
                   "--jit=off"]
        server = subprocess.Popen([initdb.with_name("postgres"), "-D", "data", *options], **process)
        try:
            url = f"postgres://meridian@127.0.0.1:{port}/postgres"
            probe = [str(initdb.with_name("pg_isready")), "-q", "-d", url]
            deadline = time.monotonic() + 60
            while subprocess.call(probe):
                if server.poll() is not None or time.monotonic() > deadline:
                    sys.exit("PostgreSQL did not start")
                time.sleep(0.1)
            yield url
        finally:
            server.send_signal(signal.SIGINT)
            server.wait()


def psql(url: str, script: str) -> str:
    command = ["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", url]
    return subprocess.run(command, input=script, stdout=subprocess.PIPE, text=True,
                          check=True).stdout


def timed(url: str, queries: list[str]) -> list[tuple[float, int]]:
    """The milliseconds and the number of rows of each query, all on one connection."""
    script = "".join(f"{query};\n\\echo :ROW_COUNT\n" for query in queries)
    output = psql(url, f"\\timing on\n\\o /dev/null\n{script}")
    return [(float(ms), int(rows)) for ms, rows in re.findall(r"Time: (\S+) ms.*\n(\d+)", output)]
