"""Jobs: one command to many devices, with real clients."""

import json
import math
import os
import random
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from conftest import Broker, configure
from fleet_api import WAIT_S, call, done, drive, get, running, until, yard
from tenant_fleet import add_tenant, provider_of_node
from test_paho import Peer
from test_vehicles import meridian

RADIUS_M = 3000


def distance_m(lon: float, lat: float) -> float:
    """From 25° E, 60° N, by the haversine formula."""
    across = math.cos(math.radians(60)) * math.cos(math.radians(lat))
    half = (math.sin(math.radians(lat - 60) / 2) ** 2
            + across * math.sin(math.radians(lon - 25) / 2) ** 2)
    return 2 * 6_371_008.8 * math.asin(math.sqrt(half))


def states(node: Broker, job: str, user: str = "") -> dict[str, str]:
    return {one["device"]: one["state"] for one in get(node, f"jobs/{job}/devices", user)["data"]}


def listening(node: Broker, device: str, region: str = "hel") -> Peer:
    """A device whose session ends with its connection."""
    peer = Peer(node, device, "5.0")
    peer.subscribe(f"cmd/{region}/{device}/#", 1)
    return peer


def stand(peer: Peer, device: str, lat: float) -> bool:
    """Reports a speed of 0. Returns whether the device has got a command."""
    fix = {"ts": int(1000 * time.time()), "lat": lat, "lon": 25, "speed_mps": 0}
    peer.publish(f"gps/hel/{device}/position", json.dumps(fix), 1)
    return not peer.messages.empty()


def connect_fleet(node: Broker) -> tuple[dict[str, Peer], list[str]]:
    """Returns devices with persistent sessions, and the names of those in the circle."""
    chance, peers, inside = random.Random(37), {}, []
    for number in range(60):
        lon, lat = 25 + chance.uniform(-0.06, 0.06), 60 + chance.uniform(-0.03, 0.03)
        # Models of the earth differ by less than this.
        if abs(distance_m(lon, lat) - RADIUS_M) < 0.01 * RADIUS_M:
            continue
        name = f"van-{number}"
        peers[name] = Peer(node, name, "3.1.1", clean=False)
        fix = {"ts": int(time.time()), "lat": lat, "lon": lon}
        peers[name].publish(f"gps/hel/{name}/position", json.dumps(fix), 1)
        if distance_m(lon, lat) < RADIUS_M:
            inside.append(name)
    return peers, inside


def leaders(node: Broker) -> dict[str, int | None]:
    """The leader of each group, as node 3 knows it."""
    (own,) = (one for one in get(node, "nodes")["data"] if one["id"] == 3)
    return {group["group"]: group["leader"] for group in own["groups"]}


def make_leader(node: Broker, number: int) -> None:
    """Lets a node lead the meta group, which runs the jobs, and the shard of the commands."""
    for group in "hel", "meta":
        done(node, "POST", f"shards/{group}/transfer/{number}")
    until(lambda: leaders(node)["hel"] == leaders(node)["meta"] == number)


def published(node: Broker) -> Counter[str]:
    """The topics that the session of the office has kept, which has never got a message before."""
    done(node, "POST", "publish", {"topic": "cmd/hel/office/end", "qos": 1})
    office, topics = Peer(node, "office", "3.1.1", clean=False), Counter[str]()
    while (topic := office.message(WAIT_S).topic) != "cmd/hel/office/end":
        topics[topic] += 1
    office.leave()
    return topics


