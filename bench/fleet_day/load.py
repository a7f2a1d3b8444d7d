"""The processes of the load generator, and the figures that they print each second."""

import array
import collections
import contextlib
import dataclasses
import json
import pathlib
import subprocess
import sys
import threading
from collections.abc import Iterator

from fleet_day.cluster import Cluster, cpu_seconds

# Devices of one process. Many systems allow a process no more than 20,000 files.
DEVICES_MAX = 17_000


@dataclasses.dataclass
class Figures:
    """The counts and the delays of some seconds."""

    counts: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    # For each kind of delay, how often each number of microseconds was measured.
    delays_us: dict[str, collections.Counter[int]] = dataclasses.field(
        default_factory=lambda: collections.defaultdict(collections.Counter))

    def add(self, other: "Figures") -> None:
        self.counts.update(other.counts)
        for kind, delays in other.delays_us.items():
            self.delays_us[kind].update(delays)

    def total(self, kind: str) -> int:
        return self.delays_us[kind].total()

    def quantile_ms(self, kind: str, share: float) -> float | None:
        left = share * self.total(kind)
        for delay_us, count in sorted(self.delays_us[kind].items()):
            left -= count
            if left <= 0:
                return delay_us / 1000
        return None


class Load:
    """The devices and the consumer."""

    def __init__(self) -> None:
        self.processes: list[subprocess.Popen[str]] = []
        self.online: dict[int, int] = {}
        self.acknowledged_files: list[pathlib.Path] = []
        self.figures = Figures()
        self.lock = threading.Lock()

    def start(self, command: list[str]) -> None:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                   text=True)
        self.processes.append(process)
        threading.Thread(target=self.read, args=(process,), daemon=True).start()

    def read(self, process: subprocess.Popen[str]) -> None:
        for second in map(json.loads, process.stdout or []):
            with self.lock:
                self.online[process.pid] = second["online"]
                self.figures.counts.update(second["counts"])
                for kind, buckets in second["delays_us"].items():
                    delays = self.figures.delays_us[kind]
                    for delay_us, count in buckets:
                        delays[delay_us] += count

    def order(self, order: str) -> None:
        for process in self.processes:
            print(order, file=process.stdin, flush=True)

    def take(self) -> tuple[int, Figures]:
        """The devices that are connected now, and the figures since the last call."""
        if any(process.poll() is not None for process in self.processes):
            sys.exit("a process of the load generator has ended: see its message above")
        with self.lock:
            figures, self.figures = self.figures, Figures()
            return sum(self.online.values()), figures

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.processes))


def recorded(files: list[pathlib.Path]) -> set[int]:
    """The positions in files of `meridian-bench fleet-day --record`."""
    return {key for file in files for key in array.array("Q", file.read_bytes())}


@contextlib.contextmanager
def running(command: list[str], cluster: Cluster, devices: int, filters: str) -> Iterator[Load]:
    """Runs `devices`, and a consumer if there are `filters`. `command` has the common options."""
    load, servers = Load(), cluster.servers
    addresses = ",".join(f"127.0.0.1:{port}" for port in servers.ports)
    command = [*servers.pinned(1), *command, "--brokers", addresses,
               "--tls-ca", str(servers.folder / "broker.pem")]
    try:
        if filters:
            record = servers.folder / "received"
            load.start([*command, "--consume", filters, "--record", str(record)])
        processes = -(-devices // DEVICES_MAX)
        for number in range(processes):
            first, end = number * devices // processes, (number + 1) * devices // processes
            load.acknowledged_files.append(servers.folder / f"acknowledged-{number}")
            load.start([*command, "--first", str(first), "--devices", str(end - first),
                        "--record", str(load.acknowledged_files[-1])])
        yield load
    finally:
        for process in load.processes:
            process.kill()
            process.wait()
