"""Severities of alerts, and the critical alerts that wait for a dispatcher."""

import json
import time

import pytest
from fleet_api import call, done, get, running, until
from playwright.sync_api import expect

HOUR_S = 3600


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running(tmp_path_factory.mktemp("severities"), 1) as nodes:
        yield nodes[0]


def alarms(node, device, reasons, seconds_ago=0, region="hel", user=""):
    """Sends one position for each reason, a second apart."""
    first = int(time.time()) - seconds_ago - len(reasons)
    fixes = [{"ts": first + at, "lat": 60, "lon": 25, "alarm": reason}
             for at, reason in enumerate(reasons)]
    message = {"topic": f"gps/{region}/{device}/position", "qos": 1, "payload": json.dumps(fixes)}
    done(node, "POST", "publish", message, user)


def critical(node, device, user=""):
    return [one for one in get(node, "alerts/critical", user)["data"] if one["device"] == device]


@pytest.mark.parametrize(("reason", "hours"), [("sos", 0), ("SOS", 2), ("tow,accident", 200)])
def test_a_critical_alarm_of_any_age_is_open_until_it_is_acknowledged(node, reason, hours):
    device = f"van-{hours}"
    alarms(node, device, ["vibration", reason, "vibration"], hours * HOUR_S)
    every = get(node, f"alerts?device={device}&type=alarm")["data"]
    assert [one.get("severity") for one in every] == ["warning", "critical", "warning"]
    assert get(node, f"alerts?device={device}&severity=critical")["data"] == [every[1]]
    assert until(lambda: critical(node, device)) == [every[1]]
    path = f"alerts/{every[1]['event_id']}/acknowledged"
    done(node, "PUT", path)
    assert critical(node, device) == []
    done(node, "DELETE", path)
    assert critical(node, device) == [every[1]]
    done(node, "DELETE", f"devices/{device}")
    assert critical(node, device) == []


def test_an_sos_among_stored_positions_is_open_too(node):
    alarms(node, "late", [""])
    alarms(node, "late", ["", "sos", ""], HOUR_S)
    assert [one["reason"] for one in until(lambda: critical(node, "late"))] == ["sos"]


def test_a_tracker_with_a_stuck_button_does_not_displace_the_sos_of_another(node):
    alarms(node, "quiet", ["sos"], 100)
    alarms(node, "stuck", ["sos", ""] * 30 + ["panic"])
    until(lambda: "panic" in [one["reason"] for one in critical(node, "stuck")])
    assert [len(critical(node, device)) for device in ("quiet", "stuck")] == [1, 20]


@pytest.mark.parametrize("choices", [
    [{"type": "sos", "severity": "critical"}],
    [{"type": "alarm", "severity": "high"}],
    [{"type": "alarm", "reason": "a,b", "severity": "info"}],
    [{"type": "alarm", "reason": reason, "severity": "info"} for reason in ("tow", "Tow")],
])
def test_a_choice_that_could_never_apply_is_refused(node, choices):
    assert call(node, "PUT", "alert-severities", {"choices": choices})[0] == 422
    assert get(node, "alert-severities")["choices"] == []


def test_each_company_has_its_own_severities_and_critical_alerts_also_after_a_kill(tmp_path):
    with running(tmp_path, 1) as [node]:
        admin = {"password": "secret-1", "role": "admin"}
        done(node, "PUT", "users/root", admin)
        for tenant in ("acme", "zeta"):
            done(node, "PUT", f"tenants/{tenant}", {"regions": [f"{tenant}:hel"]}, "root")
            done(node, "PUT", f"users/boss@{tenant}", admin | {"tenant": tenant}, "root")
        own = get(node, "alert-severities", "boss@acme")
        own["choices"].append({"type": "alarm", "reason": "door", "severity": "critical"})
        assert done(node, "PUT", "alert-severities", own, "boss@acme") == own
        for user in ("root", "boss@zeta"):
            assert get(node, "alert-severities", user)["choices"] == []
        for region in ("acme:hel", "zeta:hel", "hel"):
            alarms(node, "van", ["door", "sos"], region=region, user="root")
        node.kill()
        node.launch()
        node.wait_until_ready()
        until(lambda: len(critical(node, "van", "root")) == 4)
        for tenant, reasons in {"acme": ["door", "sos"], "zeta": ["sos"]}.items():
            found = critical(node, "van", f"boss@{tenant}")
            assert [one["reason"] for one in found] == reasons
            assert {one["region"] for one in found} == {f"{tenant}:hel"}
        path = f"alerts/{found[0]['event_id']}/acknowledged"
        assert call(node, "PUT", path, user="boss@acme")[0] == 404


def test_an_old_sos_is_first_and_in_a_banner_until_it_is_acknowledged(own_broker, open_page):
    node = own_broker
    alarms(node, "van", ["sos"], 50 * HOUR_S)
    alarms(node, "bus", ["door"])
    until(lambda: critical(node, "van"))
    page = open_page(f"http://127.0.0.1:{node.http}/#/alerts?open=1", map_kind="none")
    rows, banner = page.locator(".alert-list .row"), page.locator(".banner.critical")
    expect(rows).to_contain_text(["van raised an alarm: sos", "bus raised an alarm: door"])
    page.get_by_role("button", name="Acknowledge all").click()
    page.get_by_role("dialog").get_by_role("button", name="Acknowledge").click()
    expect(rows).to_have_count(1)
    banner.click()
    page.get_by_role("button", name="Acknowledge", exact=True).click()
    expect(banner).to_have_count(0)
    assert critical(node, "van") == []

    page.get_by_role("button", name="Severities").click()
    page.get_by_label("Another alarm that is critical").fill("powerCut")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    alarms(node, "truck", ["powerCut"], 2 * HOUR_S)
    expect(banner).to_contain_text("truck raised an alarm: powerCut")
