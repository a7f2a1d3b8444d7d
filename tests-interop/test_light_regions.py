"""Regions, the count of a tenant's devices and a file sink on a node without their replicas."""

import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
from light_fleet import configure_cluster
from plain_node import Node, until
from tenant_fleet import PROVIDER_TOKEN, Api, Client, add_tenant, add_user, position

LIGHT = 3
SECTIONS = f"""
[auth]
api_token = "{PROVIDER_TOKEN}"
[sinks.audit]
type = "file"
path = "events.ndjson"
"""


def members(api: Api, name: str) -> set[str]:
    shard = next(one for one in api.get("shards")["data"] if one["shard"] == name)
    return {*shard["voters"], *shard["learners"]}


def meta_group(light: Api) -> dict[str, Any]:
    own = until(lambda: [node for node in light.get("nodes")["data"] if node["id"] == LIGHT])
    return next(group for group in own[0]["groups"] if group["group"] == "meta")


def lead_the_meta_group(light: Api) -> None:
    until(lambda: len(meta_group(light)["voters"]) == 2)

    def leads() -> bool:
        meta = meta_group(light)
        voter = min(meta["voters"])
        step = f"transfer/{LIGHT}" if str(LIGHT) in meta["voters"] else f"move/{voter}/{LIGHT}"
        light.call("POST", f"shards/meta/{step}")
        return bool(meta["leader"] == LIGHT)

    until(leads)


@pytest.fixture(scope="module")
def light(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    """A node that stores no region, and leads the meta group."""
    roles = ["share", "share", "sessions"]
    brokers = configure_cluster(tmp_path_factory.mktemp("regions"), roles, ["hel"], 2, SECTIONS)
    nodes = [Node(**vars(broker)) for broker in brokers]
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        api = Api(nodes[-1], PROVIDER_TOKEN)
        lead_the_meta_group(api)
        add_user(api, "ann")
        yield api
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def publish(client: Client, topic: str, payload: str, retain: bool = False) -> None:
    assert client.publish(topic, payload, retain) < 0x80


def wait_for_regions(api: Api, prefix: str, count: int) -> None:
    """Waits until `count` shards begin with `prefix`, and their moves are over."""
    def are_settled() -> bool:
        found = [one for one in api.get("regions")["data"] if one["region"].startswith(prefix)]
        return len(found) == count and all(one["settled"] and one["state"] == "active"
                                           for one in found)

    until(are_settled)


def test_a_file_sink_writes_a_shard_once_while_its_replica_comes_and_goes(light: Api) -> None:
    def become(role: str) -> None:
        command = [os.environ["MERIDIAN_BIN"], "cluster", "copies", str(LIGHT), role,
                   "--api", light.node.url, "--token", light.token]
        subprocess.run(command, check=True, capture_output=True, timeout=120)

    def written() -> list[str]:
        lines = (light.node.folder / "events.ndjson").read_text().split("\n")[:-1]
        events = [json.loads(line) for line in lines]
        return [event["device"] for event in events
                if event["region"] == "hel" and event["schema"] == "meridian.position.v1"]

    def drop_replica() -> None:
        become("sessions")
        until(lambda: str(LIGHT) not in members(light, "hel"))

    with Client(light.node, "ann") as client:
        publish(client, "gps/hel/first/position", position())
        become("all")
        until(lambda: written() == ["first"])
        drop_replica()
        publish(client, "gps/hel/second/position", position())
        assert written() == ["first"]
        become("all")
        until(lambda: "second" in written())
        drop_replica()
    assert written() == ["first", "second"]
    assert light.get("sinks")["data"][0]["missed"] == 0


def test_a_region_is_added_and_split_and_its_messages_keep_their_order(light: Api) -> None:
    acme = add_tenant(light, "acme", "acme:tku")
    vans = [f"van-{number}" for number in range(12)]
    for van in vans:
        light.report("acme:tku", van)
    with Client(light.node, "ann") as live, Client(light.node, "ann", "kept", True) as kept, \
            Client(light.node, "ann") as publisher:
        assert live.subscribe("cmd/acme:tku/#") == kept.subscribe("cmd/acme:tku/#") == 1
        sent: list[bytes] = []

        def publish_until_settled(count: int) -> bool:
            for van in vans:
                sent.append(b"%d" % len(sent))
                publish(publisher, f"cmd/acme:tku/{van}", sent[-1].decode())
            found = [one for one in light.get("regions")["data"] if "tku" in one["region"]]
            return len(found) == count and all(one["settled"] for one in found)

        light.done("PUT", "regions/acme:tku")
        until(lambda: publish_until_settled(1))
        light.done("POST", "shards/acme:tku/split")
        until(lambda: publish_until_settled(2))
        publish_until_settled(2)
        until(lambda: min(len(live.messages), len(kept.messages)) >= len(sent))
        for client in (live, kept):
            for at, van in enumerate(vans):
                got = [one.payload for one in client.messages if one.topic.endswith(f"/{van}")]
                assert got == sent[at::len(vans)]

    moved = acme.get("positions?bbox=24,59,26,61")["data"]
    assert sorted(one["device"] for one in moved) == sorted(vans)
    light.report("acme:tku", "bus")
    counted = 'meridian_tenant_devices{tenant="acme"} 13\n'
    until(lambda: counted in acme.call("GET", "/metrics").text)
    usage = "tenants/acme/usage?from=2000-01-01&to=2999-12-31"
    assert until(lambda: (most := light.get(usage)["total"]["devices"]) >= 13 and most) == 13


def test_only_an_empty_region_loses_its_shard(light: Api) -> None:
    light.done("PUT", "regions/olu")
    wait_for_regions(light, "olu", 1)
    with Client(light.node, "ann") as client:
        publish(client, "cmd/olu/sign", "on", retain=True)
        refusal = light.call("DELETE", "regions/olu")
        assert refusal.status == 409 and "1 retained message" in refusal.text
        publish(client, "cmd/olu/sign", "", retain=True)
        assert client.subscribe("cmd/olu/#") == 1
        light.done("DELETE", "regions/olu")
        wait_for_regions(light, "olu", 0)
        publish(client, "cmd/olu/sign", "returned")
        client.wait_for("returned")
