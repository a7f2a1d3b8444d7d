"""Meridian and other brokers on free ports of loopback, and `meridian-bench` as their load.

A single broker has core 0, and the load has core 1. Three nodes and their load share all cores.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from moving_fleet import free_ports

Report = dict[str, Any]
ROOT = pathlib.Path(__file__).resolve().parents[1]
RELEASE = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "release")
START_TIMEOUT_S = 60
PASSWORD = "correct horse"
# Time in which the leaders of a new cluster spread over its nodes.
SETTLE_S = 5
# Messages that a subscriber of another broker may have without acknowledging them.
WINDOW = 32
NODE = """
[node]
id = {id}
data_dir = "{folder}/data-{id}"
[listeners.tcp]
bind = "127.0.0.1:{port}"
[listeners.http]
bind = "127.0.0.1:{http}"
"""
# No broker may drop messages because a queue is full, or limit a rate: the work is compared, and
# not the limits. Meridian's queues need no setting for that.
MERIDIAN = NODE + """
[auth]
allow_anonymous = true
[limits]
publish_rate = "off"
device_rate = "off"
"""
CLUSTER = """
[cluster]
name = "bench"
bind = "{own}"
seeds = {seeds}
bootstrap = ["{first}"]
"""
# For each other broker, the option that names its file, and the file.
PEERS = {
    "mosquitto": ("-c", """
listener {port} 127.0.0.1
allow_anonymous true
set_tcp_nodelay true
max_queued_messages 0
max_inflight_messages {window}
"""),
    # It has no window for clients of MQTT 3.1.1.
    "flashmq": ("--config-file", """
thread_count 1
allow_anonymous true
log_level warning
max_qos_msg_pending_per_client 65535
max_qos_bytes_pending_per_client 1073741824
client_max_write_buffer_size 67108864
listen {{
    protocol mqtt
    inet_protocol ip4
    inet4_bind_address 127.0.0.1
    port {port}
    tcp_nodelay true
}}
"""),
    "rumqttd": ("--config", """
id = 0
[router]
id = 0
max_connections = 10010
max_outgoing_packet_count = 1000
max_segment_size = 104857600
max_segment_count = 10
[v4.1]
name = "v4"
listen = "127.0.0.1:{port}"
next_connection_delay_ms = 0
    [v4.1.connections]
    connection_timeout_ms = 60000
    max_payload_size = 1048576
    max_inflight_count = {window}
    dynamic_filters = true
