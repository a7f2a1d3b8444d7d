"""Tests the dashboard in a real browser."""

import json
import os
import re
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest
from conftest import Broker, free_port
from fleet_api import done
from noon import NOON_ZONE
from playwright.sync_api import expect
from pmtiles_file import file_of_streets

NAME = "Truck <img src=x onerror=alert(1)>"
TOKEN = "0123456789abcdef"
ROOT = Path(__file__).resolve().parent.parent


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Yields a broker without the vehicles of other tests."""
    folder = tmp_path_factory.mktemp("dashboard")
    broker = Broker(folder, *(free_port() for _ in range(5)))
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
[listeners.ws]
bind = "127.0.0.1:{broker.ws}"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
""")
    broker.start()
    yield broker
    broker.kill()


def publish(broker, device, seconds_ago, lat, lon):
    fix = {"ts": int((time.time() - seconds_ago) * 1000), "lat": lat, "lon": lon}
    send(broker, device, json.dumps(fix))


def send(broker, device, payload, region="hel"):
    message = {"topic": f"gps/{region}/{device}/position", "qos": 1, "payload": payload}
    body = json.dumps(message).encode()
    url = f"http://127.0.0.1:{broker.http}/api/v1/publish"
    urllib.request.urlopen(urllib.request.Request(url, body), timeout=30).close()


def draw_polygon(page, offsets):
    """Clicks at these offsets from the middle of the map, and on the last corner again. A text
    in place of an offset is a key."""
    # The cursor shows that the tool for drawing is ready.
    page.wait_for_function(
        "() => document.querySelector('.maplibregl-canvas')?.style.cursor === 'crosshair'")
    box = page.locator(".maplibregl-canvas").bounding_box()
    middle = (box["x"] + box["width"] / 2, box["y"] + box["height"] / 2)
    for step in [*offsets, offsets[-1]]:
        if isinstance(step, str):
            page.keyboard.press(step)
            continue
        x, y = step
        page.mouse.move(middle[0] + x, middle[1] + y)
        page.mouse.click(middle[0] + x, middle[1] + y)
        # Two quick clicks at different places would be a double click for the map.
        page.wait_for_timeout(400)


def test_a_fence_is_drawn_and_gives_its_first_alert(node, open_page):
    publish(node, NAME, 110, 60.17, 24.94)
    # The only test with the animations that most users have.
    page = open_page(f"http://127.0.0.1:{node.http}/#/fleet", reduced_motion="no-preference")
    # The name is text, and not markup (S38).
    expect(page.get_by_role("option", name=NAME)).to_be_visible()
    assert page.locator("img[src=x]").count() == 0

    page.get_by_role("link", name="Fences").click()
    page.get_by_role("link", name="Area").click()
    # The only vehicle is in the middle of the map, and outside of this triangle.
    draw_polygon(page, [(60, -60), (220, 0), (60, 60)])
    page.get_by_label("Name").fill("Depot 3")
    expect(page.get_by_text("No vehicle would enter or leave")).to_be_visible()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("option", name="Depot 3")).to_be_visible()

    fences = node.get("/api/v1/fences")["features"]
    [depot] = [fence for fence in fences if fence["id"] == "depot-3"]
    corners = depot["geometry"]["coordinates"][0][:3]
    lon, lat = (sum(corner[axis] for corner in corners) / 3 for axis in (0, 1))
    publish(node, NAME, 0, lat, lon)
    page.get_by_role("link", name="Alerts").click()
    alert = page.get_by_role("option", name=f"{NAME} entered Depot 3")
    expect(alert).to_be_visible()
    alert.click()
    expect(page.get_by_role("link", name=f"Go to {NAME}")).to_be_visible()


def test_a_mistake_is_shown_where_it_is(node, open_page):
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences?draw=polygon")
    page.get_by_label("Name").fill("Bow tie")
    page.get_by_text("Positions as text").click()
    page.get_by_role("textbox", name="Positions as text").fill(
        "60.10, 24.90\n60.20, 25.00\n60.10, 25.00\n60.30, 24.95")
    expect(page.get_by_text("the edges cross")).to_be_visible()
    expect(page.get_by_role("button", name="Save")).to_be_disabled()


