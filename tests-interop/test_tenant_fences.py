"""The fences and devices of tenants in the HTTP API and in GraphQL."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from plain_node import until
from tenant_fleet import Api, add_tenant, add_user, position, provider_of_node, sign_in


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with provider_of_node(tmp_path_factory.mktemp("fences")) as api:
        yield api


@pytest.fixture(scope="module")
def acme(provider: Api) -> Api:
    return add_tenant(provider, "acme", "acme:hel", "acme:tku", fences=2)


@pytest.fixture(scope="module")
def bolt(provider: Api) -> Api:
    return add_tenant(provider, "bolt", "bolt:hel", devices=2)


@pytest.fixture(autouse=True)
def without_fences(provider: Api) -> None:
    provider.done("PUT", "fences", collection())


def circle(fence_id: str, **properties: Any) -> dict[str, Any]:
    return {"type": "Feature", "id": fence_id, "properties": {"radius_m": 500} | properties,
            "geometry": {"type": "Point", "coordinates": [25, 60]}}


def collection(*features: dict[str, Any]) -> dict[str, Any]:
    return {"type": "FeatureCollection", "features": features}


def ids(api: Api) -> list[str]:
    return [fence["id"] for fence in api.get("fences")["data"]]


def regions_in(api: Api, fence: str) -> list[str]:
    return sorted(one["region"] for one in api.get(f"positions?fence={fence}")["data"])


def test_a_fence_without_regions_applies_only_to_its_tenant(
        provider: Api, acme: Api, bolt: Api) -> None:
    assert acme.done("PUT", "fences/yard", circle("yard"))["id"] == "acme:yard"
    assert acme.get("fences/yard") == provider.get("fences/acme:yard") == circle("acme:yard")
    # The provider puts back the text that it has read.
    provider.done("PUT", "fences/acme:yard", circle("acme:yard"))
    acme.report("acme:tku", "van")
    bolt.report("bolt:hel", "van")
    provider.report("hel", "van")
    until(lambda: acme.get("devices?fence=yard")["data"])
    assert regions_in(provider, "acme:yard") == regions_in(acme, "yard") == ["acme:tku"]
    assert bolt.get("devices/van")["fences"] == provider.get("devices/van")["fences"] == []
    hidden = bolt.call("GET", "fences/acme:yard")
    acme.done("DELETE", "fences/yard")
    assert hidden.status == 404 and hidden == bolt.call("GET", "fences/acme:yard")


def test_no_fence_of_a_tenant_gets_other_regions(provider: Api, acme: Api, bolt: Api) -> None:
    for regions in (["bolt:hel"], ["bolt:*"], ["acme:hel", "hel"], ["acme"]):
        for more in ({}, {"schedule": "never"}):
            fence = circle("acme:yard", regions=regions, **more)
            assert acme.call("PUT", "fences/yard", fence).status == 403, fence
            assert provider.call("POST", "fences", collection(fence)).status == 403, fence
    add_user(acme, "dora@acme", role="dispatcher", regions=["acme:hel"])
    dora = sign_in(acme.node, "dora@acme")
    assert dora.call("PUT", "fences/yard", circle("yard")).status == 403
    dora.done("PUT", "fences/yard", circle("yard", regions=["acme:hel"]))
    assert (ids(provider), ids(bolt)) == (["acme:yard"], [])


def test_a_tenant_replaces_its_own_fences_and_only_reads_those_of_the_provider(
        provider: Api, acme: Api, bolt: Api) -> None:
    provider.done("PUT", "fences/toll", circle("toll", regions=["acme:hel", "bolt:hel", "hel"]))
    shown = circle("toll", regions=["acme:hel"])
    assert acme.get("fences/toll") == shown
    query = {"query": "{ fences { data { feature } } }"}
    assert acme.done("POST", "graphql", query)["data"]["fences"]["data"] == [{"feature": shown}]
    assert acme.call("PUT", "fences/toll", shown).status == 403
    assert acme.call("DELETE", "fences/toll").status == 403
    with acme.open("PUT", "fences", collection(circle("a"), circle("b"))) as answer:
        tag = answer.headers["ETag"]
    listed = acme.get("fences")
    bolt.done("PUT", "fences", collection(circle("a")))
    with acme.open("GET", "fences") as answer:
        assert answer.headers["ETag"] == tag
    assert acme.get("fences") == listed
    assert acme.call("PUT", "fences/c", circle("c")).status == 409
    acme.done("PUT", "fences", collection(circle("b"), circle("c")))
    assert ids(provider) == ["acme:b", "acme:c", "bolt:a", "toll"]


def test_a_group_has_only_the_vehicles_of_the_tenant(acme: Api, bolt: Api) -> None:
    bolt.done("PUT", "vehicles/van?region=bolt:hel", {"group": "North"})
    fence = circle("yard", vehicle_groups=["North"])
    assert bolt.done("PUT", "fences/yard", fence)["warnings"] == []
    assert acme.done("PUT", "fences/yard", fence)["warnings"] == [
        'no vehicle is in the group "North"']
    # The members count for the 8 MiB of the tenant.
    note = "x" * ((8 << 20) - 2000)
    acme.done("PUT", "fences/yard", circle("yard", vehicle_groups=["North"], note=note))
    rows = "".join(f"vehicle-{number},acme:hel,North\n" for number in range(200))
    assert acme.call("POST", "vehicles", f"device,region,group\n{rows}".encode()).status == 413


def test_a_tenant_publishes_and_deletes_only_inside_its_own_data(
        provider: Api, acme: Api, bolt: Api) -> None:
    def publish(api: Api, topic: str) -> int:
        return api.call("POST", "publish", {"topic": topic, "payload": position(), "qos": 1}).status

    for topic, status in [("tenants/acme/news", 204), ("gps/acme:hel/bus/position", 204),
                          ("tenants/bolt/news", 403), ("gps/bolt:hel/bus/position", 403),
                          ("news", 403)]:
        assert publish(acme, topic) == status, topic
    statuses = [publish(bolt, f"gps/bolt:hel/{name}/position") for name in ("van", "bus", "car")]
    assert statuses == [204, 204, 403]
    until(lambda: all(api.call("GET", "devices/bus").status == 200 for api in (acme, bolt)))
    assert provider.call("DELETE", "devices/bus").status == 404
    for path in ("devices/bus?region=bolt:hel", "devices/bolt%2Fbus"):
        assert acme.call("DELETE", path).status == 404, path
    assert acme.done("DELETE", "devices/bus")["devices"] == 1
    acme.done("DELETE", "devices?silent_for=0s")
    assert [device["device"] for device in bolt.get("devices")["data"]] == ["bus", "van"]


def test_a_tenant_that_moves_over_keeps_its_fences(tmp_path: Path) -> None:
    with provider_of_node(tmp_path, '[geo]\ndevice_scope = "region"\n') as provider:
        provider.done("PUT", "fences/depot", circle("depot", regions=["south"]))
        provider.report("west", "van")
        acme = add_tenant(provider, "acme", "south")
        acme.done("PUT", "fences/depot", circle("depot", regions=["south"], name="Depot"))
        acme.done("PUT", "fences/yard", circle("yard"))
        as_array = ["FeatureCollection", [circle("bolt:depot", regions=["acme"])]]
        assert acme.call("POST", "fences", as_array).status == 422
        assert ids(provider) == ["acme:yard", "depot"]
        assert regions_in(provider, "acme:yard") == []
        provider.done("PUT", "tenants/acme", {"regions": ["south", "west"]})
        until(lambda: regions_in(acme, "yard") == ["west"])
        assert provider.call("DELETE", "devices/van").status == 422
