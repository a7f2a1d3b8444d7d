"""A user with regions sees no place, fence or change of another region, and takes no device."""

import functools
import json

import pytest
from fleet_api import yard
from plain_node import until
from receivers import as_browser, browser_at, mail_server, text_of, web_server
from tenant_fleet import add_tenant, add_user, position, provider_of_node, sign_in

# The latitudes of a van in both regions.
OULU, HEL = 60.001234, 60.02
decrypted = functools.cache(as_browser)


@pytest.fixture(scope="module")
def web():
    with web_server() as server:
        yield server


@pytest.fixture(scope="module")
def smtp(tmp_path_factory):
    with mail_server(tmp_path_factory.mktemp("places") / "mail") as server:
        yield server


@pytest.fixture(scope="module")
def provider(tmp_path_factory, web, smtp):
    folder = tmp_path_factory.mktemp("places")
    (folder / "push.key").write_text("5a" * 32)
    with provider_of_node(folder, f"""
[sharding]
regions = ["oulu"]
[geo.payloads.gateway]
input = ["gps/{{region}}/gateway/feed"]
fields = {{ device = "/id", lat = "/lat", lon = "/lon" }}
[push]
key_file = "push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.host}"]
{smtp.config}""") as api:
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
        message = {"topic": f"gps/{prefix}hel/gateway/feed", "qos": 1,
                   "payload": json.dumps({"id": device, "lat": 60, "lon": 25})}
        answer = desk.call("POST", "publish", message)
        assert (answer.status, f"device {device} " in answer.text) == (status, status == 403)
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


def test_no_rule_and_no_browser_tells_of_the_exit_from_a_hidden_fence(company, web, smtp):
    admin, desk, prefix = company
    readers = {f"admin{len(prefix)}": admin, f"desk{len(prefix)}": desk}
    wanted = {"types": ["geofenceExit", "alarm"]}
    for name, api in readers.items():
        api.done("PUT", f"alert-rules/{name}", wanted | {
            "name": name, "interval_s": 1,
            "recipients": [{"channel": "mail", "to": f"{name}@example.com"}]})
        browser = browser_at(f"http://{web.host}/{name}")
        api.done("POST", "push/subscriptions", wanted | {"subscription": browser})

    def mailed(name):
        return " ".join(map(text_of, smtp.to(f"{name}@example.com")))

    def pushed(name):
        return " ".join(decrypted(post.body) for post in web.at(f"/{name}"))

    of_admin, of_desk = readers
    admin.report(f"{prefix}oulu", "lorry", 60, lat=OULU)
    admin.report(f"{prefix}hel", "lorry", lat=HEL)
    until(lambda: all("Hidden yard" in told(of_admin) for told in (mailed, pushed)))
    admin.report(f"{prefix}hel", "taxi", lat=HEL, alarm="sos")
    until(lambda: all("taxi" in told(of_desk) for told in (mailed, pushed)))
    for told in mailed, pushed:
        assert "lorry" not in told(of_desk) and "yard" not in told(of_desk)