def test_a_file_in_metres_is_refused_in_words(node, open_page):
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences?file", map_kind="none")
    # Web Mercator, as a map program exports it without another choice.
    ring = [[2776000, 8437000], [2777000, 8437000], [2777000, 8438000], [2776000, 8437000]]
    area = {"type": "Feature", "id": "quay", "properties": {},
            "geometry": {"type": "Polygon", "coordinates": [ring]}}
    text = json.dumps({"type": "FeatureCollection", "features": [area]}).encode()
    file = {"name": "quay.geojson", "mimeType": "application/geo+json", "buffer": text}
    page.get_by_label("Fences from a file").set_input_files(file)
    expect(page.get_by_text("seem to be metres")).to_be_visible()
    expect(page.get_by_role("heading", name="Fences from a file")).to_be_visible()


def test_the_page_says_why_a_vehicle_does_not_report(node, open_page):
    publish(node, "Van 4", 60, 60.17, 24.94)
    # One tracker sends no longitude any more, and the other one never had a valid message.
    send(node, "Van 4", '{"lat": 60.18}')
    send(node, "Van 5", "60.18 N")
    page = open_page(f"http://127.0.0.1:{node.http}/#/fleet", map_kind="none")
    page.get_by_role("option", name="Van 4").click()
    page.get_by_text("Why is a position missing?").click()
    expect(page.get_by_role("listitem").filter(has_text="Refused:")).to_have_count(1)
    # The node writes them in English only.
    expect(page.locator("samp")).to_have_count(0)
    page.get_by_label("Show the technical details").check()
    expect(page.locator("samp")).to_have_count(2)

    page.get_by_role("link", name="Back to all vehicles").click()
    page.get_by_label("Find a vehicle or a fence").fill("Van 5")
    page.get_by_role("link", name="Why is “Van 5” not here?").click()
    page.get_by_text("Why is a position missing?").click()
    expect(page.get_by_role("listitem").filter(has_text="Refused:")).to_have_count(1)


def test_earlier_alerts_come_after_a_failed_attempt(node, open_page):
    page = open_page("about:blank", map_kind="none")
    page.goto(f"http://127.0.0.1:{node.http}/#/alerts")
    attempts = []

    def answer(route):
        attempts.append(route.request.url)
        if len(attempts) == 1:
            route.abort()
        else:
            route.continue_()

    page.route(re.compile(r"/api/v1/alerts\?since=\d+&order=newest"), answer)
    page.get_by_label("Time range").select_option("24")
    expect(page.get_by_text("Loading…")).to_be_visible()
    expect(page.get_by_text(re.compile(r"^\d+ alerts?$"))).to_be_visible()
    assert len(attempts) == 2


def test_two_users_do_not_replace_the_changes_of_each_other(node, open_page):
    def change(method, fence=None):
        url = f"http://127.0.0.1:{node.http}/api/v1/fences/shared"
        body = json.dumps(fence).encode() if fence else None
        request = urllib.request.Request(url, body, method=method)
        urllib.request.urlopen(request, timeout=30).close()

    def put(name):
        change("PUT", {"type": "Feature", "properties": {"name": name, "radius_m": 100},
                       "geometry": {"type": "Point", "coordinates": [25.5, 60.5]}})

    put("Harbour")
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences/shared", map_kind="none")
    page.get_by_label("Name").fill("Harbour 1")
    put("Harbour 2")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("Another user has changed or removed this fence")).to_be_visible()
    assert node.get("/api/v1/fences/shared")["properties"]["name"] == "Harbour 2"
    page.get_by_role("button", name="Save").click()
    page.get_by_role("option", name="Harbour 1").click()

    page.get_by_label("Name").fill("Harbour 3")
    with page.expect_response(lambda response: response.url.endswith("/api/v1/fences")):
        change("DELETE")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("Another user has changed or removed this fence")).to_be_visible()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("option", name="Harbour 3")).to_be_visible()