def test_each_device_in_an_area_gets_a_command_once_while_leaders_are_killed(
        tmp_path: Path) -> None:
    with running(tmp_path, 3) as nodes:
        # The clients are on the node that is never killed.
        node = nodes[2]
        office = Peer(node, "office", "3.1.1", clean=False)
        office.subscribe("cmd/hel/+/recall", 1)
        office.subscribe("cmd/hel/office/end", 1)
        office.leave()
        peers, inside = connect_fleet(node)
        assert 20 < len(inside) < len(peers) - 10
        for name in peers.keys() - set(inside):
            peers[name].subscribe(f"cmd/hel/{name}/#", 1)
        drive(node, "asleep", 60.001)
        drive(node, "late", 60.1, seconds_ago=600)
        for lat, seconds_ago in (60.2, 400), (60.205, 350):
            drive(node, "driver", lat, seconds_ago)
        for name in "late", "driver":
            peers[name] = Peer(node, name, "3.1.1", clean=False)
            peers[name].subscribe(f"cmd/hel/{name}/#", 1)
        lock = done(node, "POST", "jobs", {
            "name": "lock", "target": {"bbox": [24, 60.19, 26, 60.3]}, "only_while": ["parked"]})
        recall = done(node, "POST", "jobs", {
            "name": "recall", "payload": "to the depot", "include_later": True,
            "target": {"near": [25, 60], "radius_m": RADIUS_M}})
        assert states(node, recall["id"]) == dict.fromkeys([*inside, "asleep"], "waiting")

        # Half of the devices subscribe before each kill, which follows their first command.
        for number, wave in (1, inside[::2]), (2, inside[1::2]):
            make_leader(node, number)
            for name in wave:
                peers[name].client.subscribe(f"cmd/hel/{name}/#", 1)
            for name in wave:
                peers[name].ack("subscribe")
            deadline = time.monotonic() + WAIT_S
            while all(peers[name].messages.empty() for name in wave):
                assert time.monotonic() < deadline
                time.sleep(0.002)
            nodes[number - 1].kill()
            print(f"at the kill of node {number}:", get(node, f"jobs/{recall['id']}")["totals"])
            until(lambda dead=number: not {dead, None} & set(leaders(node).values()))
            nodes[number - 1].start()
        until(lambda: get(node, f"jobs/{recall['id']}")["totals"]["delivered"] == len(inside))

        assert get(node, "devices/driver")["motion"] == "moving"
        assert states(node, lock["id"]) == {"driver": "waiting"}
        # Another node knows that the device is connected.
        until(lambda: get(nodes[0], f"jobs/{lock['id']}/devices")["data"][0]["waiting_for"]
              in ("position", "current_position"))
        assert peers["driver"].messages.empty() and peers["late"].messages.empty()
        # The leaders that have got its earlier positions are gone, so only the speed tells.
        until(lambda: stand(peers["driver"], "driver", 60.205))
        drive(node, "late", 60.002)
        asleep = listening(nodes[0], "asleep")
        command = asleep.message(WAIT_S)
        assert (command.topic, command.payload) == ("cmd/hel/asleep/recall", b"to the depot")
        asleep.publish(command.properties.ResponseTopic, "coming", 1)
        receivers = dict.fromkeys([*inside, "late"], "delivered") | {"asleep": "answered"}
        until(lambda: states(nodes[1], recall["id"]) == receivers)
        until(lambda: states(nodes[1], lock["id"]) == {"driver": "delivered"})
        until(lambda: get(nodes[0], f"jobs/{lock['id']}")["state"] == "completed")

        assert published(node) == {f"cmd/hel/{name}/recall": 1 for name in receivers}
        assert asleep.messages.empty()
        for name, peer in peers.items():
            got = list(peer.messages.queue)
            wanted = "lock" if name == "driver" else "recall" if name in receivers else None
            assert {one.topic for one in got} == ({f"cmd/hel/{name}/{wanted}"} if wanted else set())
            # MQTT itself repeats a message, with DUP, if a connection ends before its PUBACK.
            assert sum(not one.dup for one in got) <= 1, name
        for peer in asleep, *peers.values():
            peer.client.disconnect()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    """A node with users, two devices in the fence `yard`, and one of another region there."""
    node = configure(tmp_path_factory.mktemp("jobs"))
    users = [("root", "admin"), ("hel", "dispatcher", "--region", "hel"), ("eye", "viewer")]
    for user, *role in users:
        meridian(node, "user", "add", user, "--file", "users.toml")
        meridian(node, "user", "role", user, *role, "--file", "users.toml")
    with open(node.folder / "meridian.toml", "a") as config:
        config.write('[auth]\nusers_file = "users.toml"\nallow_anonymous = true\n')
    node.start()
    try:
        done(node, "PUT", "fences/yard", yard(), "root")
        for device, region in ("bus", "hel"), ("van", "hel"), ("far", "oulu"):
            drive(node, device, 60, region=region, user="root")
        yield node
    finally:
        node.kill()


