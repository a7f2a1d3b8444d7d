"""Rules, reports, browsers, links, vehicles, jobs and clients stay inside their tenant."""

import base64
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from receivers import MailServer, WebServer, mail_server, text_of, until, web_server
from tenant_fleet import Api, Client, add_tenant, position, provider_of_node

# The generator of the curve P-256, which is a valid public key.
BROWSER_KEY = bytes.fromhex("046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296"
                            "4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5")


class Fleets(NamedTuple):
    provider: Api
    acme: Api
    beta: Api
    smtp: MailServer
    web: WebServer


@pytest.fixture(scope="module")
def fleets(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleets]:
    """Each of the two tenants has a device `van`."""
    folder = tmp_path_factory.mktemp("tenant-records")
    (folder / "push.key").write_text("5a" * 32)
    with mail_server(folder / "smtp") as smtp, web_server() as web, provider_of_node(folder, f"""
[push]
key_file = "{folder}/push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.host}"]
{smtp.config}
[notifications.services.chat]
url = "http://{web.host}/chat"
body = '{{"text": "{{{{text}}}}"}}'
""") as provider:
        acme = add_tenant(provider, "acme", "acme:hel", "acme:tku")
        beta = add_tenant(provider, "beta", "beta:hel")
        add_van(provider, acme, "acme:tku")
        add_van(provider, beta, "beta:hel")
        yield Fleets(provider, acme, beta, smtp, web)


def add_van(provider: Api, tenant: Api, region: str) -> None:
    provider.report(region, "van", age_s=60)
    until(lambda: tenant.call("GET", "devices/van").status == 200)


def ids(api: Api, path: str, member: str = "id") -> list[str]:
    return [one[member] for one in api.get(path)["data"]]


def rule(channel: str, to: str, **settings: Any) -> dict[str, Any]:
    return {"name": "Alarms", "types": ["alarm"], "interval_s": 1,
            "recipients": [{"channel": channel, "to": to}]} | settings


def test_rules_with_equal_ids_send_only_the_alerts_of_their_tenant(fleets: Fleets) -> None:
    provider, acme, beta, smtp, _ = fleets
    provider.done("PUT", "alert-rules/watch", rule("mail", "ops@example.com", regions=["acme:hel"]))
    for name, api in (("acme", acme), ("beta", beta)):
        saved = api.done("PUT", "alert-rules/alarms", rule("mail", f"{name}@example.com"))
        assert ids(api, "alert-rules") == [saved["id"]] == [f"{name}:alarms"]
    for other in ("watch", "beta:alarms"):
        assert acme.call("DELETE", f"alert-rules/{other}").status == 404
    for api in (acme, provider):
        foreign = rule("mail", "acme@example.com", regions=["beta:hel"])
        assert api.call("PUT", "alert-rules/acme:wide", foreign).status == 403

    provider.report("beta:hel", "beta-bus", alarm="sos")
    until(lambda: smtp.to("beta@example.com"))
    provider.report("acme:tku", "acme-bus", alarm="sos")
    first = text_of(until(lambda: smtp.to("acme@example.com"))[0])
    assert "acme-bus" in first and "beta" not in first


def test_a_tenant_without_regions_gets_no_rule_for_all_regions(fleets: Fleets) -> None:
    empty = add_tenant(fleets.provider, "empty")
    assert empty.call("PUT", "alert-rules/all", rule("mail", "x@example.com")).status == 403
    schedule = {"name": "All", "recipients": ["x@example.com"]}
    assert empty.call("PUT", "report-schedules/all", schedule).status == 403


def test_a_tenant_reaches_no_service_and_no_browser_of_others(fleets: Fleets) -> None:
    _, acme, beta, _, web = fleets
    assert acme.get("notification-channels")["services"] == []
    known, unknown = (
        acme.call("PUT", "alert-rules/chat",
                  {"name": "Chat", "recipients": [{"channel": "service", "service": name}]})
        for name in ("chat", "none"))
    assert known == unknown and known.status == 422

    keys = {name: base64.urlsafe_b64encode(key).decode().rstrip("=")
            for name, key in (("p256dh", BROWSER_KEY), ("auth", bytes(16)))}
    subscription = {"endpoint": f"http://{web.host}/beta", "keys": keys}
    beta.done("POST", "push/subscriptions", {"subscription": subscription, "only_rules": True})

    def error_of_test(api: Api, user: str) -> Any:
        api.done("PUT", "alert-rules/ping", rule("browser", user, enabled=False))
        (result,) = api.done("POST", "alert-rules/ping/test")["data"]
        api.done("DELETE", "alert-rules/ping")
        return result["error"]

    assert error_of_test(acme, "admin@beta") == error_of_test(acme, "nobody") is not None
    assert not web.at("/beta")
    assert error_of_test(beta, "admin@beta") is None
    assert web.at("/beta")


def test_a_report_has_only_own_vehicles_and_names_no_mail_server(fleets: Fleets) -> None:
    smtp, addresses = fleets.smtp, ["report@example.com", "full@example.com"]
    smtp.refused.add(addresses[1])
    schedule = {"name": "Distance", "report": "distance", "recipients": addresses}
    saved = fleets.acme.done("PUT", "report-schedules/km", schedule)
    assert (saved["id"], ids(fleets.beta, "report-schedules")) == ("acme:km", [])
    sent, refused = fleets.acme.done("POST", "report-schedules/km/test")["data"]
    assert sent["error"] is None and "127.0.0.1" not in refused["error"]
    count = len(fleets.acme.get("devices")["data"])
    assert f"covers {count} vehicle" in text_of(smtp.to(addresses[0])[0])


