"""A user with regions sees no place, fence or change of another region, and takes no device."""

import pytest
from fleet_api import yard
from plain_node import until
from tenant_fleet import add_tenant, add_user, position, provider_of_node, sign_in

# The latitudes of a van in both regions.
OULU, HEL = 60.001234, 60.02


@pytest.fixture(scope="module")
def provider(tmp_path_factory):
    sections = '[sharding]\nregions = ["oulu"]\n'
    with provider_of_node(tmp_path_factory.mktemp("places"), sections) as api:
        yield api


@pytest.fixture(scope="module", params=["tenant", "provider"])
def company(provider, request):
    """An admin, an operator of `hel`, and the beginning of regions. A van has come from `oulu`."""
    admin, prefix, user = provider, "", "desk"
    if request.param == "tenant":
        admin = add_tenant(provider, "acme", "acme:hel", "acme:oulu")
        prefix, user = "acme:", "desk@acme"
    add_user(provider, user, role="operator", regions=[f"{prefix}hel"])
    admin.done("PUT", "fences/yard", yard(name="Hidden yard", regions=[f"{prefix}oulu"]))
    for age_s in range(1200, 599, -100):
        admin.report(f"{prefix}oulu", "van", age_s, lat=OULU)
    for step in range(4):
        admin.report(f"{prefix}hel", "van", 500 - 60 * step, lat=HEL + step / 200)
    until(lambda: "geofenceExit" in admin.call("GET", f"alerts?region={prefix}hel").text)
    return admin, sign_in(provider.node, user), prefix


@pytest.mark.parametrize("path", ["devices/van/explain", "alerts", "devices/van/trips"])
def test_an_answer_has_no_place_or_fence_of_a_hidden_region(company, path):
    admin, desk, _ = company
    assert str(OULU) in admin.call("GET", path).text
    shown = desk.call("GET", path).text
    assert str(HEL) in shown
    assert str(OULU) not in shown and "yard" not in shown


def test_the_exit_from_a_hidden_fence_is_not_found_by_its_id(company):
    admin, desk, prefix = company
    (left,) = admin.get(f"alerts?region={prefix}hel&type=geofenceExit")["data"]
    assert desk.call("PUT", f"alerts/{left['event_id']}/acknowledged").status == 404


def test_nobody_takes_a_device_by_publishing_for_it(company):
    admin, desk, prefix = company
    admin.report(f"{prefix}oulu", "bus", 60)
    admin.done("PUT", f"vehicles/unheard?region={prefix}oulu", {"name": "New bus"})
    for device, status in [("bus", 403), ("unheard", 403), ("new", 204)]:
        message = {"topic": f"gps/{prefix}hel/{device}/position", "qos": 1, "payload": position()}
        assert desk.call("POST", "publish", message).status == status, device
    assert desk.call("GET", "positions/bus").status == 404


def test_the_audit_log_has_only_entries_of_the_own_regions(company):
    admin, desk, prefix = company
    root = "tenants/acme" if prefix else "internal/hel"
    admin.done("POST", "publish", {"topic": f"{root}/admin"})
    desk.done("PUT", "fences/own", yard(regions=[f"{prefix}hel"]) | {"id": "own"})
    entries = desk.get("audit?limit=1000")["data"]
    objects = {entry["object"] for entry in entries}
    assert {"own", f"gps/{prefix}hel/van/position"} <= objects
    assert not [one for one in objects if "oulu" in one or "yard" in one or "admin" in one]
    assert {entry.get("tenant", "") for entry in entries} == {prefix.rstrip(":")}
