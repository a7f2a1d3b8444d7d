"""Takes the pictures of the demo. Only scripts/demo-pictures runs this file."""

import os
from pathlib import Path

import pytest
from playwright.sync_api import expect
from running_demo import running_demo

SCREENS = {
    "wide": {"viewport": {"width": 1440, "height": 860}},
    "phone": {"viewport": {"width": 390, "height": 800}, "device_scale_factor": 2},
}
# The address of each view, the thing to try that leads on from there, and an element with its data.
VIEWS = {
    "fleet": ("fleet", None, ".row"),
    "yesterday": ("fleet", "Look at yesterday", ".timeline"),
    "report": ("reports", None, "tbody"),
    "sos": ("fleet", "Handle an SOS", ".chosen"),
    "fences": ("fences/esplanadi", None, "form"),
    "mqtt": ("mqtt", None, "text=demo-hki-1"),
    "operations": ("operations", None, "tbody"),
}
# The map draws its last names after it is ready, and a chart needs several samples.
SETTLE_MS = 10_000
# A busy machine needs longer, which shows in its frames.
SETTLE = "async () => { for (let n = 0; n < 120; n++) await new Promise(requestAnimationFrame) }"


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    with running_demo(tmp_path_factory.mktemp("demo")) as running:
        yield running


@pytest.mark.parametrize("theme", ["light", "dark"])
@pytest.mark.parametrize("screen", SCREENS)
@pytest.mark.parametrize("view", VIEWS)
def test_picture(demo, open_page, view, screen, theme):
    address, thing, ready = VIEWS[view]
    page = open_page(f"{demo.url}#/{address}", color_scheme=theme, timezone_id="Europe/Helsinki",
                     **SCREENS[screen])
    expect(page.locator(".banner.critical")).to_be_visible()
    if thing:
        if screen == "phone":
            page.get_by_role("button", name="Five things to try").click()
        page.get_by_role("link", name=thing).click()
    expect(page.locator(ready).first).to_be_attached()
    if page.locator(".map").is_visible():
        page.wait_for_selector(".map[data-ready]")
    page.wait_for_timeout(SETTLE_MS)
    page.evaluate(SETTLE)
    page.screenshot(path=Path(os.environ["MERIDIAN_PICTURES"], f"demo-{view}-{screen}-{theme}.png"))
