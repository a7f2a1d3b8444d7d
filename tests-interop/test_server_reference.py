"""Tests Server Reference with Eclipse Paho: in CONNACK, and in DISCONNECT when a node stops."""

import queue
import time

import paho.mqtt.client as mqtt
import pytest
from conftest import Broker, free_port
from paho_loop import stop_loop

NODES = 3
WAIT = 60


@pytest.fixture
def nodes(tmp_path):
    between = [free_port() for _ in range(NODES)]
    nodes = []
    for at in range(NODES):
        folder = tmp_path / str(at + 1)
        folder.mkdir()
        node = Broker(folder, *(free_port() for _ in range(5)))
        (folder / "meridian.toml").write_text(f"""
[node]
id = {at + 1}
data_dir = "{folder}/data"
[listeners.tcp]
bind = "127.0.0.1:{node.tcp}"
advertise = "127.0.0.1:{node.tcp}"
[listeners.ws]
bind = "127.0.0.1:{node.ws}"
[listeners.http]
bind = "127.0.0.1:{node.http}"
[cluster]
bind = "127.0.0.1:{between[at]}"
seeds = {[f"127.0.0.1:{port}" for port in between]}
bootstrap = ["127.0.0.1:{between[0]}"]
[sharding]
default_shards = 1
""")
        nodes.append(node)
    # Start all nodes first: node 1 asks the others for an existing cluster before it is ready.
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        yield nodes
    finally:
        for node in nodes:
            if node.process and node.process.poll() is None:
                node.kill()


def connect(port, version=mqtt.MQTTv5, transport="tcp"):
    acks = queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=version, client_id=f"c-{port}",
                         transport=transport)
    if transport == "websockets":
        client.ws_set_options(path="/mqtt")
    client.on_connect = lambda *a: acks.put(
        ("connect", a[3], getattr(a[4], "ServerReference", None)))
    client.on_disconnect = lambda *a: acks.put(
        ("disconnect", a[3], getattr(a[4], "ServerReference", None)))
    client.connect("127.0.0.1", port)
    client.loop_start()
    what, reason, reference = acks.get(timeout=WAIT)
    assert (what, reason.value) == ("connect", 0)
    return client, acks, reference


def leader(nodes):
    """Returns the leader of the only shard, once all nodes agree on it and all are voters."""
    deadline = time.monotonic() + WAIT
    while time.monotonic() < deadline:
        shards = [node.get("/api/v1/shards")["data"][0] for node in nodes]
        leaders = {shard["leader"] for shard in shards}
        is_agreed = len(leaders) == 1 and None not in leaders
        if is_agreed and all(len(shard["voters"]) == NODES for shard in shards):
            return leaders.pop()
        time.sleep(0.1)
    raise AssertionError("no leader")


def test_a_client_hears_of_the_node_that_leads_its_shard_and_of_the_others_when_its_node_stops(
        nodes):
    deadline = time.monotonic() + WAIT
    while True:
        # Until the cluster has placed its leaders, the leader can change.
        led_by = leader(nodes)
        references = []
        for node in nodes:
            client, _, reference = connect(node.tcp)
            client.disconnect()
            stop_loop(client)
            references.append(reference)
        address = f"127.0.0.1:{nodes[led_by - 1].tcp}"
        wanted = [None if at + 1 == led_by else address for at in range(NODES)]
        if leader(nodes) == led_by and references == wanted:
            break
        assert time.monotonic() < deadline, (led_by, references)
        time.sleep(0.5)

    other = next(at for at in range(NODES) if at + 1 != led_by)
    # Clients of MQTT 3.1.1 get no reference. Neither do clients of a kind of listener for which the
    # leader advertises no address.
    client, _, reference = connect(nodes[other].tcp, version=mqtt.MQTTv311)
    assert reference is None
    client.disconnect()
    stop_loop(client)
    client, _, reference = connect(nodes[other].ws, transport="websockets")
    assert reference is None
    client.disconnect()
    stop_loop(client)

    client, acks, _ = connect(nodes[other].tcp)
    nodes[other].process.terminate()
    what, reason, reference = acks.get(timeout=WAIT)
    stop_loop(client)
    assert (what, reason.value) == ("disconnect", 0x9C)
    first, *rest = reference.split(" ")
    rest.append(first)
    others = [f"127.0.0.1:{node.tcp}" for at, node in enumerate(nodes) if at != other]
    assert sorted(rest) == sorted(others)
    assert nodes[other].process.wait(timeout=30) == 0
