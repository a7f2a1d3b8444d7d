"""Persistent sessions in regions: where they are, and who is served while a region is down."""

import contextlib
import itertools
import json
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import mqtt
from brokers import Servers

COLUMNS = ["sessions of the average node", "regions down", "default shards down",
           "devices of other regions that resume", "that begin a session"]
EXPIRY_S = 3600
CLIENTS_MAX = 200
# Devices of each region that are tried during the outage.
SAMPLE = 30
# Time for the elections after the loss of two nodes.
ELECTION_S = 8
# Time for the log to learn that the last devices have disconnected.
CLOSE_S = 2


def settings(regions: int) -> str:
    lines = (f'"van-{region}-*" = "bench-{region}"\n' for region in range(regions))
    return "[geo.regions]\n" + "".join(lines)


def shards_of(servers: Servers, node: int) -> list[dict[str, Any]]:
    return list(json.loads(servers.ask(node, "/api/v1/shards?limit=1000"))["data"])


def is_served(port: int, region: int, name: str, sender_port: int | None = None) -> bool:
    """Whether a device connects and subscribes, and gets a command from `sender_port`."""
    device = f"van-{region}-{name}"
    topic = f"cmd/bench-{region}/{device}"
    with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
        peer = opened.enter_context(contextlib.closing(mqtt.Peer(port, device, EXPIRY_S, False)))
        peer.send(mqtt.subscribe([topic], 1))
        if peer.receive() != (0x90, b"\0\1\0\1"):
            return False
        if sender_port is None:
            return True
        command = {"topic": topic, "qos": 1, "payload": "go"}
        urllib.request.urlopen(f"http://127.0.0.1:{sender_port}/api/v1/publish",
                               json.dumps(command).encode(), timeout=15).close()
        kind, body = peer.receive() or (0, b"")
        return kind == 0x32 and body.endswith(b"go")
    return False


def kill_majority(servers: Servers) -> tuple[list[int], list[str]]:
    """Kills two voters of a region that have the fewest other shards in common. Returns the nodes
    that are left, and the shards without a majority."""
    voters = {shard["shard"]: [int(node) for node in shard["voters"]]
              for shard in shards_of(servers, 0)}
    down = {pair: [name for name in voters if set(pair) <= set(voters[name])]
            for region in voters if region.startswith("bench-")
            for pair in itertools.combinations(voters[region], 2)}
    killed = min(down, key=lambda pair: len(down[pair]))
    for node in killed:
        servers.processes[node - 1].kill()
    time.sleep(ELECTION_S)
    return [at for at in range(len(servers.ports)) if at + 1 not in killed], down[killed]


def measure(servers: Servers, regions: int, count: int) -> tuple[list[str], bool]:
    """The COLUMNS, and whether each tried device was served."""
    nodes = len(servers.ports)

    def begin(number: int) -> bool:
        device, region = divmod(number, regions)
        return is_served(servers.ports[device % nodes], region, str(device))

    with ThreadPoolExecutor(CLIENTS_MAX) as clients:
        if failed := count - sum(clients.map(begin, range(count))):
            sys.exit(f"{failed} devices could not subscribe")
        time.sleep(CLOSE_S)
        # Each session has one subscription, which only the nodes that hold the session know.
        stored = int(servers.metric("meridian_subscriptions"))
        left, down = kill_majority(servers)
        others = [region for region in range(regions) if f"bench-{region}" not in down]
        sample = list(itertools.product(others, range(min(SAMPLE, count // regions))))

        def served(prefix: str) -> int:
            tries = [clients.submit(is_served, servers.ports[left[device % len(left)]], region,
                                    f"{prefix}{device}", servers.http_ports[left[0]])
                     for region, device in sample]
            return sum(one.result() for one in tries)

        regions_down, counts = regions - len(others), [served(""), served("new-")]
        cells = [f"{stored // nodes:,}", str(regions_down), str(len(down) - regions_down),
                 *(f"{count} of {len(sample)}" for count in counts)]
        return cells, min(counts) == len(sample)