@pytest.mark.parametrize("width, height", [(1280, 720), (390, 760)])
def test_save_stays_under_the_pointer_when_the_consequences_come(node, open_page, width, height):
    done(node, "PUT", "fences/pier", {
        "type": "Feature", "properties": {"name": "Pier", "radius_m": 100},
        "geometry": {"type": "Point", "coordinates": [25.5, 60.5]}})
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences/pier", map_kind="none",
                     viewport={"width": width, "height": height})
    save = page.get_by_role("button", name="Save")
    expect(save).to_be_disabled()
    before = save.bounding_box()
    page.get_by_label("Name").fill("Long pier")
    expect(page.get_by_text("No vehicle would enter or leave")).to_be_attached()
    assert save.bounding_box() == before


def test_a_draft_that_began_on_a_lost_node_is_saved_on_the_next_one(node, open_page):
    draft = {"stored": None, "id": "", "properties": {"name": "Quay", "radius_m": 100},
             "geometry": {"type": "Point", "coordinates": [25.6, 60.6]}}
    carried = urllib.parse.quote(json.dumps(draft), safe="")
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences?draft={carried}")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("option", name="Quay")).to_be_visible()


def wait_for_history(broker, device):
    """Waits until the history has a position of the device. It is not ready right after a start."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return broker.get(f"/api/v1/positions/{device}?at={int(time.time())}")
        except urllib.error.HTTPError as error:
            assert error.code in (404, 503) and time.monotonic() < deadline, error
            time.sleep(0.2)


def first_entries(http, path, are_complete=bool):
    """Waits for the entries of a list. The page reads the past once, so a test waits before."""
    deadline = time.monotonic() + 120
    while True:
        with urllib.request.urlopen(f"http://127.0.0.1:{http}/api/v1/{path}", timeout=60) as answer:
            entries = json.load(answer)["data"]
        if are_complete(entries):
            return entries
        assert time.monotonic() < deadline, entries
        time.sleep(0.2)


def test_the_page_shows_the_past_and_follows_its_corrections(node, open_page):
    # All times come from one reading of the clock, in a zone without summer time.
    now = datetime.now(timezone(timedelta(hours=9))).replace(second=0, microsecond=0)
    yesterday = (now - timedelta(days=1)).replace(hour=14, minute=0)

    def report(device, base, minutes, lat):
        ts = int((base + timedelta(minutes=minutes)).timestamp() * 1000)
        send(node, device, json.dumps({"ts": ts, "lat": lat, "lon": 26}))

    report("truck-11", now, 0, 61.00)
    wait_for_history(node, "truck-11")
    put_circle(node, "Barn", 61.02, 26)
    report("truck-12", yesterday, -10, 61.00)
    report("truck-12", yesterday, -5, 61.02)
    report("truck-12", yesterday, 5, 61.06)
    report("truck-12", now, 0, 61.50)
    page = open_page("about:blank", timezone_id="Asia/Tokyo", map_kind="towns")
    page.goto(f"http://127.0.0.1:{node.http}/#/fleet/truck-12")
    expect(page.get_by_role("img", name="Live")).to_be_visible()
    page.get_by_role("link", name="Today").click()

    def show(moment):
        page.get_by_label("Day", exact=True).fill(moment.strftime("%Y-%m-%d"))
        page.get_by_label("Time", exact=True).fill(moment.strftime("%H:%M"))

    show(yesterday)
    expect(page.get_by_text("last seen 5 min before, in Barn")).to_be_visible()
    expect(page.get_by_role("listitem").filter(has_text="13:50").first).to_be_visible()
    report("truck-12", yesterday, 0, 61.04)
    expect(page.get_by_text(re.compile(r"it was [\d.]+ km north\S* of \w"))).to_be_visible()
    show(yesterday - timedelta(days=1))
    expect(page.get_by_text("The history has no position up to")).to_be_visible()
    expect(page.get_by_text("No trip on that day.")).to_be_visible()

    # The answer of a node that has deleted its oldest days.
    short = {"data": [], "meta": {"cursor": None, "log_since": int(yesterday.timestamp() * 1000)}}
    page.route(re.compile(r"/devices/.*/trips\?"), lambda route: route.fulfill(json=short))
    page.route(re.compile(r"/reports/trips\?"), lambda route: route.fulfill(
        json=route.fetch().json() | {"log_since": short["meta"]["log_since"]}))
    show(yesterday - timedelta(days=2))
    expect(page.get_by_text(re.compile(r"^Complete since .*14:00"))).to_be_visible()
    expect(page.get_by_text("No trip on that day.")).to_have_count(0)
    page.get_by_role("link", name="Print or export this day").click()
    expect(page.get_by_role("heading", name="Trips, ")).to_be_visible()
    expect(page.get_by_text(re.compile(r"^Complete since .*14:00"))).to_be_visible()
    expect(page.get_by_text("Nothing of this kind")).to_have_count(0)
    page.go_back()
    page.get_by_role("link", name="Back to now").click()
    expect(page.locator(".facts")).to_contain_text("61.50000, 26.00000")

    put_circle(node, "Mill", 62, 26)
    page.get_by_role("navigation").get_by_role("link", name="Alerts").click()
    report("truck-13", now, -10, 61.98)
    report("truck-13", now, -2, 62)
    entered = page.get_by_role("option", name="truck-13 entered Mill")
    expect(entered).to_contain_text([f"{now - timedelta(minutes=2):%H:%M}"])
    report("truck-13", now, -6, 62.001)
    expect(entered).to_contain_text([f"{now - timedelta(minutes=6):%H:%M}"])
    expect(entered).to_have_count(1)


def put_circle(broker, name, lat, lon):
    fence = {"type": "Feature", "properties": {"name": name, "radius_m": 500},
             "geometry": {"type": "Point", "coordinates": [lon, lat]}}
    url = f"http://127.0.0.1:{broker.http}/api/v1/fences/{name.lower().replace(' ', '-')}"
    put = urllib.request.Request(url, json.dumps(fence).encode(), method="PUT")
    urllib.request.urlopen(put, timeout=30).close()


def test_yesterday_at_14_is_three_steps_away_and_can_be_replayed(node, open_page):
    now = datetime.now(NOON_ZONE)
    begins = (now - timedelta(days=1)).replace(hour=13, minute=30, second=0, microsecond=0)
    publish(node, "clock", 0, 50, 10)
    wait_for_history(node, "clock")
    put_circle(node, "Depot North", 63, 27)
    put_circle(node, "Quarry", 63.1, 27)
    # Minutes and latitudes: ten minutes there, a stop from 13:50 to 14:20, ten minutes back.
    way = [(0, 63), (10, 63), *((10 + step, 63 + step / 100) for step in range(1, 11)),
           (30, 63.1), (50, 63.1), *((50 + step, 63.1 - step / 100) for step in range(1, 11)),
           (70, 63)]
    send(node, "tipper-1", json.dumps([
        {"ts": int(begins.timestamp() + 60 * minutes) * 1000, "lat": lat, "lon": 27}
        for minutes, lat in way]))
    first_entries(node.http, "devices/tipper-1/trips?since=2020-01-01T00:00:00Z",
                  lambda trips: len(trips) == 2 and trips[1]["end"])
    page = open_page(f"http://127.0.0.1:{node.http}/#/fleet", timezone_id=NOON_ZONE.key)
    expect(page.get_by_role("option", name="tipper-1")).to_be_visible()
    page.get_by_label("Find a vehicle or a fence").fill("tipp")
    page.keyboard.press("Enter")
    page.get_by_role("link", name="Yesterday").click()
    page.get_by_label("Time", exact=True).fill("14:00")
    answer, slider = page.locator(".answer"), page.get_by_role("slider")
    expect(answer).to_contain_text(re.compile(r"At 14:00, .* in Quarry"))
    expect(page.locator(".trip")).to_contain_text(["13:40 – 13:50", "14:20 – 14:30"])
    expect(page.locator(".stop")).to_have_text(["Depot North", "Quarry30 min stop", "Depot North"])
    expect(page.locator(".day-sums dd")).to_have_text(["22.2 km", "20 min", "2"])
    timeline = page.get_by_role("region", name="Timeline")
    expect(timeline).to_contain_text("up to 67 km/h")
    timeline.get_by_role("button", name="tipper-1 entered Quarry").click()
    expect(answer).to_contain_text(re.compile("At 13:50, .* entered Quarry"))

    slider.press("ArrowRight")
    expect(answer).to_contain_text("At 13:51")
    page.get_by_role("button", name="Quarry to Depot North").click()
    expect(timeline.locator(".hours")).to_have_text(re.compile("^14:20.*14:29$"))
    page.get_by_label("Speed of the replay").select_option("300")
    page.get_by_role("button", name="Replay").click()
    expect(answer).to_contain_text(re.compile(r"At 14:30, it was in Depot North"))
    expect(page.get_by_role("button", name="Replay")).to_be_visible()

    # The address has the moment and the trip.
    expect(page).to_have_url(re.compile(f"at={int(begins.timestamp() + 3600) * 1000}&trip="))
    page.reload()
    expect(page.get_by_role("button", name="Quarry to Depot North", pressed=True)).to_be_visible()
    expect(answer).to_contain_text(re.compile(r"At 14:30"))


def test_new_alerts_wait_are_marked_and_are_acknowledged_together(node, open_page):
    def ring(name):
        fix = {"ts": int(time.time()), "lat": 50, "lon": 9, "alarm": "door"}
        send(node, name, json.dumps(fix))

    page = open_page(f"http://127.0.0.1:{node.http}/#/alerts?vehicle=bell&types=alarm",
                     map_kind="none")
    rows = page.get_by_role("listbox").get_by_role("option")
    ring("bell-1")
    ring("other-1")
    wait_for_history(node, "other-1")
    rows.filter(has_text="bell-1").hover()
    page.wait_for_selector(".alert-list[data-waiting=true]")
    ring("bell-2")
    ring("bell-3")
    expect(page.get_by_role("button", name="2 new")).to_be_visible()
    expect(rows).to_have_count(1)
    page.get_by_role("button", name="2 new").click()
    expect(rows).to_have_count(3)

    page.get_by_role("button", name="Acknowledge all").click()
    ring("bell-4")
    page.get_by_role("dialog", name="Acknowledge 3 alerts?").get_by_role(
        "button", name="Acknowledge").click()
    expect(rows.filter(has_text="Acknowledged")).to_have_count(3)
    handled = node.get("/api/v1/alerts?type=alarm&acknowledged=true")["data"]
    assert sorted(alert["device"] for alert in handled) == ["bell-1", "bell-2", "bell-3"]

    # The mark outlasts the tab.
    page.get_by_role("heading", name="Alerts").click()
    expect(rows).to_have_count(4)
    newest = first_entries(node.http, "alerts?device=bell-4&type=alarm")[0]["received_ts"]
    page.wait_for_function("ms => localStorage.getItem('meridian.seen') >= ms", arg=newest)
    address = page.url
    page.goto("about:blank")
    later = {"ts": int(time.time()) + 1, "lat": 50, "lon": 9, "alarm": "door"}
    send(node, "bell-5", json.dumps(later))
    page.goto(address)
    expect(rows).to_have_count(5)
    expect(rows.filter(has=page.locator(".new"))).to_contain_text(["bell-5"])
    expect(page.locator(".new")).to_have_count(1)
    expect(rows.nth(1)).to_contain_text("Seen before")


def test_an_edited_fence_is_not_lost_without_a_question(node, open_page):
    publish(node, "clock", 0, 50, 10)
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences")
    page.wait_for_selector(".map[data-ready]")
    page.get_by_role("link", name="Area").click()
    # The third corner is taken back, and Escape deletes nothing.
    draw_polygon(page, [(60, -60), (220, 0), (-200, 200), "Control+z", "Escape", (60, 60)])
    expect(page.get_by_label("Name")).to_be_focused()
    page.keyboard.type("Yard 7")
    page.get_by_role("link", name="Alerts").click()
    page.get_by_role("button", name="Keep editing").click()
    expect(page).to_have_url(re.compile("draw=polygon$"))
    page.get_by_role("button", name="Save").click()
    page.get_by_role("option", name="Yard 7").click()
    assert len(node.get("/api/v1/fences/yard-7")["geometry"]["coordinates"][0]) == 3 + 1

    page.get_by_label("Name").fill("Yard 8")
    page.go_back()
    page.get_by_role("button", name="Discard").click()
    expect(page.get_by_role("option", name="Yard 7")).to_be_visible()


def test_a_fence_leads_to_its_vehicles_in_each_language_and_in_feet(node, open_page):
    put_circle(node, "Pier", 55, 12)
    publish(node, "ferry-1", 0, 55, 12)
    publish(node, "ferry-2", 0, 56, 12)
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences")
    page.get_by_role("option", name="Pier pier 1 vehicle").click()
    for language, radius in [("de", "Radius, Fuß"), ("fr", "Rayon, pieds"), ("en", "Radius, feet")]:
        page.get_by_role("navigation").get_by_role("button").click()
        page.get_by_role("dialog").get_by_role("combobox").nth(2).select_option("imperial")
        page.get_by_role("dialog").get_by_role("combobox").first.select_option(language)
        page.keyboard.press("Escape")
        expect(page.get_by_label(radius)).to_have_value("1640.4")
    page.get_by_role("link", name="1 vehicle is inside").click()
    expect(page.get_by_role("option")).to_contain_text(["ferry-1"])
    expect(page.get_by_role("option")).to_have_count(1)
    page.go_back()
    page.get_by_label("Radius, feet").fill("")
    page.keyboard.type("500")
    expect(page.get_by_label("Radius, feet")).to_have_value("500")


def test_the_map_links_to_its_owner_and_says_why_its_tiles_fail(tmp_path, open_page):
    broker = Broker(tmp_path, *(free_port() for _ in range(5)))
    home = f"http://127.0.0.1:{broker.http}"
    (tmp_path / "meridian.toml").write_text(f"""
