"""Commands to devices, and their fates, with real clients."""

from pathlib import Path
from typing import Any

import pytest
from conftest import Broker
from fleet_api import WAIT_S, call, done, drive, get, running, until
from test_paho import Peer


def send(node: Broker, device: str, name: str, **more: Any) -> dict[str, Any]:
    return done(node, "POST", f"devices/{device}/commands", {"name": name, **more})


def fates(node: Broker, device: str) -> dict[str, str]:
    return {one["name"]: one["state"] for one in get(node, f"devices/{device}/commands")["data"]}


@pytest.mark.parametrize("version", ["3.1.1", "5.0"])
def test_only_the_puback_of_the_device_delivers_a_command(own_broker: Broker, version: str) -> None:
    node = own_broker
    drive(node, "van", 60)
    office, device = Peer(node, "office", version), Peer(node, "modem-1", version)
    office.subscribe("cmd/#", 1)
    device.subscribe("cmd/+/van/#", 1)
    device.client.manual_ack_set(True)
    assert not send(node, "van", "lock", payload="rear door")["has_session"]
    send(node, "van", "ring")
    lock, ring = device.message(WAIT_S), device.message(WAIT_S)
    assert (lock.topic, lock.payload) == ("cmd/hel/van/lock", b"rear door")
    # The node reads the PUBACKs of the office before this publication.
    office.message(WAIT_S), office.message(WAIT_S)
    office.publish("office/done", "", 1)
    device.client.ack(ring.mid, 1)
    until(lambda: fates(node, "van")["ring"] == "delivered")
    assert fates(node, "van")["lock"] == "queued"

    topic = lock.properties.ResponseTopic if version == "5.0" else "gps/hel/van/answer/lock"
    device.publish(topic, "locked", 1)
    until(lambda: fates(node, "van") == {"ring": "delivered", "lock": "answered"})
    assert [one["answer"] for one in get(node, "devices/van/commands")["data"]] == [None, "locked"]
    for peer in office, device:
        peer.leave()


def test_an_answer_counts_only_from_a_region_of_the_device(own_broker: Broker) -> None:
    node = own_broker
    drive(node, "van", 60, seconds_ago=60)
    for name in "lock", "ring", "wake":
        send(node, "van", name)
    drive(node, "van", 60.001, region="oulu")
    until(lambda: get(node, "devices/van")["region"] == "oulu")
    client = Peer(node, "modem-1", "5.0")
    for region, name in ("turku", "lock"), ("hel", "ring"), ("oulu", "wake"):
        client.publish(f"gps/{region}/van/answer/{name}", "done", 1)
    until(lambda: fates(node, "van")["wake"] == "answered")
    assert fates(node, "van") == {"lock": "queued", "ring": "answered", "wake": "answered"}
    client.leave()


def test_wrong_commands_are_refused_and_the_last_twenty_are_kept(own_broker: Broker) -> None:
    drive(own_broker, "van", 60)
    for body, field in [({"name": "a/b"}, "/name"), ({"name": ""}, "/name"),
                        ({"name": "a", "payload": "x" * 1001}, "/payload"),
                        ({"name": "a", "expires_in_s": 0}, "/expires_in_s")]:
        assert call(own_broker, "POST", "devices/van/commands", body)[1]["field"] == field
    assert call(own_broker, "POST", "devices/bus/commands", {"name": "a"})[0] == 404
    ids = [send(own_broker, "van", "ring")["id"] for _ in range(22)]
    kept = get(own_broker, "devices/van/commands")["data"]
    assert [one["id"] for one in kept] == sorted(ids, reverse=True)[:20]


def test_a_command_waits_for_its_device_and_outlives_the_node_that_took_it(tmp_path: Path) -> None:
    with running(tmp_path, 3) as nodes:
        drive(nodes[0], "van", 60)
        device = Peer(nodes[0], "van", "3.1.1", clean=False)
        device.subscribe("cmd/hel/van/#", 1)
        device.leave()
        send(nodes[0], "van", "ring", expires_in_s=1)
        assert send(nodes[0], "van", "lock")["has_session"]
        until(lambda: fates(nodes[0], "van") == {"ring": "expired", "lock": "queued"})
        nodes[0].kill()
        until(lambda: all(shard["leader"] in (2, 3) for shard in get(nodes[1], "shards")["data"]))
        device = Peer(nodes[1], "van", "3.1.1", clean=False)
        assert device.message(WAIT_S).topic == "cmd/hel/van/lock"
        until(lambda: fates(nodes[2], "van") == {"ring": "expired", "lock": "delivered"})
        device.publish("gps/hel/van/answer/lock", "locked")
        nodes[0].start()
        until(lambda: fates(nodes[0], "van") == {"ring": "expired", "lock": "answered"})
        device.leave()
