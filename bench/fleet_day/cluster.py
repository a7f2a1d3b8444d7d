"""The brokers of a day: nodes of Meridian, or as many separate brokers of another kind."""

import collections
import contextlib
import dataclasses
import json
import os
import pathlib
import random
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator

import brokers
from moving_fleet import free_ports

REGIONS, FENCES = 3, 1000
# Longest start of a node. It applies the positions that it has missed, on cores that may be full.
CATCH_UP_S = 300
OFFLINE_ALERTS = 'meridian_alerts_total{type="deviceOffline"}'
# The limits are the defaults, unlike those of the other benchmarks.
NODE = brokers.NODE + """
[listeners.tls]
bind = "127.0.0.1:{tls}"
cert = "{folder}/broker.pem"
key = "{folder}/broker.key"
{client_ca}
[listeners.http_ingest]
bind = "127.0.0.1:{https}"
cert = "{folder}/broker.pem"
key = "{folder}/broker.key"
[auth]
{auth}
[sharding]
regions = {regions}
"""
# For each other broker, the option that names its file, and the file.
CONTROLS = {
    "flashmq": ("--config-file", """
thread_count 1
allow_anonymous true
log_level warning
max_qos_msg_pending_per_client 65535
max_qos_bytes_pending_per_client 1073741824
listen {{
    protocol mqtt
    inet_protocol ip4
    inet4_bind_address 127.0.0.1
    port {port}
    tcp_nodelay true
    fullchain {folder}/broker.pem
    privkey {folder}/broker.key
}}
"""),
    "mosquitto": ("-c", """
user {user}
listener {port} 127.0.0.1
certfile {folder}/broker.pem
keyfile {folder}/broker.key
allow_anonymous true
set_tcp_nodelay true
max_queued_messages 0
"""),
}


@dataclasses.dataclass
class Cluster:
    """Running brokers, with the command and the environment of each."""

    servers: brokers.Servers
    is_meridian: bool
    commands: list[tuple[list[str], dict[str, str]]] = dataclasses.field(default_factory=list)
    # The listeners for devices that send requests.
    https_ports: list[int] = dataclasses.field(default_factory=list)
    # CPU time of processes that have ended.
    ended_cpu_s: float = 0
    # The alerts `deviceOffline` that they have raised.
    ended_offline_alerts: float = 0

    def add(self, command: list[str], settings: str, environment: dict[str, str]) -> None:
        file = self.servers.folder / f"{len(self.commands)}.toml"
        file.write_text(settings)
        self.commands.append(([*self.servers.pinned(0), *command, str(file)], environment))
        self.servers.processes.append(self.spawn(len(self.commands) - 1))

    def spawn(self, node: int) -> subprocess.Popen[bytes]:
        command, environment = self.commands[node]
        with open(self.servers.folder / f"{node}.log", "a") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | environment)

    def end(self, node: int, is_killed: bool) -> None:
        process = self.servers.processes[node]
        self.ended_offline_alerts += self.metric(OFFLINE_ALERTS).get(process.pid, 0)
        self.ended_cpu_s += cpu_seconds(process)
        (process.kill if is_killed else process.terminate)()
        process.wait(brokers.START_TIMEOUT_S)

    def start_again(self, node: int) -> None:
        self.servers.processes[node] = self.spawn(node)
        self.wait_for(node)

    def wait_for(self, node: int) -> None:
        address = ("127.0.0.1", self.servers.ports[node])
        self.servers.wait_until(lambda: socket.create_connection(address).close(), CATCH_UP_S)
        if self.is_meridian:
            self.servers.wait_until(lambda: self.servers.ask(node, "/readyz"), CATCH_UP_S)

    def running(self) -> list[int]:
        processes = self.servers.processes
        return [node for node, process in enumerate(processes) if process.poll() is None]

    def usage(self) -> tuple[float, float]:
        """CPU seconds of all brokers so far, and the resident megabytes of the largest one."""
        processes = [self.servers.processes[node] for node in self.running()]
        return (self.ended_cpu_s + sum(map(cpu_seconds, processes)),
                max(self.megabytes(), default=0))

    def megabytes(self) -> list[float]:
        """The resident memory of each running broker."""
        return [int(stat(self.servers.processes[node])[21]) * os.sysconf("SC_PAGE_SIZE") / 1e6
                for node in self.running()]

    def metric(self, name: str) -> dict[int, float]:
        """The sum of the series whose names begin like this, by the process id of each node."""
        pattern = rf"^{re.escape(name)}\S* (\S+)$"
        return {self.servers.processes[node].pid:
                sum(map(float, re.findall(pattern, self.servers.ask(node, "/metrics"), re.M)))
                for node in self.running() if self.is_meridian}

    def offline_alerts(self) -> float:
        """The alerts `deviceOffline` of all nodes so far."""
        return self.ended_offline_alerts + sum(self.metric(OFFLINE_ALERTS).values())

    def warnings(self) -> collections.Counter[str]:
        """How often the nodes have logged each warning and error, without its fields."""
        found = re.findall(r" (?:WARN|ERROR) \S+ (.*?)(?: \w+=.*)?$", self.servers.logs(), re.M)
        return collections.Counter(found)

    def exit_after_panic(self) -> None:
        """A node can go on after a panic, and the phases would then wait for their time limits."""
        if panic := re.search(r"Thread \S+ panicked.*", self.servers.logs()):
            sys.exit(f"a node has a defect, so its figures mean nothing: {panic[0][:500]}")

    def has_figures(self, device: str) -> bool:
        path = f"/api/v1/figures?device={device}"
        return bool(json.loads(self.servers.ask(self.running()[0], path))["data"])

    def terms(self) -> int:
        """The sum of the terms of all shards, which rises with each change of a leader."""
        if not self.is_meridian:
            return 0
        shards = json.loads(self.servers.ask(self.running()[0], "/api/v1/shards"))["data"]
        return sum(shard["term"] for shard in shards)


