"""Devices, quotas and QoS 2 on nodes that lack the replicas of their shards."""

import itertools
import json
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from fleet_api import yard
from light_fleet import configure_cluster
from plain_node import Node, until
from tenant_fleet import PASSWORD, PROVIDER_TOKEN, WAIT_S, Api, Client, add_tenant, add_user

QUOTA_EXCEEDED = 0x97
RETAINED_MAX = 6
# "tku" has no shard of its own, so each node stores its devices.
REGIONS = ["hel", "osl", "tku"]
SECTIONS = f"""
[auth]
api_token = "{PROVIDER_TOKEN}"
[geo]
offline_grace = "1s"
[limits]
max_retained_per_user = {RETAINED_MAX}
"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    """The first node stores the regions, and the other two store none."""
    roles = ["share", "sessions", "sessions"]
    folder = tmp_path_factory.mktemp("devices")
    brokers = configure_cluster(folder, roles, ["hel", "osl", "acme:hel"], 1, SECTIONS)
    nodes = [Node(**vars(broker)) for broker in brokers]
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        api = Api(nodes[0], PROVIDER_TOKEN)
        api.done("PUT", "fences/yard", yard())
        add_user(api, "ann")
        add_tenant(api, "acme", "acme:hel", devices=2)
        add_user(api, "van@acme")
        for node, user in itertools.product(nodes, ["ann", "van@acme"]):
            until(lambda node=node, user=user: is_admitted(node, user))
        yield nodes
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def is_admitted(node: Node, user: str) -> bool:
    with Client(node, user) as client:
        return bool(client.code == 0)


class Van:
    """Enters the yard with each even fix, and leaves it with each odd one."""

    def __init__(self, name: str) -> None:
        self.name, self.count, self.begun_s = name, 0, int(time.time()) - 3000

    def next_fix(self, region: str) -> tuple[str, str]:
        fix = {"ts": (self.begun_s + 30 * self.count) * 1000, "lat": 60 + self.count % 2 / 100,
               "lon": 25}
        self.count += 1
        return f"gps/{region}/{self.name}/position", json.dumps(fix)

    def drive(self, client: Client, region: str) -> None:
        assert client.publish(*self.next_fix(region)) == 0


def alerts(watcher: Client, kind: str) -> list[dict[str, Any]]:
    found = [json.loads(one.payload) for one in list(watcher.messages)]
    return sorted((one for one in found if one["type"].startswith(kind)), key=lambda one: one["ts"])


def watch(node: Node, device: str) -> Client:
    watcher = Client(node, "ann")
    assert watcher.subscribe(f"geo/+/{device}/alert/#") == 1
    return watcher


def assert_one_alert_for_each_fix(watcher: Client, van: Van) -> None:
    until(lambda: len(alerts(watcher, "geofenceE")) >= van.count)
    expected = [["geofenceEnter", "geofenceExit"][at % 2] for at in range(van.count)]
    assert [one["type"] for one in alerts(watcher, "geofenceE")] == expected


def searches(node: Node) -> float:
    lines = Api(node, PROVIDER_TOKEN).call("GET", "/metrics").text.splitlines()
    name = 'meridian_shard_questions_total{question="devices"}'
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def test_only_the_first_fix_of_a_device_costs_a_search(nodes: list[Node]) -> None:
    van, before = Van("steady"), searches(nodes[1])
    with watch(nodes[2], van.name) as watcher, Client(nodes[1], "ann") as first, \
            Client(nodes[1], "ann") as second:
        van.drive(first, "hel")
        searched = searches(nodes[1])
        assert searched > before
        for client in [first, second] * 5:
            van.drive(client, "hel")
        topic, payload = van.next_fix("hel")
        message = {"topic": topic, "payload": payload, "qos": 1}
        Api(nodes[1], PROVIDER_TOKEN).done("POST", "publish", message)
        assert searches(nodes[1]) == searched
        assert_one_alert_for_each_fix(watcher, van)


def test_a_device_keeps_one_state_whichever_node_has_moved_it(nodes: list[Node]) -> None:
    van = Van("restless")
    with ExitStack() as stack:
        watcher = stack.enter_context(watch(nodes[1], van.name))
        clients = [stack.enter_context(Client(node, "ann")) for node in nodes]
        # In the second turn, each node remembers a place that the device has left.
        for shift, _turn, at in itertools.product(range(3), range(2), range(3)):
            van.drive(clients[at], REGIONS[(at + shift) % 3])
        assert_one_alert_for_each_fix(watcher, van)


def test_fixes_that_are_sent_without_waiting_keep_their_order(nodes: list[Node]) -> None:
    van = Van("hasty")
    with watch(nodes[0], van.name) as watcher, Client(nodes[1], "ann") as client, \
            Client(nodes[2], "ann") as other:
        van.drive(client, "hel")
        van.drive(other, "osl")
        regions = ["hel"] * 5 + ["osl"] * 3 + ["tku", "hel", "osl", "osl"]
        for region in regions:
            client.paho.publish(*van.next_fix(region), 1)
        assert [client.acks.get(timeout=WAIT_S).value for _ in regions] == [0] * len(regions)
        assert_one_alert_for_each_fix(watcher, van)


def test_a_node_that_remembers_a_deleted_device_does_not_create_it_twice(nodes: list[Node]) -> None:
    van = Van("reborn")
    with Client(nodes[1], "ann") as remembering, Client(nodes[2], "ann") as other:
        Van(van.name).drive(remembering, "hel")
        Api(nodes[0], PROVIDER_TOKEN).done("DELETE", f"devices/{van.name}")
        with watch(nodes[0], van.name) as watcher:
            van.drive(other, "osl")
            van.drive(remembering, "hel")
            assert_one_alert_for_each_fix(watcher, van)


def test_a_tenant_has_no_more_devices_than_its_limit(nodes: list[Node]) -> None:
    vans = [Van(f"van-{number}") for number in range(3)]
    with Client(nodes[1], "van@acme") as first, Client(nodes[2], "van@acme") as second:
        for van in vans[:2]:
            van.drive(first, "acme:hel")
        assert first.publish(*vans[2].next_fix("acme:hel")) == QUOTA_EXCEEDED
        # Devices that exist need no room, though this node has never seen them.
        for van in vans[:2]:
            van.drive(second, "acme:hel")


def test_the_retained_messages_of_a_user_count_over_all_shards(nodes: list[Node]) -> None:
    topics = [f"cmd/{REGIONS[at % 3]}/note-{at}" for at in range(RETAINED_MAX)]
    with Client(nodes[1], "ann") as client:
        for topic in topics:
            assert client.publish(topic, "kept", retain=True) == 0
        assert client.publish("cmd/hel/further", "kept", retain=True) == QUOTA_EXCEEDED
        assert client.publish(topics[0], "replaced", retain=True) == 0
        assert client.publish(topics[1], "", retain=True) == 0
        assert client.publish("cmd/hel/further", "kept", retain=True) == 0


def text(value: str) -> bytes:
    return len(value).to_bytes(2, "big") + value.encode()


def exchange(connection: socket.socket, first_byte: int, body: bytes) -> bytes:
    """Sends a short packet of MQTT 3.1.1, and returns the answer."""
    connection.sendall(bytes([first_byte, len(body)]) + body)
    answer = b""
    while len(answer) < 4:
        received = connection.recv(4 - len(answer))
        assert received, "the broker has closed the connection"
        answer += received
    return answer


def resume(node: Node) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", node.tcp), WAIT_S)
    connect = text("MQTT") + b"\x04\xc0\x00\x00" + text("once") + text("ann") + text(PASSWORD)
    assert exchange(connection, 0x10, connect)[3] == 0
    return connection


def test_a_qos_2_publication_is_completed_through_other_nodes(nodes: list[Node]) -> None:
    header = text("cmd/osl/door") + b"\x00\x07"
    pubrec, pubcomp = b"\x50\x02\x00\x07", b"\x70\x02\x00\x07"
    with Client(nodes[0], "ann") as watcher:
        assert watcher.subscribe("cmd/osl/door") == 1
        with resume(nodes[1]) as connection:
            assert exchange(connection, 0x34, header + b"open") == pubrec
        with resume(nodes[2]) as connection:
            assert exchange(connection, 0x3C, header + b"open") == pubrec
        with resume(nodes[1]) as connection:
            assert exchange(connection, 0x62, b"\x00\x07") == pubcomp
            # Unless the shard has released the identifier, it takes this for a duplicate.
            assert exchange(connection, 0x34, header + b"close") == pubrec
        watcher.wait_for("close")
        assert [one.payload for one in watcher.messages] == [b"open", b"close"]


def test_a_device_is_offline_when_its_last_connection_ends(nodes: list[Node]) -> None:
    """One connection ends after the device has left its shard. The other one ends with its node."""
    van = Van("vanishing")
    with watch(nodes[0], van.name) as watcher, Client(nodes[2], "ann") as with_node:
        with Client(nodes[1], "ann") as closed:
            van.drive(closed, "hel")
            van.drive(with_node, "osl")
            nodes[2].kill()
            nodes[2].start()
            closed.paho.socket().shutdown(socket.SHUT_RDWR)
        until(lambda: alerts(watcher, "deviceOffline"))
        assert [one["region"] for one in alerts(watcher, "deviceOffline")] == ["osl"]
