"""A condition needs a fresh position; a job can be counted first; a command can be withdrawn."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from conftest import Broker
from fleet_api import WAIT_S, call, done, drive, get, running, until
from test_jobs import listening, states
from test_paho import Peer

Fix = dict[str, Any]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    with running(tmp_path_factory.mktemp("conditions"), 1) as [node]:
        yield node


def fix(ago_s: float, north_m: float = 0, speed: float | None = 0, **more: Any) -> Fix:
    return {"ts": int(1000 * (time.time() - ago_s)), "lat": 60 + north_m / 111_195, "lon": 25,
            "speed_mps": speed} | more


def send(peer: Peer, device: str, *messages: Fix | list[Fix]) -> None:
    for message in messages:
        peer.publish(f"gps/hel/{device}/position", json.dumps(message), 1)


def park(node: Broker, device: str, north_m: float = 0) -> None:
    """The device has stopped an hour ago, and has not been connected since."""
    peer = Peer(node, device, "5.0")
    send(peer, device, fix(4000, north_m), fix(3600, north_m))
    peer.leave()


def add(node: Broker, condition: str, **members: Any) -> str:
    job = {"name": "lock", "only_while": [condition]} | members
    return str(done(node, "POST", "jobs", job)["id"])


def expect_waits(node: Broker, job: str, expected: dict[str, str]) -> None:
    """Compares reasons and states, when the devices that should get the command have it."""
    sent = {device for device, state in expected.items() if state == "delivered"}
    until(lambda: all(states(node, job)[device] == "delivered" for device in sent))
    devices = get(node, f"jobs/{job}/devices")["data"]
    assert {one["device"]: one.get("waiting_for", one["state"]) for one in devices} == expected


def sleeping(node: Broker, device: str) -> None:
    peer = Peer(node, device, "3.1.1", clean=False)
    peer.subscribe(f"cmd/hel/{device}/#", 1)
    peer.leave()
    until(lambda: not get(node, f"clients/{device}")["connected"])


def test_only_a_vehicle_that_stands_and_says_so_is_locked(node: Broker) -> None:
    way = [fix(2000 - 400 * step, 8800 * step, 22) for step in range(6)]
    cases: dict[str, tuple[list[Any], str]] = {
        "oldest-first": ([fix(2500), *way], "parked"),
        "newest-first": ([*way[::-1], fix(2500)], "parked"),
        "one-message": ([way], "parked"),
        "still-uploading": ([fix(2500)], "current_position"),
        "clock-behind": ([fix(601), fix(600)], "current_position"),
        "clock-ahead": ([fix(0), fix(-900, 0, 22)], "usable_position"),
        "clock-set-back": ([fix(-100), fix(-60, 0, 22)], "usable_position"),
        "rolled": ([fix(0, 80, 8, ignition=True)], "parked"),
        "rolled-without-speed": ([fix(0, 80, None)], "parked"),
        "tunnel": ([fix(0, 0, 22)], "parked"),
        "held-back": ([fix(1), fix(0, 5, 5)], "parked"),
        "outlier": ([fix(1), fix(0, 17_000, 22)], "usable_position"),
        "no-fix": ([fix(1), fix(0, valid=False)], "usable_position"),
        "silent": ([], "position"),
        "stands": ([fix(0)], "delivered"),
        "stands-without-speed": ([fix(0, 3, None)], "delivered"),
        "stands-newest-first": ([fix(0), fix(900), fix(1800)], "delivered"),
        "stands-clock-ahead": ([fix(-90)], "delivered"),
        "stands-clock-unset": ([fix(0, ts=86_400)], "delivered"),
    }
    others = {"away": "connection", "reconnected": "position"}
    for device in *cases, *others:
        park(node, device)
    before = Peer(node, "reconnected", "5.0")
    send(before, "reconnected", fix(0))
    job = add(node, "parked", devices=[*cases, *others])
    peers = {device: listening(node, device) for device in cases}
    before.leave()
    time.sleep(2)
    peers["reconnected"] = listening(node, "reconnected")
    for device, (messages, _) in cases.items():
        send(peers[device], device, *messages)
    expected = {device: result for device, (_, result) in cases.items()} | others
    expect_waits(node, job, expected)
    for device, peer in peers.items():
        assert peer.messages.qsize() == (expected[device] == "delivered"), device
        peer.client.disconnect()
    done(node, "POST", f"jobs/{job}/cancel")


def test_inside_and_moving_need_a_new_position_too(node: Broker) -> None:
    yard_m = 111_195
    cases = {
        "mute": ([], "position", "position"),
        "has-left": ([fix(0, yard_m + 900, 9)], "inside", "delivered"),
        "repeats": ([fix(0, yard_m, 22)], "usable_position", "moving"),
        "has-halted": ([fix(0, yard_m + 300)], "delivered", "moving"),
    }
    for device in cases:
        park(node, device, yard_m)
    target = {"near": [25, 61], "radius_m": 500}
    inside, moving = (add(node, condition, target=target) for condition in ("inside", "moving"))
    peers = {device: listening(node, device) for device in cases}
    for device, case in cases.items():
        send(peers[device], device, *case[0])
    expect_waits(node, inside, {device: case[1] for device, case in cases.items()})
    expect_waits(node, moving, {device: case[2] for device, case in cases.items()})
    for peer in peers.values():
        peer.client.disconnect()


def test_a_command_in_a_session_waits_for_a_new_position_after_the_reconnect(node: Broker) -> None:
    park(node, "dozer")
    sleeping(node, "dozer")
    drive(node, "dozer", 60)
    job = add(node, "parked", devices=["dozer"], wait_for_connection=False)
    until(lambda: states(node, job) == {"dozer": "queued"})
    peer = Peer(node, "dozer", "3.1.1", clean=False)
    send(peer, "dozer", fix(0, 0, 22))
    until(lambda: states(node, job) != {"dozer": "queued"})
    assert peer.messages.empty()
    send(peer, "dozer", fix(-1))
    assert peer.message(WAIT_S).topic == "cmd/hel/dozer/lock"
    until(lambda: get(node, f"jobs/{job}")["state"] == "completed")
    peer.leave()


def test_a_command_that_one_of_two_clients_has_got_is_not_sent_again(node: Broker) -> None:
    park(node, "double")
    device = listening(node, "double")
    device.client.manual_ack_set(True)
    send(device, "double", fix(0))
    # This connection is newer than the position, so it withholds the command.
    time.sleep(1)
    workshop = Peer(node, "workshop", "5.0")
    workshop.subscribe("cmd/hel/double/#", 1)
    job = add(node, "parked", devices=["double"], wait_for_connection=False)
    command = device.message(WAIT_S)
    device.silent(4)
    device.client.ack(command.mid, 1)
    until(lambda: states(node, job) == {"double": "delivered"})
    for peer in device, workshop:
        peer.leave()


def test_a_withdrawn_command_never_arrives_and_a_sent_one_is_not_withdrawn(node: Broker) -> None:
    def command(name: str) -> str:
        return f"{path}/{done(node, 'POST', path, {'name': name})['id']}/withdraw"

    path = "devices/sleeper/commands"
    drive(node, "sleeper", 63)
    without_session = command("blink")
    sleeping(node, "sleeper")
    wrong, right = command("stop"), command("ring")
    withdrawn = done(node, "POST", wrong)
    assert withdrawn["state"] == "withdrawn" and done(node, "POST", wrong) == withdrawn
    node.kill()
    node.start()
    peer = Peer(node, "sleeper", "3.1.1", clean=False)
    assert peer.message(WAIT_S).topic == "cmd/hel/sleeper/ring"
    until(lambda: get(node, path)["data"][0]["state"] == "delivered")
    peer.client.manual_ack_set(True)
    unacknowledged = command("open")
    assert peer.message(WAIT_S).topic == "cmd/hel/sleeper/open"
    for late in without_session, right, unacknowledged:
        status, problem = call(node, "POST", late)
        assert status == 409 and "too late" in problem["detail"]
    peer.leave()
    until(lambda: not get(node, "clients/sleeper")["connected"])
    assert call(node, "POST", unacknowledged)[0] == 409
    assert call(node, "POST", f"{path}/none/withdraw")[0] == 404


def test_a_command_that_a_second_client_has_got_is_not_withdrawn(node: Broker) -> None:
    path = "devices/twice/commands"
    drive(node, "twice", 64)
    sleeping(node, "twice")
    peer = Peer(node, "new-modem", "5.0")
    peer.subscribe("cmd/hel/twice/#", 0)
    sent = done(node, "POST", path, {"name": "stop"})
    assert peer.message(WAIT_S).topic == "cmd/hel/twice/stop"
    assert call(node, "POST", f"{path}/{sent['id']}/withdraw")[0] == 409
    peer.leave()


def test_the_provider_reaches_and_counts_tenants_only_in_named_regions(own_broker: Broker) -> None:
    node = own_broker
    done(node, "PUT", "users/root", {"password": "secret-1", "role": "admin"})
    done(node, "PUT", "tenants/zeta", {"regions": ["zeta:hel"]}, "root")
    both = {"regions": ["hel", "zeta:hel"]}
    done(node, "PUT", "users/desk", {"password": "secret-1", "role": "dispatcher"} | both, "root")
    for device, region in ("own", "hel"), ("theirs", "zeta:hel"):
        drive(node, device, 60, region=region, user="root")
        done(node, "PUT", f"vehicles/{device}?region={region}",
             {"group": "North", "name": device.title()}, "root")
    for target in {"group": "North"}, {"bbox": [24, 59, 26, 61]}:
        for user, more, expected in [("root", {}, ["own"]), ("desk", {}, ["own"]),
                                     ("root", both, ["own", "theirs"])]:
            body = {"name": "lock", "target": target} | more
            job = done(node, "POST", "jobs", body, user)["id"]
            devices = get(node, f"jobs/{job}/devices", user)["data"]
            assert [one["device"] for one in devices] == expected
            assert [one["name"] for one in devices] == [device.title() for device in expected]
            assert done(node, "POST", "jobs/preview", body, user) == {"devices": len(expected)}
    assert call(node, "POST", "jobs?dry_run=true", body, "root")[0] in (400, 422)
    assert len(get(node, "jobs", "root")["data"]) == 6