[node]
data_dir = "{tmp_path}/data"
[listeners.tcp]
bind = "127.0.0.1:{broker.tcp}"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[dashboard]
tiles = "{home}/tiles/{{z}}/{{x}}/{{y}}.png"
tiles_credit = "© The surveyors"
tiles_credit_url = "{home}/healthz"
""")
    broker.start()
    try:
        page = open_page(f"{home}/#/fleet")
        with page.expect_popup() as opened:
            page.get_by_role("link", name="© The surveyors").click()
        expect(opened.value).to_have_url(f"{home}/healthz")
        # The node has no such tiles.
        expect(page.get_by_role("alert")).to_contain_text(
            f"127.0.0.1:{broker.http} answers with the status 404")
    finally:
        broker.kill()


def test_the_map_reads_parts_of_one_file_of_streets(tmp_path, open_page):
    broker = Broker(tmp_path, *(free_port() for _ in range(5)))
    home = f"http://127.0.0.1:{broker.http}"
    (tmp_path / "meridian.toml").write_text(f"""
[node]
data_dir = "{tmp_path}/data"
[listeners.tcp]
bind = "127.0.0.1:{broker.tcp}"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[dashboard]
tiles = "{home}/streets.pmtiles"
""")

    def answer(route):
        first, last = map(int, re.findall(r"\d+", route.request.headers["range"]))
        route.fulfill(status=206, body=file_of_streets()[first:last + 1])

    broker.start()
    try:
        page = open_page("about:blank")
        page.goto(home)
        expect(page.get_by_role("alert")).to_contain_text("answers with the status 404")
        page.route("**/streets.pmtiles", answer)
        with page.expect_response(
                lambda response: "bytes=20000-" in response.request.headers.get("range", "")):
            page.reload()
        page.wait_for_selector(".map[data-ready]")
        expect(page.get_by_role("alert")).to_have_count(0)
    finally:
        broker.kill()


def test_the_page_signs_in_with_the_token(tmp_path, open_page):
    broker = Broker(tmp_path, *(free_port() for _ in range(5)))
    (tmp_path / "meridian.toml").write_text(f"""
