"""The messages of a publisher keep their order when their QoS changes, on each kind of node."""

import itertools
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from conftest import Broker
from light_fleet import light_cluster
from test_light_subscribers import Client

ROUNDS = 4


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Broker]]:
    """A leader, two followers, and two nodes without the replica."""
    roles = ["all", "share", "share", "sessions", "sessions"]
    with light_cluster(tmp_path_factory.mktemp("order"), roles) as started:
        yield started


@pytest.mark.parametrize("place", range(4))
def test_each_pair_of_qos_levels_arrives_in_order(nodes: list[Broker], place: int) -> None:
    pairs = list(itertools.product(range(3), repeat=2)) * ROUNDS
    sent = [[number, qos] for number, qos in enumerate(itertools.chain(*pairs))]
    topic = f"cmd/hel/order-{place}"
    with ExitStack() as clients:
        subscribers = [clients.enter_context(Client(node)) for node in nodes]
        for subscriber in subscribers:
            # At QoS 2, the library would hold a message back until its PUBREL.
            subscriber.subscribe(topic, 1)
        publisher = clients.enter_context(Client(nodes[place]))
        for number, qos in sent:
            publisher.publish(topic, [number, qos], qos)
        for at, subscriber in enumerate(subscribers):
            for first, second in itertools.combinations(subscriber.wait_for(len(sent)), 2):
                # Nothing acknowledges QoS 0, so the log may reach another node before it does.
                is_race = at != place and second[1] == 0 < first[1]
                assert first < second or is_race, f"on node {at + 1}"
