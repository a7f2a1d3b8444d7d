"""No task of a dispatcher takes more than five clicks, from the page as it opens.

The browser does the counting. A drag is one click, and a choice from a list is two.
"""

import re
import time
from contextlib import contextmanager
from datetime import datetime, timedelta

import pytest
from noon import NOON_ZONE
from plain_node import running, until
from playwright.sync_api import expect

CLICKS_MAX = 5
COUNT_CLICKS = """
window.clicks = 0;
addEventListener('pointerdown', () => { clicks += 1 }, true);
addEventListener('change', ({ target }) => { if (target.matches('select')) clicks += 2 }, true);"""
SCREENS = {"desk": {"width": 1280, "height": 760}, "phone": {"width": 390, "height": 760}}


@pytest.fixture
def node(tmp_path):
    """A tipper that drove to the quarry yesterday before 14:00, and is in the depot now."""
    yesterday = datetime.now(NOON_ZONE) - timedelta(days=1)
    begins = yesterday.replace(hour=13, minute=30, second=0).timestamp()
    way = [(0, 63), (10, 63), *((10 + step, 63 + step / 100) for step in range(1, 11)),
           (29, 63.1), (50, 63.1)]
    with running(tmp_path) as node:
        node.report("bus-1", (0, 63.05, 27.1))
        now = int(time.time()) + 1
        until(lambda: node.call("GET", f"/api/v1/positions/bus-1?at={now}")[0] == 200)
        node.put_circle("Depot", 63, 27)
        node.put_circle("Quarry", 63.1, 27)
        age_s = time.time() - begins
        node.report("tipper-1", *((age_s - 60 * minutes, lat, 27) for minutes, lat in way),
                    (0, 63, 27))
        trips = "/api/v1/devices/tipper-1/trips?since=2020-01-01T00:00:00Z"
        until(lambda: any(trip["end"] for trip in node.call("GET", trips)[1].get("data", [])))
        yield node


def drag_on_map(page):
    # The cursor shows that the tool for drawing is ready.
    page.wait_for_function(
        "() => document.querySelector('.maplibregl-canvas')?.style.cursor === 'crosshair'")
    box = page.locator(".maplibregl-canvas").bounding_box()
    x, y = box["x"] + box["width"] / 2, box["y"] + box["height"] / 2
    page.mouse.move(x - 40, y - 40)
    page.mouse.down()
    page.mouse.move(x + 40, y + 40, steps=8)
    page.mouse.up()


def open_section(page, name):
    page.get_by_role("navigation").get_by_role("link", name=name).click()


def tasks_with_vehicles(page, task):
    with task("find a vehicle by a part of its name"):
        page.get_by_role("searchbox").click()
        page.keyboard.type("tipp")
        page.get_by_role("option", name="tipper-1").click()
        expect(page.get_by_role("heading", name="tipper-1")).to_be_visible()
    with task("where was it yesterday at 14:00?"):
        page.get_by_role("option", name="tipper-1").click()
        page.get_by_role("link", name="Yesterday").click()
        page.get_by_label("Time", exact=True).click(position={"x": 12, "y": 12})
        page.get_by_label("Time", exact=True).fill("14:00")
        expect(page.locator(".answer")).to_contain_text(re.compile(r"At 14:00, .* in Quarry"))
    with task("export the trips of a day"):
        page.get_by_role("option", name="tipper-1").click()
        page.get_by_role("link", name="Yesterday").click()
        page.get_by_role("link", name="Print or export this day").click()
        with page.expect_download() as saved:
            page.get_by_role("button", name="CSV").click()
        assert "Quarry" in saved.value.path().read_text()
    with task("make a link for a customer"):
        page.get_by_role("option", name="tipper-1").click()
        page.get_by_role("button", name="Link for a customer").click()
        page.get_by_role("button", name="Create link").click()
        page.get_by_role("button", name="Copy").click()
        expect(page.get_by_text("The link is copied.")).to_be_visible()
        page.keyboard.press("Escape")


def tasks_with_fences(page, task, node):
    for shape, name, kind in [("Rectangle", "", "Polygon"), ("Circle", "Mill", "Point")]:
        with task(f"draw a {shape.lower()}"):
            open_section(page, "Fences")
            page.get_by_role("link", name=shape).click()
            drag_on_map(page)
            expect(page.get_by_label("Name")).to_be_focused()
            page.keyboard.type(name)
            page.get_by_role("button", name="Save").click()
            expect(page.get_by_role("option", name=name or "Fence 1")).to_be_visible()
            stored = node.get(f"/api/v1/fences/{name.lower() or 'fence-1'}")
            assert stored["geometry"]["type"] == kind
    with task("edit a fence"):
        open_section(page, "Fences")
        page.get_by_role("option", name="Mill").click()
        page.get_by_label("Name").click()
        page.get_by_label("Name").fill("Old mill")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("option", name="Old mill")).to_be_visible()
    with task("remove a fence"):
        open_section(page, "Fences")
        page.get_by_role("option", name="Old mill").click()
        page.get_by_role("button", name="Remove").click()
        page.get_by_role("dialog").get_by_role("button", name="Remove").click()
        until(lambda: node.call("GET", "/api/v1/fences/mill")[0] == 404)
    with task("which vehicles are in a fence?"):
        open_section(page, "Fences")
        page.get_by_role("option", name="Depot").click()
        page.get_by_role("link", name="1 vehicle is inside").click()
        expect(page.get_by_role("option")).to_contain_text(["tipper-1"])


def tasks_with_alerts(page, task, node):
    entered = page.get_by_role("option", name="tipper-1 entered Depot").first
    with task("what happened while I was away?"):
        open_section(page, "Alerts")
        expect(entered).to_be_visible()
    with task("acknowledge an alert"):
        open_section(page, "Alerts")
        entered.click()
        page.get_by_role("button", name="Acknowledge", exact=True).click()
        until(lambda: node.get("/api/v1/alerts/acknowledged")["data"])
    with task("be told about a fence"):
        open_section(page, "Alerts")
        if page.viewport_size == SCREENS["phone"]:
            page.get_by_role("button", name="Filter").click()
        page.get_by_role("combobox", name="Fence").select_option("quarry")
        page.get_by_role("button", name="Notify me").click()
        expect(page.get_by_role("button", name="Notify me", pressed=True)).to_be_visible()


@pytest.mark.parametrize("screen", SCREENS)
def test_no_task_takes_more_than_five_clicks(node, open_page, screen):
    page = open_page("about:blank", viewport=SCREENS[screen], timezone_id=NOON_ZONE.key,
                     permissions=["notifications", "clipboard-write"])
    page.add_init_script(COUNT_CLICKS)
    page.goto(node.url)
    page.wait_for_selector(".map[data-ready]")
    clicks = {}

    @contextmanager
    def task(name):
        open_section(page, "Fleet")
        page.evaluate("clicks = 0")
        yield
        clicks[name] = page.evaluate("clicks")

    tasks_with_vehicles(page, task)
    tasks_with_alerts(page, task, node)
    tasks_with_fences(page, task, node)
    print(clicks)
    assert {name: count for name, count in clicks.items() if not 0 < count <= CLICKS_MAX} == {}
