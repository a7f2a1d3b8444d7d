"""A name is one device in all regions of a tenant, and another one outside of them."""

from pathlib import Path
from typing import Any

from plain_node import until
from tenant_fleet import Api, Client, add_tenant, add_user, position, provider_of_node, sign_in

SHARDS = '[sharding]\ndefault_shards = 1\nregions = ["acme:hel", "acme:tku"]\n'
YARD = {"type": "Feature", "properties": {"radius_m": 500},
        "geometry": {"type": "Point", "coordinates": [25, 60]}}


def alerts(api: Api, kinds: str) -> list[dict[str, Any]]:
    found = api.get("alerts?since=0&limit=1000")["data"]
    wanted = (one for one in found if one["type"].startswith(kinds))
    return sorted(wanted, key=lambda one: one["ts"])


def visits(api: Api) -> list[tuple[str, str, str]]:
    return [(one["type"], one["region"], one["fence"]["id"]) for one in alerts(api, "geofence")]


def track(api: Api, query: str = "") -> list[tuple[str, float]]:
    points = api.get(f"devices/bus/track?since=0{query}")["data"]
    return [(point["region"], point["lat"]) for point in points]


def places(api: Api) -> list[tuple[str, str]]:
    found = api.get("positions?bbox=24,59,26,61")["data"]
    return sorted((one["region"], one["device"]) for one in found)


def test_a_device_crosses_between_shards_of_its_tenant_beside_its_namesakes(tmp_path: Path) -> None:
    with provider_of_node(tmp_path, SHARDS + '[geo]\nproximity = "100m"\n') as provider:
        provider.report("acme:hel", "early")
        refusal = provider.call("PUT", "tenants/acme", {"regions": ["acme:hel"]})
        assert refusal.status == 409 and "early" in refusal.text, refusal
        provider.done("DELETE", "devices/early")
        provider.report("hel", "bus", 900)
        provider.done("PUT", "vehicles/bus", {"name": "Of the provider"})

        acme = add_tenant(provider, "acme", "acme:hel", "acme:tku")
        bolt = add_tenant(provider, "bolt", "bolt:hel")
        acme.done("PUT", "fences/yard", YARD)
        until(lambda: all(shard["fences_revision"] for shard in provider.get("shards")["data"]))
        # These share a shard and a place with the bus of the provider.
        bolt.report("bolt:hel", "bus", 800)
        bolt.report("bolt:hel", "van", 790)

        add_user(provider, "bus@acme")
        way = [("acme:hel", 59.99), ("acme:hel", 60), ("acme:tku", 60.002), ("acme:hel", 60.003),
               ("acme:tku", 60.02)]
        with Client(provider.node, "bus@acme") as bus:
            for step, (region, lat) in enumerate(way[:3]):
                fix = position(700 - 100 * step, lat=lat)
                assert bus.publish(f"gps/{region}/bus/position", fix) < 0x80
        until(lambda: track(acme) == way[:3])
        first = acme.get("devices/bus/track?since=0&limit=2")["meta"]["cursor"]
        later = acme.get("devices/bus/track?since=0")["meta"]["next"]
        provider.node.kill()
        provider.node.start()
        acme, bolt = (sign_in(provider.node, f"admin@{name}") for name in ("acme", "bolt"))
        for step, (region, lat) in enumerate(way[3:]):
            acme.report(region, "bus", 400 - 100 * step, lat=lat)

        until(lambda: track(acme)[-1:] == way[-1:])
        assert track(acme) == way
        assert track(acme, f"&cursor={first}") == way[2:3]
        assert track(acme, f"&cursor={later}") == way[3:]
        # Only the provider's cursors show the ends of all event logs.
        ends = provider.get("alerts")["meta"]["next"]
        assert "." in ends and "." not in first + later
        for wrong in (ends, later[1:], "A" * len(later)):
            assert acme.call("GET", f"alerts?cursor={wrong}").status == 422
        assert visits(acme) == [("geofenceEnter", "acme:hel", "acme:yard"),
                                ("geofenceExit", "acme:tku", "acme:yard")]
        assert len({one["shard"] for one in alerts(acme, "geofence")}) == 2
        assert visits(provider) == visits(acme)
        assert "Of the provider" not in str([alerts(acme, ""), acme.get("devices/bus")])
        assert track(bolt) == [("bolt:hel", 60)]
        assert track(provider) == [("hel", 60)]
        assert track(provider, "&region=bolt:hel") == track(bolt)
        near = alerts(provider, "proximity")
        assert [(one["region"], one["device"], one["reason"]) for one in near] == [
            ("bolt:hel", "van", "bus")]
        others = [("bolt:hel", "bus"), ("bolt:hel", "van"), ("hel", "bus")]
        assert places(provider) == [("acme:tku", "bus"), *others]

        acme.done("DELETE", "devices/bus")
        assert (track(acme), visits(acme)) == ([], [])
        assert places(provider) == others
        assert track(bolt) == [("bolt:hel", 60)]


def test_a_device_of_a_plain_region_goes_on_in_a_new_region_of_its_tenant(tmp_path: Path) -> None:
    sections = '[sharding]\ndefault_shards = 1\nregions = []\n[geo]\ndevice_scope = "region"\n'
    with provider_of_node(tmp_path, sections) as provider:
        for region in ("acme", "hel"):
            provider.report(region, "bus", 900)
        acme = add_tenant(provider, "acme", "acme", "acme:tku")
        provider.done("PUT", "regions/acme:tku")
        until(lambda: provider.get("regions")["data"][0]["state"] == "active")
        way = [("acme", 60), ("acme:tku", 60.01), ("acme", 60.02)]
        for step, (region, lat) in enumerate(way[1:]):
            acme.report(region, "bus", 800 - 100 * step, lat=lat)
            assert places(provider) == [(region, "bus"), ("hel", "bus")]
        until(lambda: track(acme)[-1:] == way[-1:])
        assert track(acme) == way
        assert track(provider, "&region=hel") == [("hel", 60)]
