"""Runs `meridian demo` on free ports."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from conftest import free_port
from fleet_api import WAIT_S, until


@dataclass
class Demo:
    folder: Path
    # The port of the first node.
    http: int

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.http}/"

    def output(self) -> str:
        return (self.folder / "output").read_text()


def three_ports() -> int:
    """Returns the first of three free ports in a row."""
    ports = [free_port()]
    while len(ports) < 3:
        port = free_port()
        ports = [*ports, port] if port == ports[-1] + 1 else [port]
    return ports[0]


@contextmanager
def running_demo(folder: Path, *flags: str) -> Iterator[Demo]:
    """Yields the demo when it has printed its addresses, and stops it with Ctrl-C."""
    demo = Demo(folder, three_ports())
    ports = [f"--{name}={three_ports()}" for name in ("port", "ws-port", "cluster-port")]
    command = [os.environ["MERIDIAN_BIN"], "demo", f"--http-port={demo.http}", *ports, *flags]
    with open(folder / "output", "w") as output:
        process = subprocess.Popen([*command, f"--data-dir={folder}"], stdout=output, stderr=output)
    try:
        until(lambda: "Ctrl-C" in demo.output() or process.poll() is not None)
        assert process.poll() is None, demo.output()
        yield demo
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(timeout=WAIT_S)
    assert process.returncode == 0, demo.output()