[node]
data_dir = "{tmp_path}/data"
[listeners.tcp]
bind = "127.0.0.1:{broker.tcp}"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[auth]
api_token = "{TOKEN}"
""")
    broker.start()
    try:
        address = f"http://127.0.0.1:{broker.http}/"
        with pytest.raises(urllib.error.HTTPError, match="401"):
            urllib.request.urlopen(f"{address}api/v1/nodes", timeout=30)
        page = open_page(address, map_kind="none", has_service_worker=True)
        page.get_by_role("button", name="Use a token").click()
        page.get_by_label("Token").fill(TOKEN)
        page.get_by_role("button", name="Sign in").click()
        page.get_by_role("link", name="Operations").click()
        expect(page.get_by_text("running for")).to_be_visible()
        # The service worker serves the files of the page from then on, and the session goes on.
        page.evaluate("navigator.serviceWorker.ready")
        page.reload()
        expect(page.get_by_text("running for")).to_be_visible()
        assert page.evaluate("Boolean(navigator.serviceWorker.controller)")
    finally:
        broker.kill()


def test_another_user_does_not_go_on_with_the_data_of_the_first_one(tmp_path, open_page):
    for name, role in [("ann", "admin"), ("bob", "viewer")]:
        for command in [["add", name], ["role", name, role]]:
            subprocess.run([os.environ["MERIDIAN_BIN"], "user", *command, "--file", "users.toml"],
                           cwd=tmp_path, input=b"secret-1\n", check=True, capture_output=True)
    broker = Broker(tmp_path, *(free_port() for _ in range(5)))
    (tmp_path / "meridian.toml").write_text(f"""
