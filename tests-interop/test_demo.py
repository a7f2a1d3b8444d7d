"""`meridian demo`: its company, the five things to try, and the pages with its data."""

import os
import re
import signal
import subprocess
import time
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import pytest
from fleet_api import call, done, get, until
from playwright.sync_api import expect
from running_demo import running_demo
from test_dashboard import axe, serious_findings  # noqa: F401
from test_dashboard_clicks import CLICKS_MAX, COUNT_CLICKS, drag_on_map

DESK = {"width": 1280, "height": 760}
DAY_MS = 86_400_000
WEEK = f"since={int(time.time() * 1000) - 7 * DAY_MS}&limit=10000"


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    with running_demo(tmp_path_factory.mktemp("demo"), "--devices=4") as running:
        yield running


def test_each_vehicle_has_a_description_and_a_week_of_trips_and_visits(demo):
    vehicles = get(demo, "vehicles")["data"]
    assert len(vehicles) == 4
    for vehicle in vehicles:
        assert all(vehicle[field] for field in ("name", "plate", "driver", "group", "icon"))
        device = vehicle["device"]
        trips = get(demo, f"devices/{device}/trips?{WEEK}")["data"]
        assert len({trip["start"]["ts"] // DAY_MS for trip in trips}) >= 7
        assert not any(trip["carried"] or trip["estimated"] for trip in trips)
        assert len(get(demo, f"alerts?device={device}&type=geofenceExit&{WEEK}")["data"]) > 20


def test_the_past_leaves_no_open_alert_and_the_rule_tells_only_of_the_sos(demo):
    [sos] = until(lambda: get(demo, "alerts/critical")["data"])
    assert (sos["reason"], sos["vehicle"]["name"]) == ("sos", "Truck 3")
    warnings = f"alerts?severity=warning&until={sos['ts'] - 600_000}"
    assert get(demo, f"{warnings}&acknowledged=true")["data"]
    assert get(demo, f"{warnings}&acknowledged=false")["data"] == []
    [message] = until(lambda: get(demo, "rule-messages")["data"])
    assert "MRD-103" in message["text"]


def test_a_second_demo_is_refused_and_leaves_the_first_one_alone(demo):
    pid = (demo.folder / "node-1/pid").read_text()
    second = [os.environ["MERIDIAN_BIN"], "demo", f"--http-port={demo.http}"]
    ran = subprocess.run([*second, f"--data-dir={demo.folder}"],
                         capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == 1 and "--http-port" in ran.stderr
    assert (demo.folder / "node-1/pid").read_text() == pid


def test_the_printed_link_shows_a_vehicle_to_a_customer(demo):
    [token] = re.findall(rf"customer +{demo.url}track.html#(\S+)", demo.output())
    headers = {"Authorization": f"Bearer {token}"}
    request = urllib.request.Request(f"{demo.url}track/vehicle", headers=headers)
    with urllib.request.urlopen(request, timeout=30) as answer:
        assert b"Order 4711" in answer.read()


def test_an_outage_is_corrected_and_a_second_start_keeps_the_changes_of_the_user(tmp_path):
    with running_demo(tmp_path, "--nodes=1", "--devices=3", "--speed=20") as first:
        # The van is too fast only where it has no network.
        speeding = until(lambda: get(first, "alerts?device=hki-2&type=deviceOverspeed")["data"])[0]
        assert get(first, f"devices/hki-2/track?since={speeding['ts']}")["data"][0]["late"]
        done(first, "PUT", "vehicles/hki-1", {"name": "Renamed"})
        done(first, "DELETE", "fences/ateneum")
        done(first, "POST", "publish", {"topic": "demo/kill-node", "payload": "1"})
        until(lambda: "did not kill node 1" in first.output())
        # Each vehicle sends at its own pace, so the past is whole only with a later position.
        until(lambda: get(first, f"devices/hki-1/track?since={speeding['ts'] + 1}")["data"])
        past = f"devices/hki-1/track?{WEEK}&until={speeding['ts']}"
        track = get(first, past)["data"]
    with running_demo(tmp_path, "--nodes=1", "--devices=4") as second:
        names = [vehicle["name"] for vehicle in get(second, "vehicles")["data"]]
        assert sorted(names) == ["Courier 4", "Renamed", "Truck 3", "Van 2"]
        assert call(second, "GET", "fences/ateneum")[0] == 404
        assert get(second, past)["data"] == track
        assert len(get(second, "alerts/critical")["data"]) == 1


def test_a_node_of_ones_own_has_no_card_and_says_how_to_get_streets(broker, open_page):
    page = open_page(f"http://127.0.0.1:{broker.http}/")
    page.get_by_role("button", name="No streets yet").click()
    expect(page.get_by_text("Five things to try")).to_have_count(0)
    settings = broker.folder / "streets.toml"
    settings.write_text(page.get_by_role("dialog").locator("pre").inner_text())
    assert "tiles = " in settings.read_text()
    subprocess.run([os.environ["MERIDIAN_BIN"], "config", "check", settings], check=True)


def test_each_of_the_five_things_to_try_takes_at_most_five_clicks(demo, open_page):
    page = open_page(demo.url, has_service_worker=True, viewport=DESK)
    page.evaluate(COUNT_CLICKS)
    card = page.get_by_role("complementary", name="Five things to try")
    expect(page.get_by_role("link", name="© OpenStreetMap contributors")).to_be_visible()

    @contextmanager
    def thing(name):
        page.evaluate("location.hash = '#/fleet'; clicks = 0")
        card.get_by_text(name).click()
        yield
        # One click is left for opening the card on a phone.
        assert 0 < page.evaluate("clicks") < CLICKS_MAX, name

    with thing("Draw a fence"):
        drag_on_map(page)
        page.get_by_role("button", name="Save").click()
        until(lambda: call(demo, "GET", "fences/fence-1")[0] == 200)
    pid_file = demo.folder / "node-3/pid"
    killed = pid_file.read_text().strip()
    with thing("Kill a node"):
        expect(card).to_contain_text("Node 3 is down")
        assert not Path("/proc", killed).exists()
    # The other things work without that node.
    with thing("Look at yesterday"):
        expect(page.locator("#panel")).to_contain_text("Depot Kaisaniemi")
    with thing("Handle an SOS"):
        page.get_by_role("button", name="Acknowledge", exact=True).click()
        until(lambda: not get(demo, "alerts/critical")["data"])
        card.get_by_text("Read what the rule sent").click()
        expect(page.get_by_role("dialog")).to_contain_text("Truck 3")
        page.keyboard.press("Escape")
    with thing("Send a command"):
        page.get_by_text("Commands", exact=True).click()
        page.get_by_label("Command", exact=True).click()
        page.keyboard.type("lock")
        page.get_by_role("button", name="Send", exact=True).click()
        expect(page.get_by_text("Answered:")).to_be_visible()
    expect(card).to_contain_text("All nodes run again")
    assert Path("/proc", pid_file.read_text().strip()).exists()


@pytest.mark.parametrize("theme", ["light", "dark"])
def test_axe_finds_nothing_serious_on_any_page(demo, open_page, axe, theme):  # noqa: F811
    # The policy of the page forbids foreign scripts.
    page = open_page(f"{demo.url}#/fleet", viewport=DESK, color_scheme=theme, bypass_csp=True)
    page.add_script_tag(path=axe)
    found = []
    for view, ready in [
        ("fleet", ".row"),
        ("fleet/hki-1", ".facts"),
        (f"fleet/hki-1?at={int(time.time() * 1000)}", ".timeline"),
        ("fences", ".row"),
        ("fences/esplanadi", "form"),
        ("reports?report=visits&vehicle=hki-4&from=2020-01-01", "tfoot"),
        ("alerts", ".row"),
        ("access", ".access .tools"),
        ("operations", "tbody"),
    ]:
        page.evaluate("view => { location.hash = view }", f"#/{view}")
        expect(page.locator(ready).first).to_be_visible()
        if view == "alerts":
            page.locator(ready).first.click()
            expect(page.locator(".chosen")).to_be_visible()
        found += serious_findings(page, view)
    page.get_by_role("button", name="Settings").click()
    expect(page.get_by_role("dialog")).to_be_visible()
    found += serious_findings(page, "settings")
    assert found == []


def test_the_page_goes_on_at_another_node_when_its_own_one_dies(demo, open_page):
    http, folder = demo.http, demo.folder
    page = open_page(f"{demo.url}#/fleet?view=kept", has_service_worker=True)
    expect(page.get_by_text("4 vehicles")).to_be_visible()
    os.kill(int((folder / "node-1/pid").read_text()), signal.SIGKILL)
    page.wait_for_url(re.compile(f"http://127.0.0.1:({http + 1}|{http + 2})/#/fleet.view=kept"))
    expect(page.get_by_text("4 vehicles")).to_be_visible()
    page.get_by_role("link", name="Operations").click()
    expect(page.get_by_text("Node 1 does not answer")).to_be_visible()
