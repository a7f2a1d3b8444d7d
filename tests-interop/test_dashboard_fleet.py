"""The page Fleet in a browser: critical vehicles, places in words, and the panel of a phone."""

import json
import re
import time

import pytest
from plain_node import running, until
from playwright.sync_api import expect
from test_dashboard import send

IMEI = "352094081234567"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Six vehicles that are parked at one place near Lahti."""
    with running(tmp_path_factory.mktemp("fleet")) as node:
        assert node.call("PUT", f"/api/v1/vehicles/{IMEI}", {"name": "Ómnibus"})[0] < 300
        for device in [IMEI, *(f"bus-{number}" for number in range(5))]:
            node.report(device, (9000, 61, 25.7), (8000, 61, 25.7))
        yield node


def test_an_old_sos_is_first_and_on_top_until_it_is_acknowledged(node, open_page):
    sos = {"ts": int(time.time()) - 7200, "lat": 61, "lon": 25.7, "alarm": "sos"}
    send(node, IMEI, json.dumps(sos))
    until(lambda: node.get("/api/v1/alerts/critical")["data"])
    page = open_page(node.url)
    rows = page.get_by_role("option")
    expect(rows).to_have_count(6)
    expect(rows.first).to_have_text(re.compile("Ómnibus.*1 critical"))
    expect(page.get_by_role("link", name="Alerts 1 Critical")).to_be_visible()
    page.get_by_role("button", name="Moving 0").click()
    expect(rows).to_have_text([re.compile("Ómnibus")])

    # The map goes to the open vehicle, and the critical one covers even that.
    page.wait_for_selector(".map[data-ready]")
    page.goto(f"{node.url}/#/fleet/bus-1")
    until(lambda: page.locator(".maplibregl-canvas").click() or page.url.endswith(IMEI))
    page.get_by_role("button", name="Acknowledge").click()
    expect(page.locator(".open-alert, .badge.critical")).to_have_count(0)
    page.get_by_role("link", name="Back to all vehicles").click()
    expect(rows.last).to_contain_text("Ómnibus")


def test_a_phone_pulls_the_panel_up_and_names_a_place(node, open_page):
    page = open_page(node.url, viewport={"width": 390, "height": 760}, map_kind="towns")
    grip = page.get_by_role("button", name="Enlarge the panel")
    grip.hover()
    page.mouse.down()
    page.mouse.move(195, 250, steps=3)
    page.mouse.up()
    expect(grip).to_have_attribute("aria-expanded", "true")
    assert page.locator(".panel").bounding_box()["height"] > 550

    page.get_by_role("searchbox").fill("omni")
    page.get_by_role("option", name=re.compile("Ómnibus.* km north-east of Lahti")).click()
    expect(grip).to_have_attribute("aria-expanded", "false")
    page.get_by_role("link", name="Name this place").click()
    expect(page.get_by_label("Name")).to_be_focused()
    page.keyboard.type("Garage")
    expect(page.get_by_text("would be inside")).to_contain_text("Ómnibus")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("option", name="Garage").click()
    assert node.get("/api/v1/fences/garage")["properties"]["place_only"]
    page.get_by_role("button", name="Remove").click()
    expect(page.get_by_role("dialog")).to_contain_text("6 vehicles")
    expect(page.get_by_role("dialog")).not_to_contain_text(IMEI)