[node]
data_dir = "{tmp_path}/data"
[listeners.tcp]
bind = "127.0.0.1:{broker.tcp}"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[auth]
users_file = "users.toml"
""")

    def sign_in(page, name):
        page.get_by_label("User name").fill(name)
        page.get_by_label("Password").fill("secret-1")
        page.get_by_role("button", name="Sign in").click()
        expect(page.get_by_text(name, exact=True)).to_be_visible()

    broker.start()
    try:
        address = f"http://127.0.0.1:{broker.http}/"
        page = open_page(address, map_kind="none")
        expect(page.get_by_role("dialog")).to_be_visible()
        # The second key closes any dialog in Chromium, so the page has to open it again.
        for _ in range(3):
            page.keyboard.press("Escape")
        sign_in(page, "ann")
        expect(page.get_by_role("link", name="Operations")).to_be_visible()
        # A second tab needs no password.
        other = page.context.new_page()
        other.goto(address)
        expect(other.get_by_text("ann", exact=True)).to_be_visible()
        expect(other.get_by_role("dialog")).to_have_count(0)
        page.evaluate("window.isFirst = true")
        token = page.evaluate("sessionStorage.getItem('meridian.session')")
        end = urllib.request.Request(f"{address}api/v1/session", method="DELETE",
                                     headers={"Authorization": f"Bearer {token}"})
        urllib.request.urlopen(end, timeout=30).close()
        sign_in(page, "bob")
        page.wait_for_function("() => !window.isFirst")
        expect(page.get_by_text("bob", exact=True)).to_be_visible()
        expect(page.get_by_role("link", name="Operations")).to_have_count(0)
        expect(other.get_by_text("bob", exact=True)).to_be_visible()
        page.get_by_role("button", name="Settings").click()
        page.get_by_role("button", name="Sign out").click()
        expect(other.get_by_text("bob", exact=True)).to_have_count(0)
        expect(other.get_by_label("User name")).to_be_visible()
    finally:
        broker.kill()


@pytest.fixture(scope="module")
def axe():
    """Returns the file of axe-core, which tests pages for people who use assistive technology."""
    subprocess.run([ROOT / "scripts/dashboard", "packages"], check=True)
    return ROOT / "dashboard/node_modules/axe-core/axe.min.js"


def serious_findings(page, view):
    """Returns what axe-core finds serious or critical, with the first element of each finding."""
    report = page.evaluate("axe.run(document, { resultTypes: ['violations'] })")
    assert report["passes"], "axe-core has tested nothing"
    return [(view, found["id"], found["nodes"][0]["html"], found["nodes"][0]["failureSummary"])
            for found in report["violations"] if found["impact"] in ("serious", "critical")]
