"""The work that one tenant can cause, and the quotas that tenants must not share."""

import json
import re
import time
from collections.abc import Iterator
from typing import Any

import pytest
from plain_node import until
from tenant_fleet import Api, Client, add_tenant, position, provider_of_node


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    sections = "[sharding]\ndefault_shards = 1\n[limits]\nmax_retained_per_user = 2\n"
    with provider_of_node(tmp_path_factory.mktemp("work"), sections) as api:
        yield api


@pytest.fixture(scope="module")
def acme(provider: Api) -> Api:
    return add_tenant(provider, "acme", "acme:hel")


@pytest.fixture(scope="module")
def zeta(provider: Api) -> Api:
    return add_tenant(provider, "zeta", "zeta:hel")


def circles(numbers: range, lon: float = 25) -> dict[str, Any]:
    return {"type": "FeatureCollection", "features": [
        {"type": "Feature", "id": f"f{number}", "properties": {"radius_m": 30_000},
         "geometry": {"type": "Point", "coordinates": [lon, 60]}} for number in numbers]}


def journey(count: int, first_ts: float | None = None) -> str:
    """Each position is 55 m from the last one, so the movement filter passes it."""
    first_ts = int(first_ts or time.time() - 3 * count)
    return json.dumps([{"ts": first_ts + 3 * step, "lat": 60 + step / 2000, "lon": 25}
                       for step in range(count)])


def publish(api: Api, topic: str, payload: str, retain: bool = False) -> int:
    message = {"topic": topic, "payload": payload, "qos": 1, "retain": retain}
    return api.call("POST", "publish", message).status


def metric(provider: Api, name: str) -> int:
    page = provider.call("GET", "/metrics").text
    return sum(map(int, re.findall(rf"^meridian_{name} (\d+)$", page, re.MULTILINE)))


def track(api: Api, device: str, count: int) -> list[Any]:
    path = f"devices/{device}/track?since=0&limit=10000"
    until(lambda: len(api.get(path)["data"]) >= count)
    return list(api.get(path)["data"])


def test_a_message_takes_more_entries_only_among_the_fences_of_its_own_tenant(
        provider: Api, acme: Api, zeta: Api) -> None:
    def entries_of_journey(api: Api, region: str) -> int:
        before = metric(provider, "shard_entries_total")
        assert publish(api, f"gps/{region}/van/position", journey(400)) == 204
        return metric(provider, "shard_entries_total") - before

    acme.done("PUT", "fences", circles(range(250)))
    assert entries_of_journey(zeta, "zeta:hel") < 12 < entries_of_journey(acme, "acme:hel")
    assert len(acme.get("alerts?type=geofenceEnter&device=van&limit=1000")["data"]) == 250


def test_a_message_that_comes_again_among_other_fences_counts_once(
        provider: Api, acme: Api) -> None:
    payload = journey(1300)
    for count in 10, 3:
        acme.done("PUT", "fences", circles(range(count)))
        assert publish(acme, "gps/acme:hel/bus/position", payload) == 204
    assert metric(provider, 'positions_total{result="late"}') == 0
    assert len(track(acme, "bus", 1300)) == 1300


def test_the_positions_of_a_clock_that_was_never_set_keep_their_intervals(zeta: Api) -> None:
    assert publish(zeta, "gps/zeta:hel/old/position", journey(300, first_ts=1000)) == 204
    times = [point["ts"] for point in track(zeta, "old", 300)]
    assert times == list(range(times[0], times[0] + 900_000, 3000))


def test_a_tenant_has_at_most_1000_fences_at_one_place(acme: Api, zeta: Api) -> None:
    acme.done("PUT", "fences", circles(range(1000), lon=10))
    one_more = range(1000, 1001)
    refused = acme.call("POST", "fences", circles(one_more, lon=10))
    assert refused.status == 409 and "the limit is 1000" in refused.text
    acme.done("POST", "fences", circles(one_more, lon=12))
    zeta.done("POST", "fences", circles(one_more, lon=10))


@pytest.mark.parametrize("way", ["api", "mqtt"])
def test_a_long_message_is_stored_whole_and_uses_up_the_rate(provider: Api, way: str) -> None:
    tenant = add_tenant(provider, way, f"{way}:hel", publish_rate=2)
    topic, payload = f"gps/{way}:hel/van/position", journey(200) + " " * 200_000
    if way == "api":
        assert publish(tenant, topic, payload) == 204
    else:
        with Client(provider.node, f"admin@{way}") as client:
            assert client.publish(topic, payload) == 0
    assert publish(tenant, topic, position()) == 429
    assert len(track(tenant, "van", 200)) == 200


def test_retained_messages_of_the_api_count_for_their_caller(acme: Api, zeta: Api) -> None:
    for name, api in ("acme", acme), ("zeta", zeta):
        statuses = [publish(api, f"tenants/{name}/{level}", "x", retain=True) for level in "abca"]
        assert statuses == [204, 204, 429, 204], name
    with Client(acme.node, "admin@acme") as client:
        assert client.publish("tenants/acme/c", "x", retain=True) == 0x97


def test_a_tenant_finds_its_own_data_behind_those_of_a_larger_one(acme: Api, zeta: Api) -> None:
    with Client(acme.node, "admin@acme") as client:
        for number in range(300):
            assert client.publish(f"gps/acme:hel/d{number}/position", position(lon=30)) == 0
    zeta.report("zeta:hel", "far", lon=30.1)
    for path in ("positions?near=30,60&limit=1", "positions?bbox=29,59,31,61", "devices?q=far",
                 f"positions?near=30,60&limit=1&at={int(time.time()) + 1}"):
        assert [found["device"] for found in zeta.get(path)["data"]] == ["far"], path
    topics = [message["topic"] for message in zeta.get("retained")["data"]]
    assert "geo/zeta:hel/far/position" in topics
