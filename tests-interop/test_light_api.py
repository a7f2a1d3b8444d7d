"""The HTTP API of a node that stores no region gives the answers of a node that stores all."""

import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, NamedTuple

import pytest
from light_fleet import configure_cluster
from plain_node import Node, until
from tenant_data import HOUR_S, Fleet, add_fleets, circle, drive, wait_for_figures
from tenant_fleet import PROVIDER_TOKEN, Api, Client, position, sign_in
from tenant_requests import BOX, READS
from tenant_streams import Stream, Subscriptions

# The region otters:oulu has no shard, so the light node has one part of the devices.
REGIONS = ["otter:hel", "otter:oulu", "otters:hel", "hoster"]
COMPARED = """listAlerts listCustomerLinks listDevices getDevice listCommands explainDevice getTrack
getTrips listFigures findPositions getPosition listVehicles exportVehicles getVehicle
getReport""".split()
MORE_READS = ["devices?q=$name-secret", "devices?group=north", "devices?fence=$id",
              "devices?state=online&region=$region", "alerts?device=van", "alerts?fence=$id",
              "positions?near=60,25", f"positions?{BOX}&since=$past"]
LISTS = ["devices?", "vehicles?", "alerts?", "alerts?order=newest&", "devices/van/track?",
         f"positions?{BOX}&", "positions?near=25,60&radius_m=90000&"]


class Cluster(NamedTuple):
    full: Node
    # Their `api` is that of the light node.
    fleets: list[Fleet]

    def on_full_node(self, fleet: Fleet) -> Fleet:
        return replace(fleet, api=Api(self.full, fleet.api.token))


def add_devices(fleet: Fleet) -> None:
    for device in "van", fleet.fill_in("$only"):
        fleet.api.done("PUT", f"vehicles/{device}?region={fleet.region}",
                       {"name": fleet.secret, "group": "north" if device == "van" else "south"})
    drive(fleet)
    fleet.api.done("POST", "customer-links", {"device": "van", "region": fleet.region,
                                              "until": int(time.time() + HOUR_S) * 1000})
    fleet.chosen["past"] = str(int(time.time()) - 2 * HOUR_S)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    auth = f'[auth]\nallow_anonymous = false\napi_token = "{PROVIDER_TOKEN}"\n'
    roles = ["all", "sessions", "sessions"]
    brokers = configure_cluster(tmp_path_factory.mktemp("api"), roles, REGIONS, 3, auth)
    nodes = [Node(**vars(broker)) for broker in brokers]
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        provider = Api(nodes[1], PROVIDER_TOKEN)
        until(lambda: len(meta_group(provider)["voters"]) == 3)
        fleets = add_fleets(provider)
        for fleet in fleets:
            add_devices(fleet)
        for fleet in fleets[:2]:
            # Its history is then in two shards.
            fleet.api.report(f"{fleet.name}:hel", "rover", 60, lat=60.3)
            fleet.api.report(f"{fleet.name}:oulu", "rover", 30, lat=60.302)
        yield Cluster(nodes[0], fleets)
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def meta_group(provider: Api) -> dict[str, Any]:
    """The meta group as the light node knows it."""
    (node,) = (one for one in provider.get("nodes")["data"] if one["id"] == 2)
    (meta,) = (one for one in node["groups"] if one["group"] == "meta")
    return dict(meta)


def lasting(value: Any) -> Any:
    """Without the members that differ between two requests. A tenant's cursors are random."""
    if isinstance(value, list):
        return [lasting(one) for one in value]
    if not isinstance(value, dict):
        return value
    return {name: bool(one) if name in ("cursor", "next") else lasting(one)
            for name, one in value.items() if name != "age_s"}


def result(api: Api, method: str, path: str, body: Any = None) -> tuple[int, Any]:
    answer = api.call(method, path, body)
    return answer.status, answer.text if path.endswith(".csv") else lasting(answer.json)


def same_result(cluster: Cluster, fleet: Fleet, *request: Any) -> tuple[int, Any]:
    """The answer of both nodes. Figures and alerts may be added between two requests, so different
    answers are asked for again."""
    full = cluster.on_full_node(fleet).api
    for _ in range(50):
        light, expected = result(fleet.api, *request), result(full, *request)
        if light == expected:
            break
        time.sleep(0.2)
    assert light == expected, (fleet.name, request)
    return light