def test_vehicles_with_equal_ids_are_two_and_need_no_region(fleets: Fleets) -> None:
    provider, acme, beta, _, _ = fleets
    assert acme.done("PUT", "vehicles/van", {"name": "Red"})["region"] == "acme:tku"
    assert beta.done("POST", "vehicles", b"device,name\nvan,Blue\nnew,Green\n")["added"] == 2
    assert ids(acme, "vehicles", "name") == ["Red"]
    assert ids(beta, "vehicles", "name") == ["Green", "Blue"]
    assert acme.call("GET", "vehicles/van?region=beta:hel").status == 404
    for path in ("vehicles/van?region=beta:hel", "vehicles/none?region=beta:hel", "vehicles/new"):
        assert acme.call("PUT", path, {"name": "Mine"}).status == 403
    exported = provider.call("GET", "vehicles.csv").text.encode()
    assert provider.done("POST", "vehicles", exported)["unchanged"] == 3


def test_a_job_reaches_the_device_of_its_tenant_by_its_short_name(fleets: Fleets) -> None:
    provider, acme, beta, _, _ = fleets
    later = {"name": "later", "target": {"group": "none"}, "include_later": True}
    provider.done("POST", "jobs", later | {"regions": ["acme:tku"]})
    with Client(provider.node, "admin@acme", "van") as van:
        van.subscribe("cmd/acme:tku/#")
        job = acme.done("POST", "jobs", {"name": "lock", "target": {"bbox": [24, 59, 26, 61]}})
        van.wait_for("cmd/acme:tku/van/lock")
        until(lambda: ids(acme, "devices/van/commands", "state") == ["delivered"])
    assert "beta" not in acme.call("GET", f"jobs/{job['id']}/devices").text
    assert ids(acme, "jobs") == [job["id"]]
    assert ids(beta, "jobs") == ids(beta, "devices/van/commands") == []

    assert [beta.call("POST", "jobs", later).status for _ in range(6)] == [201] * 5 + [409]
    assert acme.call("POST", "jobs", later).status == 201


def test_a_tenant_sees_and_disconnects_only_its_own_clients(fleets: Fleets) -> None:
    provider, acme, beta, _, _ = fleets
    with (Client(provider.node, "admin@acme", "desk") as own,
          Client(provider.node, "admin@beta", "desk") as other):
        assert "acme:desk" in ids(acme, "clients?details=true", "client_id")
        assert "beta" not in acme.call("GET", "clients?details=true").text
        for method in ("GET", "DELETE"):
            assert acme.call(method, "clients/beta:desk").status == 404
        acme.done("DELETE", "clients/desk")
        until(lambda: own.end_code)
        assert beta.get("clients/desk")["connected"] and other.end_code is None
    assert ids(acme, "regions", "region") == ["acme:hel", "acme:tku"]
    assert acme.get("config")["geo"] == {"device_scope": "cluster"}


def test_the_links_of_a_suspended_tenant_show_nothing(fleets: Fleets) -> None:
    provider = fleets.provider
    late = add_tenant(provider, "late", "late:hel")
    add_van(provider, late, "late:hel")
    wanted = {"device": "van", "until": int(time.time() + 3600) * 1000}
    customer = Api(provider.node, late.done("POST", "customer-links", wanted)["url"].split("#")[1])
    assert customer.get("/track/vehicle")["position"]
    assert ids(fleets.acme, "customer-links") == []
    provider.done("PUT", "tenants/late", {"regions": ["late:hel"], "suspended": True})
    until(lambda: customer.call("GET", "/track/vehicle").status == 404)


def test_the_large_job_of_one_tenant_does_not_hold_up_another(fleets: Fleets) -> None:
    large, small = (add_tenant(fleets.provider, name, f"{name}:hel") for name in ("large", "small"))
    with Client(large.node, "admin@large") as client:
        for number in range(400):
            assert client.publish(f"gps/large:hel/van-{number}/position", position()) == 0
    small.report("small:hel", "van")
    job = {"name": "lock", "target": {"bbox": [24, 59, 26, 61]}, "wait_for_connection": False}
    first, second = (f"jobs/{api.done('POST', 'jobs', job)['id']}" for api in (large, small))
    until(lambda: small.get(second)["state"] == "completed")
    assert large.get(first)["totals"]["waiting"] > 0
    large.done("POST", f"{first}/cancel")


@pytest.mark.parametrize("target", [{"group": "North"}, {"bbox": [29, 64, 31, 66]}],
                         ids=["group", "area"])
def test_a_job_of_the_provider_reaches_a_tenant_only_if_it_names_its_region(
        fleets: Fleets, target: dict[str, Any]) -> None:
    provider, name = fleets.provider, next(iter(target))
    add_tenant(provider, name, f"{name}:hel")
    # The two targets have no device in common.
    group, lon = ("North", 35) if name == "group" else ("South", 30)

    def add_truck(region: str, device: str) -> None:
        provider.report(region, device, lat=65, lon=lon)
        provider.done("PUT", f"vehicles/{device}?region={region}", {"group": group})

    def add_job(**more: Any) -> str:
        job = {"name": "lock", "target": target, "wait_for_connection": False}
        return f"jobs/{provider.done('POST', 'jobs', job | more)['id']}"

    add_truck("hel", f"{name}-own")
    add_truck(f"{name}:hel", "foreign")
    of_provider, of_tenant = add_job(include_later=True), add_job(regions=[f"{name}:hel"])
    add_truck(f"{name}:hel", "foreign-later")
    add_truck("hel", f"{name}-own-later")
    until(lambda: f"{name}-own-later" in ids(provider, f"{of_provider}/devices", "device"))
    assert ids(provider, f"{of_provider}/devices", "device") == [f"{name}-own", f"{name}-own-later"]
    assert ids(provider, f"{of_tenant}/devices", "device") == ["foreign"]
    provider.done("POST", f"{of_provider}/cancel")
