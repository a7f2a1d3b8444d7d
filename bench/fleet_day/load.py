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
import time
from collections.abc import Iterator, Sequence

from fleet_day.cluster import Cluster, cpu_seconds

# Connections of one process. Many systems allow a process no more than 20,000 files.
CONNECTIONS_MAX = 17_000
SUBSCRIBE_TIMEOUT_S = 60
# Size of a position in a file of `meridian-bench fleet-day --record`.
POSITION_BYTES = 8


@dataclasses.dataclass
class Consumer:
    """Persistent sessions in one process, so that one file has the order of all their arrivals."""

    filters: list[str]
    # The size of the shared subscription. None: one session with ordinary subscriptions.
    members: int | None
    # The broker to which the sessions connect at first, and after a stop.
    node: int = 0

    def names(self) -> list[str]:
        return [f"consumer-{number}" for number in range(self.members or 1)]

    def options(self) -> list[str]:
        prefix = "$share/fleet/" if self.members else ""
        return ["--consume", ",".join(prefix + one for one in self.filters),
                "--members", str(self.members or 1)]


@dataclasses.dataclass
class Figures:
    """The counts and the delays of some seconds."""

    counts: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    # For each kind of delay, how often each number of microseconds was measured.
    delays_us: dict[str, collections.Counter[int]] = dataclasses.field(
        default_factory=lambda: collections.defaultdict(collections.Counter))

    def add(self, other: Figures) -> None:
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

    def __init__(self, received_file: pathlib.Path) -> None:
        self.received_file = received_file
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

    def order_consumer(self, order: str) -> None:
        """Leaves out the devices, because each order wakes all of them."""
        print(order, file=self.processes[0].stdin, flush=True)

    def wait_for_subscriptions(self, count: int) -> None:
        deadline = time.monotonic() + SUBSCRIBE_TIMEOUT_S
        while (count := count - self.take()[1].counts["subscribed"]) > 0:
            if time.monotonic() > deadline:
                sys.exit("the consumer could not subscribe")
            time.sleep(0.05)

    def received(self) -> int:
        """The positions that the consumer has got so far, with repeats."""
        return self.received_file.stat().st_size // POSITION_BYTES

    def take(self) -> tuple[int, Figures]:
        """The devices that are connected now, and the figures since the last call."""
        if any(process.poll() is not None for process in self.processes):
            sys.exit("a process of the load generator has ended: see its message above")
        with self.lock:
            figures, self.figures = self.figures, Figures()
            return sum(self.online.values()), figures

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.processes))


def arrivals(file: pathlib.Path) -> Sequence[int]:
    """The positions in a file of `meridian-bench fleet-day --record`, in their order."""
    return array.array("Q", file.read_bytes())


def recorded(files: list[pathlib.Path]) -> set[int]:
    return {key for file in files for key in arrivals(file)}


@contextlib.contextmanager
def running(command: list[str], cluster: Cluster, connections: int,
            consumer: Consumer | None) -> Iterator[Load]:
    """`command` has the options that the devices and the consumer have in common."""
    servers = cluster.servers
    load = Load(servers.folder / "received")
    addresses = [f"127.0.0.1:{port}" for port in servers.ports]
    command = [*servers.pinned(1), *command, "--tls-ca", str(servers.folder / "broker.pem")]
    for port in cluster.https_ports:
        command += ["--http-brokers", f"127.0.0.1:{port}"]
    try:
        if consumer:
            in_turn = addresses[consumer.node:] + addresses[:consumer.node]
            load.start([*command, *consumer.options(), "--brokers", ",".join(in_turn),
                        "--record", str(load.received_file)])
            # A position from before the subscription would count as missing.
            load.wait_for_subscriptions(len(consumer.names()) * len(consumer.filters))
        command += ["--brokers", ",".join(addresses)]
        processes = -(-connections // CONNECTIONS_MAX)
        for number in range(processes):
            first, end = (at * connections // processes for at in (number, number + 1))
            load.acknowledged_files.append(servers.folder / f"acknowledged-{number}")
            load.start([*command, "--first", str(first), "--devices", str(end - first),
                        "--record", str(load.acknowledged_files[-1])])
        yield load
    finally:
        for process in load.processes:
            process.kill()
            process.wait()