def pages(apis: list[Api], path: str) -> list[Any]:
    """All results, in short pages that the nodes give in turn."""
    found, cursor = [], ""
    for turn in range(100):
        page = apis[turn % len(apis)].get(f"{path}limit={2 + turn}{cursor}")
        found += page["data"]
        if not page["meta"]["cursor"]:
            return list(lasting(found))
        cursor = f"&cursor={page['meta']['cursor']}"
    raise AssertionError(f"{path} has no end")


def test_subscriptions_and_streams_have_the_events_of_their_tenant(cluster: Cluster) -> None:
    otter, otters, _ = cluster.fleets
    queries = ["subscription { positions { device region } }",
               "subscription { alerts { device region } }",
               'subscription { devices(q: "scout") { device region } }']
    subscriptions = Subscriptions(otter.api, queries)
    stream = Stream(otter.api, f"positions/stream?{BOX}")
    numbers = iter(range(10_000))

    def have_answered() -> bool:
        device = f"scout-{next(numbers)}"
        for fleet in otters, otter:
            fleet.api.report(fleet.region, device, lat=60.5, alarm="sos")
        return subscriptions.answered() == {0, 1, 2}

    until(have_answered)
    stream.wait_for("scout-0", "only-otter")
    for reader in subscriptions, stream:
        reader.close()
        assert not otters.is_named_in(reader.heard())


def test_a_client_follows_the_alerts_and_acknowledges_one(cluster: Cluster) -> None:
    otter, otters, _ = cluster.fleets
    cursor = otter.api.get("alerts")["meta"]["next"]
    for fleet in otters, otter:
        fleet.api.report(fleet.region, "caller", lat=60.6, alarm="sos")
    path = f"alerts?type=alarm&cursor={cursor}"
    (alert,) = until(lambda: otter.api.get(path)["data"])
    assert (alert["device"], alert["region"]) == ("caller", otter.region)
    acknowledged = f"alerts/{alert['event_id']}/acknowledged"
    assert otters.api.call("PUT", acknowledged).status == 404
    assert otter.api.done("PUT", acknowledged)["by"] == "admin@otter"


def test_a_light_leader_sends_the_commands_of_a_job(cluster: Cluster) -> None:
    otter, _, hoster = cluster.fleets

    def leads() -> bool:
        hoster.api.call("POST", "shards/meta/transfer/2")
        return bool(meta_group(hoster.api)["leader"] == 2)

    until(leads)
    for devices in {"target": {"fence": "yard"}}, {"devices": ["van", "only-otter"]}:
        wanted = {"name": "lock", "wait_for_connection": False} | devices
        job = otter.api.done("POST", "jobs", wanted)
        path = f"jobs/{job['id']}/devices"
        assert [one["device"] for one in otter.api.get(path)["data"]] == ["only-otter", "van"]
    until(lambda: len(otter.api.get("devices/van/commands")["data"]) == 2)
    parked = {"devices": ["van"], "only_while": ["parked"]}
    path = f"jobs/{otter.api.done('POST', 'jobs', wanted | parked)['id']}/devices"
    # The leader of a shard that this node lacks answers for the device.
    until(lambda: otter.api.get(path)["data"][0].get("waiting_for") != "cluster")
    foreign = {"name": "lock", "devices": ["only-otters"]}
    assert otter.api.call("POST", "jobs", foreign).status == 404


def test_no_node_reads_the_devices_of_a_job_while_they_are_away(cluster: Cluster) -> None:
    otter, _, hoster = cluster.fleets

    def asked(question: str) -> int:
        name = f'meridian_shard_questions_total{{question="{question}"}} '
        return int(hoster.api.call("GET", "/metrics").text.split(name)[1].split()[0])

    def reads_in_a_round() -> int:
        # The light node leads the jobs, and asks each shard for their ids in each round.
        rounds, reads = asked("api_job_ids"), asked("api_devices_by_key")
        until(lambda: asked("api_job_ids") > rounds + 2 * len(REGIONS))
        return asked("api_devices_by_key") - reads

    for job in otter.api.get("jobs")["data"]:
        otter.api.call("POST", f"jobs/{job['id']}/cancel")
    otter.api.done("POST", "jobs", {"name": "wake", "devices": ["van"]})
    assert any(reads_in_a_round() == 0 for _ in range(3))