def job_command(node: Broker, *arguments: str) -> str:
    api = ["--api", f"127.0.0.1:{node.http}", "--api-user", "hel"]
    return subprocess.check_output([os.environ["MERIDIAN_BIN"], "job", *arguments, *api], text=True,
                                   env=os.environ | {"MERIDIAN_PASSWORD": "secret-1"})


def test_a_job_follows_its_group_until_it_is_cancelled(node: Broker) -> None:
    bus, van = listening(node, "bus"), listening(node, "van")
    for device in "bus", "far":
        done(node, "PUT", f"vehicles/{device}", {"group": "North"}, "root")
    job = json.loads(job_command(node, "add", "ring", "--group", "North", "--include-later",
                                 "--json"))["id"]
    assert bus.message(WAIT_S).topic == "cmd/hel/bus/ring"
    bus.publish("gps/hel/bus/answer/ring", "rung", 1)
    until(lambda: states(node, job, "hel") == {"bus": "answered"})
    (command,) = get(node, "devices/bus/commands", "eye")["data"]
    assert (command["job"], command["by"], command["answer"]) == (job, "hel", "rung")
    for device in "gone", "off":
        drive(node, device, 61, user="root")
    for device in "van", "gone", "off":
        done(node, "PUT", f"vehicles/{device}", {"group": "North"}, "root")
    expected = {"bus": "answered", "van": "delivered", "gone": "waiting", "off": "waiting"}
    until(lambda: states(node, job, "hel") == expected)

    assert "unsent: 2 of 4" in job_command(node, "cancel", job)
    done(node, "DELETE", "devices/gone", user="root")
    assert f"{job}\tring\tcancelled" in job_command(node, "list")
    assert "\trung\t" in job_command(node, "show", job, "--state", "answered")
    assert "no job was added; devices: 3." in job_command(node, "add", "ring", "--group", "North",
                                                          "--dry-run")
    off = listening(node, "off")
    job_command(node, "add", "wake", "--device", "off")
    # The older job would have come first.
    assert off.message(WAIT_S).topic == "cmd/hel/off/wake"
    assert states(node, job, "hel") == {"bus": "answered", "van": "delivered", "off": "unsent"}
    for peer in bus, van, off:
        peer.leave()


def test_a_condition_holds_a_command_back_and_a_gateway_needs_no_device(node: Broker) -> None:
    for device in "left", "stays":
        drive(node, device, 62, seconds_ago=600, user="root")
    gateway = Peer(node, "gateway", "5.0")
    gateway.subscribe("cmd/+/+/open", 1)
    job = {"name": "open", "target": {"near": [25, 62], "radius_m": 100}}
    inside = done(node, "POST", "jobs", job | {"only_while": ["inside"]}, "hel")["id"]
    brief = done(node, "POST", "jobs", job | {"name": "shut", "expires_in_s": 1}, "hel")["id"]
    drive(node, "left", 62.01, user="root")
    done(node, "POST", "jobs", job | {"payload": "now", "wait_for_connection": False}, "hel")
    first = gateway.message(WAIT_S)
    assert (first.topic, first.payload) == ("cmd/hel/stays/open", b"now")
    until(lambda: get(node, f"jobs/{brief}", "hel")["state"] == "expired")
    assert states(node, brief, "hel") == {"left": "unsent", "stays": "unsent"}
    assert call(node, "POST", f"jobs/{brief}/cancel", user="hel")[0] == 409
    peers = [listening(node, "left"), listening(node, "stays")]
    stand(peers[0], "left", 62.01)
    stand(peers[1], "stays", 62)
    until(lambda: states(node, inside, "hel") == {"left": "waiting", "stays": "delivered"})
    assert job_command(node, "show", inside, "--state", "waiting").endswith("\tinside\n")
    for peer in gateway, *peers:
        peer.leave()


