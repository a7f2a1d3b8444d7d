"""A session begins in the shard of its region and stays there, also while the nodes disagree."""

from collections.abc import Iterator
from contextlib import contextmanager
from queue import Queue
from typing import Any

import paho.mqtt.client as mqtt
import pytest
from conftest import Broker
from fleet_api import WAIT_S, call, done, get, until
from light_fleet import light_cluster
from paho_loop import stop_loop

ADMIN, PASSWORD = "admin", "secret-1"
MORE = '[auth]\nallow_anonymous = true\n[geo.regions]\n"bus-*" = "osl"\n'
KEYS = '[sharding]\nsessions_by_region = true\nclient_region = "^(?<region>[a-z]+)[.]"'
EARLIER = ["hel.early", "bus-early"]


@contextmanager
def connected(node: Broker, name: str, user: str = "", resumes: bool = False) -> Iterator[Any]:
    """Yields the client of a persistent session. Its user data is the queue of its payloads."""
    acks: Queue[Any] = Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, False, Queue(),
                         reconnect_on_failure=False)
    if user:
        client.username_pw_set(user, PASSWORD)
    client.on_connect = lambda *event: acks.put((event[3].value, event[2].session_present))
    client.on_subscribe = lambda *event: acks.put(event[3])
    client.on_message = lambda _, payloads, message: payloads.put(message.payload)
    client.connect("127.0.0.1", node.tcp, 600)
    client.loop_start()
    try:
        assert acks.get(timeout=WAIT_S) == (0, resumes)
        if not resumes:
            client.subscribe(f"cmd/+/{name}", 1)
            acks.get(timeout=WAIT_S)
        yield client
    finally:
        client.disconnect()
        stop_loop(client)


def command(node: Broker, name: str) -> None:
    done(node, "POST", "publish", {"topic": f"cmd/hel/{name}", "qos": 1, "payload": "go"}, ADMIN)


def sessions(node: Broker) -> dict[str, int]:
    return {one["shard"]: one["sessions"] for one in get(node, "shards", ADMIN)["data"]}


def begin(node: Broker, name: str, user: str = "") -> list[str]:
    """Begins a session, and returns the shards that have one more."""
    before = sessions(node)
    with connected(node, name, user):
        return [shard for shard, count in sessions(node).items() if count > before[shard]]


def put_user(nodes: list[Broker], name: str, **fields: Any) -> None:
    done(nodes[0], "PUT", f"users/{name}", {"password": PASSWORD} | fields, ADMIN)
    stored = get(nodes[0], f"users/{name}", ADMIN)
    until(lambda: call(nodes[1], "GET", f"users/{name}", user=ADMIN) == (200, stored))


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Broker]]:
    """A cluster with sessions, whose first node has then got the keys."""
    folder, regions = tmp_path_factory.mktemp("homes"), ["hel", "osl", "acme:north"]
    with light_cluster(folder, ["all"] * 2, regions, more=MORE) as started:
        first = started[0]
        done(first, "PUT", f"users/{ADMIN}", {"password": PASSWORD, "role": "admin"})
        for name in EARLIER:
            assert begin(first, name) == ["default-0"]
            command(first, name)
        first.kill()
        file = first.folder / "meridian.toml"
        file.write_text(file.read_text().replace("[sharding]", KEYS))
        first.start()
        yield started


@pytest.mark.parametrize("name", EARLIER)
def test_an_earlier_session_keeps_its_messages(nodes: list[Broker], name: str) -> None:
    with connected(nodes[0], name, resumes=True) as client:
        assert client.user_data_get().get(timeout=WAIT_S) == b"go"


@pytest.mark.parametrize(("name", "home"), [("hel.van", "hel"), ("bus-1", "osl"),
                                            ("mars.van", "default-0"), ("van", "default-0")])
def test_a_node_without_the_keys_finds_a_session(nodes: list[Broker], name: str, home: str) -> None:
    assert begin(nodes[0], name) == [home]
    command(nodes[0], name)
    with connected(nodes[1], name, resumes=True) as client:
        assert client.user_data_get().get(timeout=WAIT_S) == b"go"


def test_a_tenant_with_one_region_has_its_sessions_there(nodes: list[Broker]) -> None:
    done(nodes[0], "PUT", "tenants/acme", {"regions": ["acme:north"]}, ADMIN)
    put_user(nodes, "fleet@acme")
    assert begin(nodes[0], "bus-2", "fleet@acme") == ["acme:north"]


def test_a_new_region_of_a_user_counts_when_its_session_has_ended(nodes: list[Broker]) -> None:
    put_user(nodes, "driver", role="viewer", regions=["hel"])
    assert begin(nodes[0], "cab", "driver") == ["hel"]
    put_user(nodes, "driver", role="viewer", regions=["osl"])
    with (connected(nodes[1], "cab", "driver", resumes=True) as first,
          connected(nodes[0], "cab", "driver", resumes=True)):
        until(lambda: not first.is_connected())
    done(nodes[0], "DELETE", "clients/cab?end_session=true", user=ADMIN)
    assert begin(nodes[0], "cab", "driver") == ["osl"]