def test_lists_continue_on_either_node(cluster: Cluster) -> None:
    otter = cluster.fleets[0]
    both = [otter.api, cluster.on_full_node(otter).api]
    for path in LISTS:
        def are_pages_whole(path: str = path) -> bool:
            whole = same_result(cluster, otter, "GET", f"{path}limit=1000")[1]["data"]
            return bool(whole) and pages(both, path) == whole

        until(are_pages_whole)


def test_trials_of_fences_are_equal(cluster: Cluster) -> None:
    otter = cluster.fleets[0]
    fences = {"type": "FeatureCollection", "features": [circle("new") | {"id": "new"}]}
    since = int(time.time()) - 5 * HOUR_S
    _, trial = same_result(cluster, otter, "PUT", f"fences?dry_run=true&since={since}", fences)
    assert trial["dry_run"]["affected"] == 2
    assert {one["device"] for one in trial["rehearsal"]["alerts"]} == {"van", "only-otter"}
    assert cluster.fleets[2].api.call("PUT", "tenants/hoster", {}).status == 409


def test_reads_are_equal_and_show_no_other_tenant(cluster: Cluster) -> None:
    otter, otters, hoster = cluster.fleets
    wait_for_figures(otter)
    for path in [path for name in COMPARED for path in READS[name]] + MORE_READS:
        answer = same_result(cluster, otter, "GET", otter.fill_in(path))
        assert not otters.is_named_in(str(answer)), path
    for path in [READS[name][0] for name in COMPARED]:
        same_result(cluster, hoster, "GET", hoster.fill_in(path))
        assert otters.secret not in str(result(otter.api, "GET", otters.fill_in(path))), path
    for fleet in otter, otters:
        _, track = same_result(cluster, fleet, "GET", "devices/rover/track")
        assert [one["region"].split(":")[1] for one in track["data"]] == ["hel", "oulu"]
    otter.api.done("PUT", "users/ann@otter",
                   {"password": "secret-1", "role": "viewer", "regions": ["otter:oulu"]})
    viewer = sign_in(otter.api.node, "ann@otter")
    for path in "devices", f"positions?{BOX}", "positions?near=25,60":
        assert [one["device"] for one in viewer.get(path)["data"]] == ["rover"]
    assert viewer.get("vehicles")["data"] == []


def test_a_forgotten_device_leaves_nothing_on_the_full_node(cluster: Cluster) -> None:
    otter, otters, hoster = cluster.fleets
    full = cluster.on_full_node(otter).api
    topic = "gps/otter:hel/van/position"
    otter.api.done("POST", "publish", {"topic": topic, "qos": 1, "retain": True,
                                       "payload": position(lat=60.001)})
    for device in "van", "rover":
        assert otter.api.done("DELETE", f"devices/{device}")["events"] > 0
        # The full node searches all its shards for a state, a message, an event or a row.
        assert full.call("DELETE", f"devices/{device}").status == 404
        assert full.get(f"devices/{device}/track")["data"] == []
    with Client(cluster.full, "van@otter") as client:
        client.subscribe("geo/otter:hel/van/position")
        client.subscribe("geo/otter:hel/only-otter/position")
        client.wait_for("only-otter")
        assert "/van/" not in client.heard()
    count = len(full.get("devices?limit=1000")["data"])
    assert otter.api.done("DELETE", "devices?silent_for=1ms")["devices"] == count > 0
    until(lambda: full.get("devices")["data"] == full.get("alerts")["data"] == [])
    for fleet in otters, hoster:
        assert fleet.api.get("devices/van/track")["data"]


def test_a_node_without_a_source_names_only_the_shards_of_the_caller(cluster: Cluster) -> None:
    otter, otters, _ = cluster.fleets
    cluster.full.kill()
    with otters.api.open("GET", "devices") as answer:
        assert not otter.is_named_in(answer.read().decode())
    assert otters.api.get("devices")["meta"]["missing_shards"] == ["otters:hel"]