def test_later_devices_count_for_the_limit_of_a_tenant(tmp_path: Path) -> None:
    def devices() -> int:
        return sum(job["totals"]["devices"] for job in acme.get("jobs")["data"])

    with provider_of_node(tmp_path) as provider:
        acme = add_tenant(provider, "acme", "acme:hel")
        job = {"name": "ring", "target": {"bbox": [24, 59, 26, 61]}, "include_later": True}
        for _ in range(5):
            acme.done("POST", "jobs", job)
        for number in range(2001):
            provider.report("acme:hel", f"van-{number}")
        until(lambda: devices() >= 10_000)
        # Jobs of this size search in every third round.
        time.sleep(5)
        assert devices() == 10_000


def test_roles_regions_and_limits_refuse_jobs_and_changes_are_audited(node: Broker) -> None:
    in_yard = {"name": "stop", "target": {"fence": "yard"}}
    own, wide = (done(node, "POST", "jobs", in_yard, user)["id"] for user in ("hel", "root"))
    assert states(node, own, "eye").keys() == {"bus", "van"}
    assert states(node, wide, "eye").keys() == {"bus", "van", "far"}
    assert wide not in [job["id"] for job in get(node, "jobs", "hel")["data"]]
    for user, method, path, status in [
        ("hel", "GET", f"jobs/{wide}", 404), ("hel", "GET", f"jobs/{wide}/devices", 404),
        ("hel", "POST", f"jobs/{wide}/cancel", 404), ("eye", "POST", f"jobs/{own}/cancel", 403),
        ("eye", "POST", "jobs", 403), ("hel", "GET", f"jobs/{own}/devices?state=lost", 422),
        ("hel", "POST", f"jobs/{own}/cancel", 200),
    ]:
        assert call(node, method, path, user=user)[0] == status, (user, method, path)
    audit = {(one["user"], one["action"], one["object"], one["result"])
             for one in get(node, "audit", "root")["data"]}
    assert {("hel", "job.add", own, "done"), ("hel", "job.cancel", own, "done"),
            ("eye", "job.cancel", own, "refused")} <= audit

    wrong: list[tuple[dict[str, Any], int, str]] = [
        ({}, 422, "/target"), ({"target": {}}, 422, "/target"),
        ({"devices": ["bus", "far"]}, 404, "/devices/1"),
        ({"devices": ["bus"] * 10_001}, 422, "/devices"),
        ({"devices": ["bus"], "include_later": True}, 422, "/include_later"),
        ({"devices": ["bus"], "only_while": ["parked", "moving"]}, 422, "/only_while"),
        ({"devices": ["bus"], "name": "a/b"}, 422, "/name"),
        ({"devices": ["far"], "regions": ["oulu"]}, 403, "/regions"),
        ({"devices": ["far"], "regions": ["*"]}, 403, "/regions"),
        ({"target": {"fence": "none"}}, 404, "/target/fence"),
        ({"target": {"near": [25, 60]}}, 422, "/target/radius_m"),
        ({"target": {"near": [25, 91], "radius_m": 5}}, 422, "/target/near"),
        ({"target": {"bbox": [24, 61, 26, 60]}}, 422, "/target/bbox"),
    ]
    for body, status, field in wrong:
        refused = call(node, "POST", "jobs", {"name": "a"} | body, "hel")
        assert (refused[0], refused[1]["field"]) == (status, field), body
    assert [call(node, "POST", "jobs", in_yard, "hel")[0] for _ in range(20)][-1] == 409
    for job in get(node, "jobs", "root")["data"]:
        call(node, "POST", f"jobs/{job['id']}/cancel", user="root")