def stat(process: subprocess.Popen[bytes] | subprocess.Popen[str]) -> list[str]:
    """The fields of proc(5) from the third one on."""
    return pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(") ", 1)[1].split()


def cpu_seconds(process: subprocess.Popen[bytes] | subprocess.Popen[str]) -> float:
    return sum(map(int, stat(process)[11:13])) / os.sysconf("SC_CLK_TCK")


def write_certificates(folder: pathlib.Path) -> None:
    """Writes `broker.pem` with `broker.key`, and `device.pem`, which includes its key."""
    for name, usage in [("broker", "serverAuth"), ("device", "clientAuth")]:
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-nodes", "-days", "2",
                        "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", f"/CN={name}",
                        "-addext", "subjectAltName=DNS:localhost",
                        "-addext", "basicConstraints=critical,CA:FALSE",
                        "-addext", f"extendedKeyUsage={usage}",
                        "-keyout", f"{name}.key", "-out", f"{name}.pem"],
                       cwd=folder, check=True, capture_output=True)
    certificate = (folder / "device.pem").read_text()
    (folder / "device-ca.pem").write_text(certificate)
    (folder / "device.pem").write_text(certificate + (folder / "device.key").read_text())


def fences() -> object:
    """Circles of 300 m where the vehicles of `bench/src/fleet_day/route.rs` drive."""
    chance = random.Random(1)
    places = [[-4 + 0.5 * chance.random(), 40 + number % REGIONS + 0.4 * chance.random()]
              for number in range(FENCES)]
    return {"type": "FeatureCollection", "features": [
        {"type": "Feature", "id": f"fence-{number}", "properties": {"radius_m": 300},
         "geometry": {"type": "Point", "coordinates": place}}
        for number, place in enumerate(places)]}


@contextlib.contextmanager
def meridian(program: pathlib.Path, nodes: int, login: str, clients: list[str], settings: str,
             light_node: int | None) -> Iterator[Cluster]:
    """`settings`: further sections of the file of each node."""
    ports = free_ports(5 * nodes)
    seeds = [f"127.0.0.1:{port}" for port in ports[3 * nodes:4 * nodes]]
    with brokers.servers(ports[:nodes], ports[nodes:2 * nodes]) as servers:
        cluster, folder = Cluster(servers, is_meridian=True), servers.folder
        cluster.https_ports = ports[4 * nodes:]
        write_certificates(folder)
        auth, client_ca = "allow_anonymous = true", ""
        if login == "password":
            brokers.write_users(program, folder / "users.toml", clients)
            auth = f'users_file = "{folder}/users.toml"'
        elif login == "certificate":
            # All devices show the same certificate, so it must not name their user.
            client_ca = f'client_ca = "{folder}/device-ca.pem"\nidentity = "off"'
        for node in range(nodes):
            text = NODE.format(id=node + 1, folder=folder, tls=ports[node], auth=auth,
                               http=ports[nodes + node], port=ports[2 * nodes + node],
                               client_ca=client_ca, https=cluster.https_ports[node],
                               regions=json.dumps([f"r{number}" for number in range(REGIONS)]))
            if node == light_node:
                text = text.replace("[node]", '[node]\ncopies = "sessions"')
            if nodes > 1:
                text += brokers.CLUSTER.format(own=seeds[node], seeds=json.dumps(seeds),
                                               first=seeds[0])
            cluster.add([str(program), "serve", "-c"], text + settings, {})
        for node in range(nodes):
            cluster.wait_for(node)
        servers.ask(0, "/api/v1/fences", put=fences())
        time.sleep(brokers.SETTLE_S if nodes > 1 else 0)
        yield cluster


@contextlib.contextmanager
def control(name: str, program: pathlib.Path, nodes: int) -> Iterator[Cluster]:
    option, settings = CONTROLS[name]
    with brokers.servers(free_ports(nodes), []) as servers:
        cluster = Cluster(servers, is_meridian=False)
        write_certificates(servers.folder)
        for node, port in enumerate(servers.ports):
            # FlashMQ keeps a lock in the home folder.
            home = servers.folder / f"home-{node}"
            home.mkdir()
            text = settings.format(port=port, folder=servers.folder, user=home.owner())
            cluster.add([str(program), option], text, {"HOME": str(home)})
            cluster.wait_for(node)
        yield cluster
