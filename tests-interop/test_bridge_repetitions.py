"""Retained positions that a bridge brings again with each connection."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import tenant_fleet
from conftest import Broker
from fleet_api import get, running, until
from test_bridge import Client, Mosquitto
from test_own_bridge import is_connected

GEO = """
[geo]
offline_after = "1s"
max_speed = "off"
[geo.payloads.timeless]
input = ["plain/{region}/{device}", "cars/{device}"]
[geo.payloads.timeless.fields]
lat = "/lat"
lon = "/lon"
alarm = "/alarm"
"""


def site_broker(folder: Path, lines: str) -> Mosquitto:
    """mosquitto without a bridge of its own."""
    site = Mosquitto(folder, 0, "")
    site.config.write_text(site.config.read_text().split("connection depot")[0] + lines)
    return site


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory
            ) -> Iterator[tuple[Broker, dict[str, Mosquitto]]]:
    """The node, and the other broker of each bridge."""
    folder = tmp_path_factory.mktemp
    sites = {"ours": site_broker(folder("ours"), ""),
             "lossy": site_broker(folder("lossy"), "max_qos 0\n")}
    sections = "".join(
        f'[bridges.{name}]\nurl = "mqtt://127.0.0.1:{sites[name].port}"\nprotocol = "{protocol}"\n'
        'topics_in = ["gps/#", "plain/#", "cars/#"]\n'
        for name, protocol in [("ours", "3.1.1"), ("lossy", "5.0")])
    with running(folder("node"), 1, GEO + sections) as (node,):
        sites["theirs"] = Mosquitto(folder("theirs"), node.tcp, "topic # out 1")
        for site in sites.values():
            site.start()
        yield node, sites
        for site in sites.values():
            site.stop()


def types(node: Broker, device: str) -> list[str]:
    return [alert["type"] for alert in get(node, f"alerts?device={device}&since=0")["data"]]


def fix(lat: float, **more: Any) -> str:
    return json.dumps({"ts": int(time.time() * 1000), "lat": lat, "lon": 25, **more})


@pytest.mark.parametrize("bridge", ["ours", "theirs"])
def test_a_repetition_by_a_broker_changes_nothing(brokers, bridge):
    node, site = brokers[0], brokers[1][bridge]
    topics = {f"{bridge}-1": f"gps/hel/{bridge}-1/position", f"{bridge}-2": f"plain/hel/{bridge}-2",
              f"{bridge}-3": f"cars/{bridge}-3"}
    until(lambda: is_connected(node, "ours"))
    center, trackers = Client(bridge, node.tcp, *topics.values()), Client("trackers", site.port)
    for device, topic in topics.items():
        trackers.publish(topic, fix(60, alarm="sos"), retain=True)
        until(lambda device=device: "alarm" in types(node, device))
        trackers.publish(topic, fix(60.01))
    until(lambda: len(center.received) >= 6)
    until(lambda: all(types(node, device)[-1] == "deviceOffline" for device in topics))
    before = {device: types(node, device) for device in topics}
    trackers.close()

    for _ in range(2):
        site.stop()
        count = len(center.received) + 3
        site.start()
        until(lambda count=count: len(center.received) >= count)
    assert {device: types(node, device) for device in topics} == before
    assert [get(node, f"positions/{device}")["lat"] for device in topics] == [60.01] * 3

    trackers = Client("trackers", site.port)
    for topic in topics.values():
        trackers.publish(topic, fix(60.02, alarm="sos"), retain=True)
    until(lambda: all(types(node, device).count("alarm") == 2 for device in topics))
    trackers.close()
    center.close()


def test_a_bridge_receives_from_a_broker_that_grants_only_qos_0(brokers):
    node, sites = brokers
    until(lambda: is_connected(node, "lossy"))
    tracker = Client("tracker", sites["lossy"].port)
    tracker.client.publish("gps/hel/lossy/position", fix(60, alarm="sos"))
    until(lambda: "alarm" in types(node, "lossy"))
    assert "grants only QoS 0" in (node.folder / "log").read_text()
    tracker.close()


def test_a_tracker_of_a_tenant_is_no_bridge(tmp_path):
    with tenant_fleet.provider_of_node(tmp_path, GEO) as provider:
        admin = tenant_fleet.add_tenant(provider, "acme", "acme:hel")
        tenant_fleet.add_user(admin, "van2@acme", role="admin")
        for device, user, client_id in ("van1", "admin", "van1"), ("van2", "van2", "modem"):
            topic, sos = f"gps/acme:hel/{device}/position", fix(60, alarm="sos")
            for _ in range(2):
                with tenant_fleet.Client(provider.node, f"{user}@acme", client_id) as tracker:
                    assert tracker.publish(topic, sos, retain=True) < 0x80
            # A repetition is not judged, so it has no explanation.
            path = f"devices/{device}/explain?region=acme:hel"
            until(lambda path=path: len(admin.get(path)["data"]) == 2)
