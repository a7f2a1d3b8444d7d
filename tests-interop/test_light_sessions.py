"""Sessions in the shards of regions, on nodes without their replicas.

Each shard has one replica, so that two nodes are enough. The tests share one cluster.
"""

import re
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest
import test_consumer_backlogs as backlogs
from conftest import Broker
from fleet_api import WAIT_S, call, done, drive, get, until
from light_fleet import configure_cluster
from test_light_subscribers import Client
from test_session_regions import ADMIN, PASSWORD, connected, put_user

QUEUED_MAX, SESSIONS_MAX = 20, 12
MORE = (f'balance = "off"\n[limits]\nmax_queued = {QUEUED_MAX}\n'
        'max_events = 1000\nmax_unread_bytes = "10KB"\n'
        f'max_sessions_per_user = {SESSIONS_MAX}\n'
        '[auth]\nallow_anonymous = true\n[geo.regions]\n"hel-*" = "hel"\n"osl-*" = "osl"\n')


def held(node: Broker) -> int:
    """The number of subscriptions in the sessions that a node holds."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http}/metrics", timeout=WAIT_S) as page:
        return int(re.findall(r"^meridian_subscriptions (\d+)", page.read().decode(), re.M)[0])


def place(nodes: list[Broker], group: str, number: int) -> None:
    """Moves the only replica of a group to the node with this number."""
    def is_there() -> bool:
        found = [(node["id"], one) for node in get(nodes[0], "nodes")["data"]
                 for one in node.get("groups") or []
                 if one["group"] == group and one["has_replica"]]
        if not found or any(list(one["voters"]) != [str(number)] for _, one in found):
            call(nodes[0], "POST", f"shards/{group}/move/{3 - number}/{number}")
            return False
        return group in ("meta", "default-0") or [at for at, _ in found] == [number]
    until(is_there)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Broker]]:
    """The second node has hel, and the first one leads all other groups."""
    folder = tmp_path_factory.mktemp("sessions")
    started = configure_cluster(folder, ["share"] * 2, ["hel", "osl"], 1, MORE)
    try:
        for node in started:
            file = node.folder / "meridian.toml"
            text = file.read_text().replace("[sharding]", "[sharding]\nsessions_by_region = true")
            file.write_text(text)
            node.launch()
        for node in started:
            node.wait_until_ready()
        done(started[0], "POST", "nodes/2/accept")
        for group, number in [("hel", 2), ("osl", 1), ("default-0", 1), ("meta", 1)]:
            place(started, group, number)
        yield started
    finally:
        for node in started:
            if node.process:
                node.kill()


def leave(node: Broker, name: str, topic_filter: str) -> None:
    """Leaves an offline session with one subscription."""
    with Client(node, name) as client:
        client.subscribe(topic_filter)
    until(lambda: not get(node, f"clients/{name}")["connected"])


def publish(node: Broker, topic: str, count: int) -> list[Any]:
    with Client(node) as client:
        for number in range(count):
            client.publish(topic, number)
    return list(range(count))


def test_a_node_holds_a_session_only_while_it_serves_the_client(nodes: list[Broker]) -> None:
    leave(nodes[0], "hel-van", "cmd/hel/hel-van/#")
    until(lambda: [held(node) for node in nodes] == [0, 1])
    sent = publish(nodes[0], "cmd/hel/hel-van/go", 3)
    until(lambda: get(nodes[0], "clients/hel-van")["queued_messages"] == 3)
    [listed] = get(nodes[0], "clients?search=hel-van")["data"]
    assert (listed["home"], listed["subscriptions"]) == ("hel", ["cmd/hel/hel-van/#"])
    with Client(nodes[0], "hel-van") as first:
        assert first.wait_for(3) == sent
        with Client(nodes[1], "hel-van"):
            until(lambda: not first.paho.is_connected())
    done(nodes[0], "DELETE", "clients/hel-van?end_session=true")
    until(lambda: [held(node) for node in nodes] == [0, 0])


@pytest.mark.parametrize("root", ["cmd", "news"])
def test_a_leader_without_the_home_fills_a_queue_to_its_limit(nodes: list[Broker],
                                                              root: str) -> None:
    name, topic = f"hel-{root}", f"{root}/osl/all"
    leave(nodes[1], name, topic)
    sent = publish(nodes[0], topic, QUEUED_MAX + 5)
    until(lambda: get(nodes[0], f"clients/{name}")["lost_events"] == 5)
    with Client(nodes[1], name) as client:
        assert client.wait_for(QUEUED_MAX) == sent[:QUEUED_MAX]


def test_the_messages_of_a_member_go_to_one_in_another_region(nodes: list[Broker]) -> None:
    leave(nodes[1], "hel-member", "$share/all/work")
    sent = publish(nodes[0], "work", 10)
    with Client(nodes[1], "osl-member") as other:
        other.subscribe("$share/all/work")
        done(nodes[0], "DELETE", "clients/hel-member?end_session=true")
        assert sorted(other.wait_for(10)) == sent


def test_commands_are_withdrawn_and_erased_without_the_replica(nodes: list[Broker]) -> None:
    node = nodes[0]
    drive(node, "hel-cab", 60)
    leave(node, "hel-cab", "cmd/hel/hel-cab/#")
    sent = [done(node, "POST", "devices/hel-cab/commands", {"name": name}) for name in "ab"]
    assert all(command["has_session"] for command in sent)
    done(node, "POST", f"devices/hel-cab/commands/{sent[1]['id']}/withdraw")
    assert get(node, "clients/hel-cab")["queued_messages"] == 1
    done(node, "DELETE", "devices/hel-cab")
    assert get(node, "clients/hel-cab")["queued_messages"] == 0


def test_clients_stay_connected_while_the_replica_moves(nodes: list[Broker]) -> None:
    with Client(nodes[0], "hel-a") as first, Client(nodes[1], "hel-b") as second:
        sent = []
        for client in first, second:
            client.subscribe("cmd/hel/moving")
        for number in 1, 2:
            place(nodes, "hel", number)
            sent += publish(nodes[0], "cmd/hel/moving", 5)
            assert first.wait_for(len(sent)) == second.wait_for(len(sent)) == sent


def test_other_regions_go_on_while_one_has_no_majority(nodes: list[Broker]) -> None:
    leave(nodes[1], "hel-waits", "cmd/osl/osl-old")
    leave(nodes[1], "osl-old", "cmd/osl/osl-old")
    for node in nodes:
        node.kill()
    # After its start, the node knows none of the sessions in hel.
    nodes[0].start()
    for name in "osl-old", "osl-new":
        with Client(nodes[0], name) as device:
            device.subscribe(f"cmd/osl/{name}")
            assert publish(nodes[0], f"cmd/osl/{name}", 3) == device.wait_for(3)
    nodes[1].start()
    with Client(nodes[1], "hel-waits") as client:
        assert client.wait_for(3) == [0, 1, 2]


def test_a_lost_home_stops_no_group_and_keeps_only_its_quota_of_events(nodes: list[Broker]) -> None:
    group, count = "$share/lost/geo/osl/+/position", 20_000
    backlogs.Client(nodes[1], "hel-reader", "gps/osl/+/note", backlogs.LOST).leave()
    behind = backlogs.Client(nodes[1], "hel-worker", group)
    backlogs.publish(nodes[0], backlogs.fixes("osl", range(16)))
    backlogs.wait_for(nodes[0], behind.name, lag_events=16)
    nodes[1].kill()
    until(lambda: get(nodes[0], "devices")["meta"].get("missing_shards"))
    other = backlogs.Client(nodes[0], "osl-worker", group, "gps/osl/first/note")
    backlogs.publish(nodes[0], backlogs.fixes("osl", range(16, 32)))
    assert sorted(other.read(16)) == list(range(16, 32))

    # The first note goes to the lost home alone. A larger batch could fill the reader's queue with
    # references to events that are deleted later.
    backlogs.publish(nodes[0], [("gps/osl/first/note", "0")])
    assert other.read(17)[16:] == [0]
    backlogs.publish(nodes[0], backlogs.notes("osl", range(1, count)))
    until(lambda: any(one["shard"] == "osl" and one["events_first"] > 0.8 * count
                      for one in get(nodes[0], "shards")["data"]))
    nodes[1].start()
    reader = backlogs.Client(nodes[1], "hel-reader")
    # A reference that was on its way when the home died gets a notice of its own.
    backlogs.run([reader], lambda: reader.got
                 and sum(lost["count"] for lost in reader.lost) >= reader.got[0])
    assert reader.got[0] > count / 2


def test_the_quota_and_the_removal_of_a_user_cover_all_sessions(nodes: list[Broker]) -> None:
    done(nodes[0], "PUT", f"users/{ADMIN}", {"password": PASSWORD, "role": "admin"})
    put_user(nodes, "driver")
    for number in range(SESSIONS_MAX):
        with connected(nodes[0], f"hel-{number}", "driver") as client:
            client.unsubscribe(f"cmd/+/hel-{number}")
    until(lambda: not any(one["connected"] or one["subscriptions"]
                          for one in get(nodes[0], "clients?search=driver", ADMIN)["data"]))
    with pytest.raises(AssertionError), connected(nodes[0], "osl-own", "driver"):
        pass
    done(nodes[0], "DELETE", "users/driver", user=ADMIN)
    until(lambda: not get(nodes[1], "clients?search=driver", ADMIN)["data"])
