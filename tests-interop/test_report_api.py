"""The route of reports gives each caller its own rows, and names the mistakes of a request."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest
from noon import NOON_ZONE
from plain_node import until
from tenant_data import Fleet, add_fleets
from tenant_fleet import Api, add_user, position, provider_of_node, sign_in

ROWS = {"trips": "trips", "stops": "stops", "distance": "days", "visits": "visits",
        "speeding": "speeding"}
# Minutes ago and latitudes: a stop, a trip of 11 km at 67 km/h, and a stop in the yard.
WAY = [(60, 60.1), *((50 - step, 60.1 - step / 100) for step in range(11)), (30, 60), (20, 60)]
ROAD = {"type": "Feature", "properties": {"radius_m": 3000, "speed_limit_mps": 10},
        "geometry": {"type": "Point", "coordinates": [25, 60.05]}}
# With so many vehicles, the node reads the alerts of all fleets and must select among them.
MANY = [f"bus-{number}" for number in range(21)]


def report(api: Api, kind: str, query: str = "") -> Any:
    return api.get(f"reports/{kind}?from=2020-01-01&time_zone={quote(NOON_ZONE.key)}&{query}")


def vehicles(api: Api, kind: str, query: str = "") -> set[str]:
    found = report(api, kind, query)["vehicles"]
    # The namesakes in the other fleets would add rows. A vehicle visits the road and two yards.
    assert all(len(one[ROWS[kind]]) <= (3 if kind == "visits" else 1) for one in found), found
    return {f"{one['region']}/{one['device']}" for one in found}


def devices_of(fleet: Fleet) -> set[str]:
    second = fleet.whole_id("oulu")
    others = MANY if fleet.name == "otter" else ["a,b"]
    return {f"{fleet.region}/van", *(f"{second}/{name}" for name in others)}


@pytest.fixture(scope="module")
def fleets(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Fleet]]:
    """Two tenants and the provider, on a node without `[notifications]`. All drive the same way."""
    with provider_of_node(tmp_path_factory.mktemp("reports")) as provider:
        fleets = add_fleets(provider)
        provider.done("PUT", "fences/road", ROAD)
        fixes = ",".join(position(60 * minutes, lat=lat) for minutes, lat in WAY)
        for fleet in fleets:
            fleet.api.done("PUT", f"vehicles/van?region={fleet.region}", {"group": "north"})
            for device in devices_of(fleet):
                fleet.api.done("POST", "publish", {"topic": f"gps/{device}/position", "qos": 1,
                                                   "payload": f"[{fixes}]"})
        until(lambda: vehicles(provider, "stops") == set().union(*map(devices_of, fleets)))
        yield fleets


def test_a_tenant_gets_only_its_own_rows(fleets: list[Fleet]) -> None:
    for tenant in fleets[:2]:
        own = devices_of(tenant)
        for kind in ROWS:
            assert vehicles(tenant.api, kind) == own, kind
            for other in (other for other in fleets if other is not tenant):
                assert not other.is_named_in(str(report(tenant.api, kind)))
                assert not vehicles(tenant.api, kind, f"device={other.region}/van")
                assert not vehicles(tenant.api, kind, other.fill_in("fence=$id"))
        groups = report(tenant.api, "groups")
        assert groups["vehicle_count"] == len(own)
        assert [(row["group"], row["trips"]) for row in groups["groups"]] == [
            (None, len(own) - 1), ("north", 1)]
        (van,) = report(tenant.api, "stops", "fence=yard&device=van")["vehicles"]
        assert van["stops"][0]["place"]["name"] == tenant.secret


def test_a_viewer_of_one_region_gets_only_its_rows(fleets: list[Fleet]) -> None:
    for fleet in fleets[1:]:
        add_user(fleet.api, fleet.user("ann"), role="viewer", regions=[fleet.region])
        viewer = sign_in(fleet.api.node, fleet.user("ann"))
        for kind in ROWS:
            assert vehicles(viewer, kind) == {f"{fleet.region}/van"}, kind
            assert not vehicles(viewer, kind, "device=a,b")
        assert [row["group"] for row in report(viewer, "groups")["groups"]] == ["north"]


def test_vehicles_are_chosen_by_their_exact_ids_or_their_group(fleets: list[Fleet]) -> None:
    api, vans = fleets[-1].api, {f"{fleet.region}/van" for fleet in fleets}
    assert vehicles(api, "trips", "device=van") == vehicles(api, "trips", "group=north") == vans
    assert vehicles(api, "trips", "device=hoster/van&device=oulu/a,b") == devices_of(fleets[-1])
    assert not vehicles(api, "trips", "device=v*&device=VAN")


@pytest.mark.parametrize(("path", "field"), [
    ("fuel", "kind"), ("trips?from=2026-02-30", "from"), ("trips?to=9999-12-31", "to"),
    ("trips?from=2026-02-02&to=2026-02-01", "from"), ("trips?time_zone=Mars", "time_zone"),
    ("trips?group=a&group=b", "group"), ("trips?vehicle=van", "vehicle")])
def test_a_mistake_names_its_parameter(fleets: list[Fleet], path: str, field: str) -> None:
    answer = fleets[0].api.call("GET", f"reports/{path}")
    assert (answer.status, answer.json["field"]) == (422, field)
