"""A backlog stays whole and in order while members, shards and the memory change."""

import json
import os
import select
import shutil
import subprocess
import time
from contextlib import contextmanager

import paho.mqtt.client as mqtt
import pytest
from fleet_api import WAIT_S, call, done, get, running, until
from light_fleet import light_cluster
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from test_shard_recovery import meridian

LIMITS = '[limits]\ndevice_rate = "off"\n'
LOST = "$SYS/session/lost"
DEVICES = 16
FIRST_FIX_S = 1_764_000_000


class Client:
    """Reads only inside `run`, and adds the number of each message to `got`."""

    def __init__(self, node, name, *filters, qos=1, persistent=True, got=None):
        self.node, self.name = node, name
        self.got, self.lost, answers = [] if got is None else got, [], []
        self.mqtt = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)
        self.mqtt.max_inflight_messages = 200
        self.mqtt.on_message = lambda _, __, message: self.take(message)
        self.mqtt.on_connect = self.mqtt.on_subscribe = lambda *_: answers.append(True)
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600 * persistent
        properties.ReceiveMaximum = 20
        self.mqtt.connect("127.0.0.1", node.tcp, 600, clean_start=False, properties=properties)
        if filters:
            self.mqtt.subscribe([(wanted, mqtt.SubscribeOptions(qos)) for wanted in filters])
        run([self], lambda: len(answers) == 1 + bool(filters))

    def take(self, message):
        body = json.loads(message.payload)
        if message.topic == LOST:
            # A notice includes an earlier one only if that was not acknowledged yet.
            again = {(lost["shard"], lost["first_event_id"]) for lost in body["lost"]}
            self.lost = [lost for lost in self.lost
                         if (lost["shard"], lost["first_event_id"]) not in again] + body["lost"]
        else:
            self.got.append(body if isinstance(body, int) else body["ts"] // 1000 - FIRST_FIX_S)

    def read(self, count):
        run([self], lambda: len(self.got) >= count)
        return self.got

    def leave(self):
        self.mqtt.disconnect()
        wait_for(self.node, self.name, connected=False)


def run(clients, is_done):
    """Serves the clients. The first one gets its messages before the others."""
    deadline = time.monotonic() + WAIT_S
    while not is_done():
        assert time.monotonic() < deadline, [(it.name, len(it.got), it.lost) for it in clients]
        ready = select.select([client.mqtt.socket() for client in clients], [], [], 0.05)[0]
        for client in clients:
            if client.mqtt.socket() in ready:
                client.mqtt.loop_read()
                break
        for client in clients:
            client.mqtt.loop_write()


def wait_for(node, name, **fields):
    until(lambda: fields.items() <= get(node, f"clients/{name}").items())


def publish(node, messages, qos=1):
    client = Client(node, "publisher", persistent=False)
    sent = [client.mqtt.publish(topic, payload, qos) for topic, payload in messages]
    run([client], lambda: all(message.is_published() for message in reversed(sent)))
    client.mqtt.disconnect()


def notes(region, numbers, size=0, root="gps"):
    return [(f"{root}/{region}/d{n % DEVICES}/note", str(n).ljust(size)) for n in numbers]


def fixes(region, numbers):
    return [(f"gps/{region}/{region}{n % DEVICES}/position",
             json.dumps({"ts": FIRST_FIX_S + n, "lat": 60 + n / 10_000, "lon": 25}))
            for n in numbers]


def assert_each_device_in_order(got, count):
    assert sorted(got, key=lambda n: n % DEVICES) == sorted(range(count), key=lambda n: n % DEVICES)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running(tmp_path_factory.mktemp("backlogs"), 1, LIMITS + "max_queued = 200\n") as nodes:
        yield nodes[0]


@pytest.mark.parametrize("other", ["lags", "hangs"])
def test_a_member_that_joins_gets_the_old_events_of_its_devices_first(node, other):
    group = f"$share/g/geo/{other}/+/position"
    behind = Client(node, other, group)
    publish(node, fixes(other, range(400)))
    wait_for(node, other, lag_events=400)
    joins = Client(node, f"joins-{other}", group, got=behind.got)
    publish(node, fixes(other, range(400, 480)))
    if other == "hangs":
        assert joins.read(1)[0] < DEVICES
    run([joins, behind], lambda: len(set(joins.got)) == 480)
    # Only messages that were not acknowledged in time are repeated.
    assert len(joins.got) <= 480 + 20 * (other == "hangs")
    assert_each_device_in_order(dict.fromkeys(joins.got), 480)


def test_with_max_queued_the_old_events_of_an_offline_member_move_before_its_new_ones(node):
    group = "$share/g/geo/off/+/position"
    goes, stays = Client(node, "goes", group), Client(node, "stays", group)
    publish(node, fixes("off", range(160)))
    until(lambda: get(node, "clients/goes")["lag_events"])
    goes.leave()
    publish(node, fixes("off", range(160, 320)))
    assert_each_device_in_order(stays.read(320), 320)


def test_a_replay_has_the_past_of_a_region_before_the_events_of_its_new_shards(node):
    # A replay reads ahead by bytes, and large messages of QoS 2 fill its pages in any session.
    publish(node, notes("new", range(600), 4000), qos=2)
    wanted = "$since/1h/gps/new/+/note"
    clients = [Client(node, "clean", wanted, persistent=False), Client(node, "kept", wanted, qos=2)]
    Client(node, "returns", wanted, qos=2).leave()
    for method, path, first in ("PUT", "regions/new", 600), ("POST", "shards/new/split", 632):
        done(node, method, path)
        until(lambda: all(region["settled"] for region in get(node, "regions")["data"]))
        publish(node, notes("new", range(first, first + 32)), qos=2)
    clients.append(Client(node, "returns"))
    for client in clients:
        client.read(664)
    publish(node, notes("new", range(664, 696)), qos=2)
    for client in clients:
        assert_each_device_in_order(client.read(696), 696)


@pytest.mark.parametrize("make", [fixes, notes])
def test_a_subscription_with_qos_2_is_told_its_losses(node, make):
    name = make.__name__
    Client(node, name, f"geo/{name}/+/position", f"gps/{name}/+/note", LOST, qos=2).leave()
    publish(node, make(name, range(210)), qos=2)
    wait_for(node, name, lost_events=10)
    client = Client(node, name)
    run([client], lambda: client.lost and len(client.got) == 200)
    assert sum(lost["count"] for lost in client.lost) == 10


def test_only_the_session_that_has_filled_the_memory_loses_messages(tmp_path):
    with running(tmp_path, 1, LIMITS + 'max_memory = "64MB"\n') as (node,):
        for name, wanted in ("abandoned", "cmd/old/#"), ("van", "cmd/hel/#"), ("office", "gps/#"):
            Client(node, name, wanted).leave()
        until(lambda: publish(node, notes("old", range(40), 200_000, "cmd"))
              or get(node, "clients/abandoned")["lost_events"]
              and node.metric("meridian_memory_short"))
        publish(node, notes("hel", range(20), root="cmd") + notes("hel", range(1200)))
        for name, count in ("van", 20), ("office", 1200):
            wait_for(node, name, lag_events=count, lost_events=0)
            assert Client(node, name).read(count) == list(range(count))


def test_a_restored_backup_has_the_backlog_and_max_unread_age_ends_it_with_a_notice(tmp_path):
    with running(tmp_path, 1, LIMITS + "max_events = 1000\n") as (node,):
        for name in "early", "late":
            Client(node, name, "gps/hel/+/note", LOST).leave()
        publish(node, notes("hel", range(2400)))
        code, text = meridian(node, "backup", "create", tmp_path / "backups")
        assert code == 0, text
        node.kill()
        shutil.rmtree(node.folder / "data")
        file = node.folder / "meridian.toml"
        subprocess.run([os.environ["MERIDIAN_BIN"], "backup", "restore", tmp_path / "backups",
                        "-c", file], cwd=node.folder, check=True)
        node.start()
        assert Client(node, "early").read(2400) == list(range(2400))

        node.kill()
        file.write_text(file.read_text() + 'max_unread_age = "1s"\n')
        node.start()
        wait_for(node, "late", lost_events=400)
        late = Client(node, "late")
        # The oldest events were copied, and the newest ones are within max_events.
        assert late.read(2000) == [*range(1000), *range(1400, 2400)]
        assert [lost["count"] for lost in late.lost] == [400]


def groups_of(node, number):
    members = [member for member in get(node, "nodes")["data"] if member["id"] == number]
    return {group["group"]: group for member in members for group in member.get("groups") or []}


def move(node, name, voter):
    """Returns whether one of two nodes is the only voter of a group."""
    call(node, "POST", f"shards/{name}/move/{3 - voter}/{voter}")
    group = groups_of(node, voter).get(name)
    return group and list(group["voters"]) == [str(voter)] and not group["joint"]


@contextmanager
def region_on_each_node(folder):
    with light_cluster(folder, ["share"] * 2, ["a", "b"], 1, LIMITS) as (first, second):
        for name, voter in ("meta", 1), ("default-0", 1), ("a", 1), ("b", 2):
            until(lambda name=name, voter=voter: move(first, name, voter))
        until(lambda: "Deleted the replica" in (first.folder / "log").read_text())
        yield first, second


def test_a_replay_waits_for_a_shard_while_its_client_stays_connected(tmp_path):
    with region_on_each_node(tmp_path) as (first, second):
        # The replay begins behind this backlog, and so only after the kill.
        Client(first, "office", "gps/a/+/note").leave()
        publish(first, notes("a", range(2000)) + notes("b", range(2001, 2100)))
        wait_for(first, "office", lag_events=2000)
        office = Client(first, "office", "$since/1h/gps/b/+/note")
        second.kill()
        run([office], lambda: "A replay cannot" in (first.folder / "log").read_text())
        publish(first, notes("a", [2000]))
        assert office.read(2001) == list(range(2001))
        second.start()
        assert office.read(2100) == list(range(2100))


def test_the_events_of_other_regions_go_on_while_a_shard_has_no_replica_in_reach(tmp_path):
    with region_on_each_node(tmp_path) as (first, second):
        Client(first, "office", "gps/+/+/note").leave()
        for start in range(0, 200, 50):
            publish(first, notes("ba"[start // 50 % 2], range(start, start + 50)))
        wait_for(first, "office", lag_events=200)
        second.kill()
        office = Client(first, "office")
        assert office.read(100) == [*range(50, 100), *range(150, 200)]
        wait_for(first, "office", lag_events=100)
        office.leave()
        office = Client(first, "office")
        publish(first, notes("a", [200]))
        assert office.read(1) == [200]
        second.start()
        done(second, "POST", "publish", {"topic": "gps/b/d0/note", "qos": 1, "payload": "201"})
        assert office.read(102) == [200, *range(50), *range(100, 150), 201]
