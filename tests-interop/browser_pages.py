"""The fixtures that open pages in Chromium."""

import json
import os
import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

# Only a page that hangs may reach this limit. In a container, the threads of a browser compete with
# those of all other tests, and a page needs ten times as long as it does alone.
WAIT_TIMEOUT_MS = 400_000
UNUSED_FEATURES = [
    # Parts of the browser's own window, each of which would start a process for each test.
    "SpareRendererForSitePerProcess", "InitialWebUI", "PreloadTopChromeWebUI",
    "WebUIOmniboxPopup", "WebUIOmniboxAimPopup", "WebUIReloadButton",
    # This list replaces that of Playwright. These features would ask other hosts,
    "AimEnabled", "LensOverlay", "MediaRouter", "NetworkTimeServiceQuerying", "OptimizationHints",
    "PreconnectToSearch", "Translate",
    # and these would change how a test opens and closes its pages.
    "DestroyProfileOnBrowserClose", "HttpsFirstBalancedModeAutoEnable", "HttpsUpgrades",
    "PaintHolding",
]
BROWSER_OPTIONS = [
    # The map needs an emulated graphics card. The rest of the page is drawn faster without it.
    "--use-angle=swiftshader", "--enable-unsafe-swiftshader", "--in-process-gpu",
    "--disable-gpu-compositing", "--disable-gpu-rasterization",
    "--disable-quic", "--disable-background-networking", "--disable-component-update",
    "--disable-sync", f"--disable-features={','.join(UNUSED_FEATURES)}",
]
KEEPS_PICTURES = "MERIDIAN_PICTURES" in os.environ
# The processor draws the map. So a page has few frames, and few pixels unless pictures are kept.
PAGE_OPTIONS = {
    "locale": "en-IE", "reduced_motion": "reduce",
    "device_scale_factor": 1 if KEEPS_PICTURES else 0.5,
}
# The map does all its work, except for colouring the pixels.
WITHOUT_PIXELS = """for (const draw of ['clear', 'drawArrays', 'drawElements']) {
    WebGL2RenderingContext.prototype[draw] = () => {};
}"""
WITHOUT_WEBGL = """{
    const { getContext } = HTMLCanvasElement.prototype;
    HTMLCanvasElement.prototype.getContext = function (kind, options) {
        return kind.startsWith('webgl') ? null : getContext.call(this, kind, options);
    };
}"""


def replacing(file_pattern, content):
    """A script that answers the page's requests for a file with other JSON."""
    return f"""{{
        const fetchFromNode = fetch;
        const isReplaced = (resource) => /{file_pattern}$/.test(resource);
        window.fetch = async (resource, options) => isReplaced(resource)
            ? Response.json({json.dumps(content)}) : fetchFromNode(resource, options);
    }}"""


# Cutting the real coasts and towns into tiles takes longer than most tests.
NO_SHAPES = {"type": "GeometryCollection", "geometries": []}
WITHOUT_COASTS = replacing(r"countries-\d+m\.json", {
    "type": "Topology", "arcs": [], "objects": {"countries": NO_SHAPES, "land": NO_SHAPES}})
WITHOUT_TOWNS = replacing(r"places\.json", {
    "names": "Null Island", "lon": [0], "lat": [0], "population": [1]})
# The scripts that make each kind of map.
MAPS = {
    "whole": [],
    "towns": [WITHOUT_PIXELS, WITHOUT_COASTS],
    "bare": [WITHOUT_PIXELS, WITHOUT_COASTS, WITHOUT_TOWNS],
    "none": [WITHOUT_WEBGL],
}


@pytest.fixture(scope="session")
def browser():
    with sync_playwright() as playwright:
        program = shutil.which("chromium-headless-shell")
        assert program, "Chromium is missing: run scripts/setup --tests"
        browser = playwright.chromium.launch(executable_path=program, args=BROWSER_OPTIONS)
        yield browser
        browser.close()


@pytest.fixture
def open_page(browser):
    """Returns a function that opens pages. An error in one of them fails the test. `map_kind` is a
    key of MAPS; a page for a picture always has the whole map. The service worker copies all files,
    and hides requests from a test."""
    errors, contexts = [], []

    def open_page(url, map_kind="bare", has_service_worker=False, **options):
        context = browser.new_context(**PAGE_OPTIONS | options)
        contexts.append(context)
        if not has_service_worker:
            context.add_init_script("delete Navigator.prototype.serviceWorker")
        for script in MAPS["whole" if KEEPS_PICTURES else map_kind]:
            context.add_init_script(script)
        page = context.new_page()
        page.set_default_timeout(WAIT_TIMEOUT_MS)
        page.on("pageerror", lambda error: errors.append(str(error)))
        # pytest shows these lines only for a test that fails.
        page.on("requestfailed", lambda request: print(request.failure, request.url))
        page.goto(url)
        return page

    expect.set_options(timeout=WAIT_TIMEOUT_MS)
    yield open_page
    for context in contexts:
        context.close()
    assert not errors, errors