[ws]
"""),
}


@dataclasses.dataclass
class Servers:
    """The processes of one broker."""

    folder: pathlib.Path
    ports: list[int]
    http_ports: list[int]
    processes: list[subprocess.Popen[bytes]] = dataclasses.field(default_factory=list)

    def pinned(self, core: int) -> list[str]:
        return ["taskset", "-c", str(core)] if len(self.ports) == 1 else []

    def start(self, command: Sequence[str | pathlib.Path], settings: str,
              environment: dict[str, str]) -> None:
        """Starts `command`, whose last argument becomes a file with `settings`."""
        number = len(self.processes)
        file = self.folder / f"{number}.toml"
        file.write_text(settings)
        with open(self.folder / f"{number}.log", "w") as log:
            self.processes.append(subprocess.Popen([*self.pinned(0), *command, file], stdout=log,
                                                   stderr=log, env=os.environ | environment))

    def logs(self) -> str:
        return "".join(log.read_text() for log in sorted(self.folder.glob("*.log")))

    def wait_until(self, answers: Callable[[], object], timeout_s: int = START_TIMEOUT_S) -> None:
        deadline = time.monotonic() + timeout_s
        while True:
            with contextlib.suppress(OSError):
                answers()
                return
            has_ended = any(process.poll() is not None for process in self.processes)
            if has_ended or time.monotonic() > deadline:
                sys.exit(f"the broker did not start:\n{self.logs()[-2000:]}")
            time.sleep(0.05)

    def ask(self, node: int, path: str, put: object = None) -> str:
        request = urllib.request.Request(f"http://127.0.0.1:{self.http_ports[node]}{path}")
        if put is not None:
            request.method, request.data = "PUT", json.dumps(put).encode()
            request.add_header("Content-Type", "application/json")
        with urllib.request.urlopen(request, timeout=30) as answer:
            return str(answer.read().decode())

    def metric(self, name: str) -> float:
        """The sum over all nodes."""
        pages = "".join(self.ask(node, "/metrics") for node in range(len(self.ports)))
        return sum(map(float, re.findall(rf"^{name} (\S+)$", pages, re.MULTILINE)))

    def pids(self) -> str:
        return ",".join(str(process.pid) for process in self.processes)

    def load(self, generator: pathlib.Path, scenario: str, seconds: int,
             wrapper: Sequence[str] = ()) -> Report | None:
        """Runs a scenario of `meridian-bench` below the command `wrapper`. Publishers use the first
        node, and subscribers the last one. Returns the report; None if the run failed."""
        command = [*self.pinned(1), *wrapper, str(generator), *scenario.split(), "--json",
                   "--seconds", str(seconds), "--broker-pid", self.pids(),
                   "--broker", f"127.0.0.1:{self.ports[0]}",
                   "--subscribe-at", f"127.0.0.1:{self.ports[-1]}"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        report: Report | None = json.loads(done.stdout) if done.stdout else None
        if report is None or report["lost"]:
            fault = f"{report['lost']} messages were lost" if report else done.stderr.strip()
            print(f"{scenario}: {fault}", file=sys.stderr)
            return None
        return report

    def shut_down(self) -> None:
        """Lets the processes end by themselves, so that they write their last output."""
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait(START_TIMEOUT_S)


@contextlib.contextmanager
def servers(ports: list[int], http_ports: list[int]) -> Iterator[Servers]:
    # By default, Python ends on SIGTERM without `finally`, and the brokers would go on.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    with tempfile.TemporaryDirectory() as folder:
        started = Servers(pathlib.Path(folder), ports, http_ports)
        try:
            yield started
            # The program that scripts/pgo-build trains writes its counts only when it ends itself.
            if "LLVM_PROFILE_FILE" in os.environ:
                started.shut_down()
        finally:
            for process in started.processes:
                process.kill()
                process.wait()


@contextlib.contextmanager
def meridian(program: pathlib.Path, nodes: int = 1, window: int | None = None, settings: str = "",
             environment: dict[str, str] | None = None) -> Iterator[Servers]:
    """`settings`: further sections of the file of each node."""
    ports = free_ports(3 * nodes)
    seeds = [f"127.0.0.1:{port}" for port in ports[2 * nodes:]]
    # Or only root is told how much memory a node takes.
    environment = {"MERIDIAN_CORE_DUMPS": "true"} | (environment or {})
    with servers(ports[:nodes], ports[nodes:2 * nodes]) as started:
        for node in range(nodes):
            text = MERIDIAN.format(id=node + 1, folder=started.folder, port=started.ports[node],
                                   http=started.http_ports[node])
            if window is not None:
                text += f"max_inflight = {window}\n"
            if nodes > 1:
                text += CLUSTER.format(own=seeds[node], seeds=json.dumps(seeds), first=seeds[0])
            started.start([program, "serve", "-c"], text + settings, environment)
        started.wait_until(lambda: [started.ask(node, "/readyz") for node in range(nodes)])
        time.sleep(SETTLE_S if nodes > 1 else 0)
        yield started


@contextlib.contextmanager
def peer(name: str, program: pathlib.Path, window: int | None) -> Iterator[Servers]:
    option, settings = PEERS[name]
    [port] = free_ports(1)
    with servers([port], []) as started:
        # FlashMQ keeps a lock in the home folder.
        started.start([program, option], settings.format(port=port, window=window or WINDOW),
                      {"HOME": str(started.folder)})
        started.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close())
        yield started


def add_user(program: pathlib.Path, file: pathlib.Path, name: str) -> None:
    subprocess.run([program, "user", "add", name, "--file", file], input=f"{PASSWORD}\n",
                   text=True, check=True, capture_output=True)


def write_users(program: pathlib.Path, file: pathlib.Path, users: Sequence[str]) -> None:
    """The users share one hash, which saves time here. Nodes still verify each user by itself."""
    add_user(program, file, "model")
    hashed = tomllib.loads(file.read_text())["users"]["model"]["password"]
    file.write_text("".join(f'[users.{name}]\npassword = "{hashed}"\n' for name in users))


def executable(name: str) -> pathlib.Path:
    found = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if found is None:
        raise argparse.ArgumentTypeError(f"{name} is missing: see docs/performance.md")
    return pathlib.Path(found)


def parse_options(parser: argparse.ArgumentParser, seconds: int = 3) -> argparse.Namespace:
    """Adds the options that each benchmark with these brokers has, and reads the command line."""
    parser.add_argument("--program", type=executable, action="append", dest="programs",
                        metavar="FILE", help="meridian; several ones run in turns")
    parser.add_argument("--generator", type=executable, default=str(RELEASE / "meridian-bench"),
                        metavar="FILE", help="meridian-bench")
    parser.add_argument("--seconds", type=int, default=seconds, help="of each run")
    options = parser.parse_intermixed_args()
    try:
        options.programs = options.programs or [executable(str(RELEASE / "meridian"))]
    except argparse.ArgumentTypeError as error:
        parser.error(str(error))
    return options


def names(programs: Sequence[pathlib.Path]) -> list[str]:
    """Names of Meridian's programs for a table."""
    if len(programs) == 1:
        return ["Meridian"]
    return [f"Meridian {number}" for number in range(1, len(programs) + 1)]


def print_head(texts: Sequence[str], numbers: Sequence[str]) -> None:
    """Begins a Markdown table with columns of text, followed by columns of numbers."""
    print_row([*texts, *numbers])
    print_row(["---"] * len(texts) + ["---:"] * len(numbers))


def print_row(cells: Sequence[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def cell(value: float | None) -> str:
    """A number with about three digits; a dash if it was not measured."""
    if value is None:
        return "–"
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2 if value >= 0.1 else 3}f}"
