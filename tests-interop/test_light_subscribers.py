"""Subscribers of a node without replicas lose nothing, and get nothing twice or out of order."""

import json
import queue
import re
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import paho.mqtt.client as mqtt
import pytest
from conftest import Broker
from fleet_api import WAIT_S, done, get, until, yard
from light_fleet import light_cluster
from paho_loop import stop_loop


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Broker]]:
    """The last node stores no region."""
    roles = ["share", "share", "share", "sessions"]
    with light_cluster(tmp_path_factory.mktemp("subscribers"), roles) as started:
        yield started


class Client:
    """A client of MQTT 3.1.1 that does not reconnect. With a name, its session is persistent."""

    def __init__(self, node: Broker, name: str = "") -> None:
        self.messages: list[mqtt.MQTTMessage] = []
        self.acks: queue.Queue[Any] = queue.Queue()
        self.paho = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean_session=not name,
                                reconnect_on_failure=False)
        self.paho.on_connect = lambda *event: self.acks.put(event[3])
        self.paho.on_subscribe = lambda *event: self.acks.put(event[3][0])
        self.paho.on_message = lambda *event: self.messages.append(event[2])
        self.paho.connect("127.0.0.1", node.tcp, 600)
        self.paho.loop_start()
        assert not self.acks.get(timeout=WAIT_S).is_failure

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.paho.disconnect()
        stop_loop(self.paho)

    def subscribe(self, topic_filter: str, qos: int = 1) -> None:
        self.paho.subscribe(topic_filter, qos)
        assert not self.acks.get(timeout=WAIT_S).is_failure

    def publish(self, topic: str, payload: object, qos: int = 1, retain: bool = False) -> None:
        sent = self.paho.publish(topic, json.dumps(payload), qos, retain)
        sent.wait_for_publish(WAIT_S)
        assert sent.is_published()

    def received(self) -> list[Any]:
        assert self.paho.is_connected()
        return [json.loads(message.payload) for message in list(self.messages)]

    def wait_for(self, count: int) -> list[Any]:
        until(lambda: len(self.received()) >= count)
        return self.received()


class Counter(threading.Thread):
    """Publishes 1, 2, 3 and so on as retained messages. `last` is acknowledged."""

    def __init__(self, client: Client, topic: str) -> None:
        super().__init__(daemon=True)
        self.client, self.topic, self.last = client, topic, 0
        self.stopped = threading.Event()

    def run(self) -> None:
        while not self.stopped.wait(0.002):
            self.client.publish(self.topic, self.last + 1, retain=True)
            self.last += 1

    def go_on(self, *subscribers: Client) -> None:
        """Waits until the subscribers have messages that are not published yet."""
        goal = self.last + 10
        until(lambda: all(goal in subscriber.received() for subscriber in subscribers))


@contextmanager
def counted(node: Broker, topic: str) -> Iterator[tuple[Counter, list[Client]]]:
    """Yields a counter with a first subscriber. In the end, each subscriber in the list must have
    all numbers from its first one on."""
    with Client(node) as publisher:
        counter, subscribers = Counter(publisher, topic), [Client(node)]
        subscribers[0].subscribe(topic)
        counter.start()
        try:
            counter.go_on(*subscribers)
            yield counter, subscribers
            counter.go_on(*subscribers)
        finally:
            counter.stopped.set()
            counter.join()
        assert subscribers[0].received()[0] == 1
        for subscriber in subscribers:
            with subscriber:
                until(lambda subscriber=subscriber: counter.last in subscriber.received())
                numbers = subscriber.received()
                assert numbers == list(range(numbers[0], counter.last + 1))


def join(node: Broker, counter: Counter, name: str = "", qos: int = 1) -> Client:
    """A further subscriber. Its first message is not older than the last acknowledged one."""
    subscriber, acknowledged = Client(node, name), counter.last
    subscriber.subscribe(counter.topic, qos)
    assert subscriber.wait_for(1)[0] >= acknowledged
    return subscriber


def source_of(shard: str, nodes: list[Broker]) -> Broker:
    """The node that sends the events of `shard` to the light node, while there are some."""
    def served(node: Broker) -> str | None:
        metrics = node.get("/metrics")
        line = re.search(f'meridian_events_served_total{{shard="{shard}"}} .*', metrics)
        return line and line[0]

    def changed() -> list[Broker]:
        before = [served(node) for node in nodes]
        time.sleep(0.1)
        return [node for node, was in zip(nodes, before, strict=True) if served(node) != was]

    return until(changed)[0]


