"""The balance of shards by their load, the automatic split, and the advice."""

import json
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import paho.mqtt.client as mqtt
from conftest import Broker
from fleet_api import done, get, until
from light_fleet import light_cluster
from paho_loop import stop_loop

REGIONS = ["hel", "osl", "tku", "oul"]
# Enough for a split, and too few for another one.
DEVICES = 120


@contextmanager
def driving(node: Broker, regions: list[str], devices: int) -> Iterator[None]:
    """Sends up to 100 positions a second to each of `regions`."""
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
    client.reconnect_delay_set(1, 1)
    client.connect("127.0.0.1", node.tcp)
    client.loop_start()
    stopped = threading.Event()

    def drive() -> None:
        for turn in range(30_000):
            fix = json.dumps({"ts": int(time.time() * 1000), "lat": 60, "lon": 25})
            for region in regions:
                client.publish(f"gps/{region}/{region}-{turn % devices}/position", fix)
            if stopped.wait(0.01):
                return

    driver = threading.Thread(target=drive)
    driver.start()
    try:
        yield
    finally:
        stopped.set()
        driver.join()
        client.disconnect()
        stop_loop(client)


def leaders(node: Broker) -> dict[str, int]:
    """The leader of each shard; empty while one of them moves."""
    shards = get(node, "shards")["data"]
    is_settled = all(shard["settled"] for shard in shards)
    return {shard["shard"]: shard["leader"] for shard in shards} if is_settled else {}


def even_load(node: Broker, busy: list[str]) -> Any:
    """The load, when it shows the busy regions and no move is left."""
    load = get(node, "cluster/load")
    rates = {shard["shard"]: shard["fixes_per_s"] or 0 for shard in load["shards"]}
    return load if load["even"] and all(rates[region] > 0 for region in busy) else None


def test_busy_shards_are_spread_over_the_nodes_unless_an_operator_has_placed_them(tmp_path):
    with light_cluster(tmp_path, ["share"] * 2, REGIONS, 1, 'balance = "1s"\n') as nodes:
        node = nodes[0]
        until(lambda: even_load(node, []))
        placed = until(lambda: leaders(node))
        # One of the two nodes has two of the four regions.
        busy = max(([name for name in REGIONS if placed[name] == number] for number in (1, 2)),
                   key=len)[:2]
        pinned, free = busy
        home = placed[pinned]
        done(node, "POST", f"shards/{pinned}/transfer/{home}")
        with driving(node, busy, devices=5):
            until(lambda: leaders(node).get(free) == 3 - home)
            load = until(lambda: even_load(node, busy))
            assert until(lambda: leaders(node))[pinned] == home
            assert load["balancing"]
            assert [one["copies"] for one in load["nodes"]] == ["share", "share"]
            assert load["advice"][0]["code"] == "add_node"
        assert "Moving a replica" in "".join((one.folder / "log").read_text() for one in nodes)
        assert all(get(one, f"positions/{free}-0")["lat"] == 60 for one in nodes)


def test_a_busy_shard_is_split_and_a_busy_region_without_a_shard_is_named(tmp_path):
    settings = 'balance = "1s"\nsplit_above = "10/s"\n'
    with light_cluster(tmp_path, ["all"], ["hel"], 1, settings) as [node]:
        command = [os.environ["MERIDIAN_BIN"], "cluster", "status", "--api",
                   f"http://127.0.0.1:{node.http}"]
        with driving(node, ["hel", "oulu"], DEVICES):
            until(lambda: b"`meridian region add oulu`" in subprocess.check_output(command))
            until(lambda: [region["state"] for region in get(node, "regions")["data"]]
                  == ["active", "active"])
        assert [region["region"] for region in get(node, "regions")["data"]] == ["hel", "hel#8"]
        assert not get(node, "cluster/load")["balancing"]
