"""Compares the acknowledged positions with the history, the consumer, PostgreSQL and Kafka."""

import itertools
import re
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

import kafka
import postgres

from fleet_day.cluster import Cluster

# Bits of the time in the number that stands for a position.
TIME_BITS = 42
# A destination that lacks positions is read again, for as long as it gains some.
RETRY_DELAY_S, ATTEMPTS_MAX = 10, 30
ROWS = "select device, (extract(epoch from time) * 1000)::bigint from positions"


def key_of(device: str, ts_ms: int) -> int:
    return int(device.removeprefix("dev-")) << TIME_BITS | ts_ms


def in_history(cluster: Cluster, devices: set[int], since_ms: int) -> set[int]:
    nodes = cluster.running()

    def of_device(number: int) -> list[int]:
        path = f"/api/v1/devices/dev-{number}/track?limit=10000&since={since_ms}"
        track = cluster.servers.ask(nodes[number % len(nodes)], path)
        # To parse millions of positions would take longer than to drive them.
        return [number << TIME_BITS | int(ts) for ts in re.findall(r'"ts": ?(\d+)', track)]

    with ThreadPoolExecutor(len(nodes)) as pool:
        return set(itertools.chain.from_iterable(pool.map(of_device, devices)))


def in_postgresql(url: str) -> set[int]:
    rows = (row.split("|") for row in postgres.psql(url, ROWS).splitlines())
    return {key_of(device, int(ts_ms)) for device, ts_ms in rows}


def in_kafka(address: str) -> set[int]:
    records = kafka.keys_and_times(address, "meridian.positions")
    return {key_of(device, ts_ms) for device, ts_ms in records}


def compare(name: str, acknowledged: set[int], read: Callable[[], set[int]]) -> bool:
    """Prints how many positions a destination lacks. Returns whether it has all."""
    missing = len(acknowledged - read())
    for _ in range(ATTEMPTS_MAX if missing else 0):
        time.sleep(RETRY_DELAY_S)
        before, missing = missing, len(acknowledged - read())
        if missing in (0, before):
            break
    print(f"- {name}: {missing:,} of {len(acknowledged):,} acknowledged positions are missing")
    return missing == 0 < len(acknowledged)


def check_order(arrivals: Sequence[int]) -> bool:
    """Prints how many positions first came after a newer one of their device, and the repeats,
    which QoS 1 allows. Returns whether all were in order."""
    first_arrivals = dict.fromkeys(arrivals)
    newest: dict[int, int] = {}
    out_of_order = 0
    for key in first_arrivals:
        device = key >> TIME_BITS
        newest[device] = max(key, newest.get(device, key))
        out_of_order += key < newest[device]
    print(f"- consumer: {out_of_order:,} first arrivals are out of order for their device; "
          f"{len(arrivals) - len(first_arrivals):,} repeats")
    return out_of_order == 0