def following_source(shard: str, nodes: list[Broker]) -> Broker | None:
    """The source of `shard`, unless it leads the shard or may soon. The loss of a leader leaves
    the outcome of fixes unknown, and their publisher is disconnected."""
    source = source_of(shard, nodes)
    status = next(one for one in get(source, "shards")["data"] if one["shard"] == shard)
    follows = status["settled"] and status["leader"] not in (None, nodes.index(source) + 1)
    return source if follows else None


def fix(second: int, lat: float, begun_s: int = int(time.time()) - 3000) -> dict[str, Any]:
    return {"ts": (begun_s + second) * 1000, "lat": lat, "lon": 25}


def test_retained_messages_come_in_pages_from_all_shards(nodes: list[Broker]) -> None:
    topics = [f"cmd/{region}/page/{at}" for region in ["hel", "osl", "tku"] for at in range(150)]
    with Client(nodes[0]) as publisher:
        sent = [publisher.paho.publish(topic, "1", 1, True) for topic in topics]
        until(lambda: all(message.is_published() for message in sent))
    for name in ["", "pages"]:
        with Client(nodes[3], name) as subscriber:
            subscriber.subscribe("cmd/+/page/#")
            subscriber.wait_for(len(topics))
            assert sorted(message.topic for message in subscriber.messages) == sorted(topics)


def test_a_session_that_comes_from_another_node_gets_only_new_events(nodes: list[Broker]) -> None:
    with Client(nodes[0]) as device:
        with Client(nodes[0], "traveller") as subscriber:
            subscriber.subscribe("geo/osl/tram/position", 0)
            device.publish("gps/osl/tram/position", fix(0, 50))
            subscriber.wait_for(1)
        with Client(nodes[3], "traveller") as subscriber:
            device.publish("gps/osl/tram/position", fix(60, 50.01))
            assert subscriber.wait_for(1)[0]["lat"] == 50.01


@pytest.mark.parametrize("area", ["bbox/24,59.996,26,60.004", "circle/25,60,500", "fence/yard"])
def test_an_area_has_the_devices_of_other_nodes(nodes: list[Broker], area: str) -> None:
    van = area.split("/")[0]
    done(nodes[3], "PUT", "fences/yard", yard())
    with Client(nodes[0]) as device, Client(nodes[3]) as subscriber:
        device.publish(f"gps/hel/{van}/position", fix(0, 60))
        subscriber.subscribe(f"$geo/{area}/geo/+/{van}/position")

        def inside() -> dict[str, float]:
            newest = {change["region"]: change for change in subscriber.received()}
            return {region: change["lat"] for region, change in newest.items()
                    if change["change"] != "left"}

        until(lambda: inside() == {"hel": 60})
        for at, (region, lat) in enumerate([("hel", 60.002), ("osl", 59.998), ("osl", 60.01)], 1):
            device.publish(f"gps/{region}/{van}/position", fix(60 * at, lat))
            expected = {region: lat} if lat < 60.004 else {}
            until(lambda expected=expected: inside() == expected)


def test_a_replica_comes_and_goes_under_its_subscribers(nodes: list[Broker]) -> None:
    light = nodes[3]
    with counted(light, "cmd/hel/roles") as (counter, subscribers):
        for role, in_use in [("all", 3), ("sessions", 1)]:
            done(light, "POST", f"nodes/4/copies/{role}")
            subscribers.append(join(light, counter))
            until(lambda in_use=in_use: light.metric('meridian_replicas{state="in_use"}') == in_use)
            subscribers.append(join(light, counter))
            counter.go_on(*subscribers)


def test_the_source_is_paused(nodes: list[Broker]) -> None:
    light = nodes[3]
    with counted(light, "cmd/hel/paused") as (counter, subscribers), Client(light) as device, \
            Client(light) as watcher:
        subscribers += [join(light, counter, "queued"), join(light, counter, "direct", 0)]
        watcher.subscribe("gps/hel/bus/position")
        source = until(lambda: following_source("hel", nodes[:3]))
        source.process.send_signal(signal.SIGSTOP)
        try:
            # Each second fix changes nothing, and is in no log.
            fixes = [fix(60 * (at // 2) + at % 2, 55 + at // 2 / 100) for at in range(10)]
            for one in fixes:
                device.publish("gps/hel/bus/position", one)
            counter.go_on(*subscribers)
            assert watcher.wait_for(len(fixes)) == fixes
        finally:
            source.process.send_signal(signal.SIGCONT)


def test_the_source_is_killed(nodes: list[Broker]) -> None:
    light = nodes[3]
    until(lambda: all(member["up"] for member in get(light, "nodes")["data"]))
    with counted(light, "cmd/osl/killed") as (counter, subscribers):
        until(lambda: following_source("osl", nodes[:3])).kill()
        counter.go_on(*subscribers)
