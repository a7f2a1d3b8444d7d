"""`dashboard.map`: the node checks and serves one PMTiles file, and the page draws it."""

import os
import subprocess

import pytest
from plain_node import configured, running
from playwright.sync_api import expect
from pmtiles_file import file_of_streets

MAP = '[dashboard]\nmap = "streets.pmtiles"\n'
FILE = file_of_streets()
# MapLibre draws each letter once on a canvas if it has no file of the font.
RECORD_LETTERS = """
window.letters = [];
for (const { prototype } of [CanvasRenderingContext2D, OffscreenCanvasRenderingContext2D]) {
  const { fillText } = prototype;
  prototype.fillText = function (text, ...rest) {
    letters.push(text);
    return fillText.call(this, text, ...rest);
  };
}"""


@pytest.mark.parametrize("content, more, expected", [
    (FILE, "", None),
    (None, "", "cannot be read"),
    (b"<html>Not found</html>", "", "is not a PMTiles file"),
    (b"SQLite format 3\0" + bytes(200), "", "pmtiles convert"),
    (FILE[:7] + b"\4" + FILE[8:], "", "has version 4"),
    (FILE[:-1], "", f"has only {len(FILE) - 1} of its {len(FILE)} bytes"),
    (FILE[:98] + b"\4" + FILE[99:], "", "Zstandard"),
    (FILE[:99] + b"\0" + FILE[100:], "", "neither pictures nor vector tiles"),
    (FILE, 'tiles = "https://tiles.example.com/{z}/{x}/{y}.png"', "remove one of them"),
], ids=["right", "missing", "html", "mbtiles", "version", "cut", "zstd", "type", "two maps"])
def test_config_check_says_what_is_wrong_with_the_file(tmp_path, content, more, expected):
    configured(tmp_path, MAP + more)
    if content:
        (tmp_path / "streets.pmtiles").write_bytes(content)
    command = [os.environ["MERIDIAN_BIN"], "config", "check", tmp_path / "meridian.toml"]
    checked = subprocess.run(command, capture_output=True, text=True)
    said = checked.stdout + checked.stderr
    assert (checked.returncode == 0) == (expected is None), said
    assert expected is None or ("dashboard.map" in said and expected in said), said


def test_the_node_serves_ranges_of_the_file_and_follows_a_new_one(tmp_path):
    # Beyond 4 GiB, as the file of a large country. It has holes, and takes no room.
    size = 5 << 30
    with open(tmp_path / "streets.pmtiles", "wb") as file:
        file.write(FILE)
        file.seek(size - 3)
        file.write(b"end")
    with running(tmp_path, MAP + '[auth]\napi_token = "0123456789abcdef"') as node:
        def get(**headers):
            with node.open("GET", "/map.pmtiles", **headers) as answer:
                return answer.status, answer.headers, answer.read()

        status, headers, content = get(Range="bytes=0-199999")
        assert (status, content) == (206, FILE.ljust(200_000, b"\0"))
        assert headers["Content-Range"] == f"bytes 0-199999/{size}"
        tag = headers["ETag"]
        assert get(Range=f"bytes={size - 3}-{size + 100}", If_Range=tag)[::2] == (206, b"end")
        assert get(Range="bytes=0-9", If_None_Match=tag)[::2] == (304, b"")
        status, headers, _ = get(Range=f"bytes={size}-")
        assert (status, headers["Content-Range"]) == (416, f"bytes */{size}")
        assert node.open("HEAD", "/map.pmtiles").headers["Content-Length"] == str(size)

        newer = file_of_streets("A newer town")
        (tmp_path / "newer").write_bytes(newer)
        (tmp_path / "newer").replace(tmp_path / "streets.pmtiles")
        # A part of the new file would not fit the parts that the browser has.
        assert get(Range="bytes=0-9", If_Range=tag)[::2] == (200, newer)


def test_the_page_draws_names_from_the_file_and_asks_no_other_server(tmp_path, open_page):
    owner = '<a href="https://example.com/licence">&copy; Surveyors</a><img src="/x">'
    with running(tmp_path, MAP) as node:
        page = open_page("about:blank", map_kind="whole")
        page.add_init_script(RECORD_LETTERS)
        asked = []
        page.on("request", lambda request: asked.append(request.url))
        page.goto(node.url)
        expect(page.get_by_role("alert")).to_contain_text("the node cannot send its map")
        assert "dashboard.map" in (tmp_path / "log").read_text()

        (tmp_path / "streets.pmtiles").write_bytes(file_of_streets("Жук", owner))
        page.reload()
        page.wait_for_function("() => letters.includes('Ж')")
        expect(page.get_by_role("link", name="© Surveyors")).to_have_attribute(
            "href", "https://example.com/licence")
        expect(page.get_by_role("alert")).to_have_count(0)
        assert [url for url in asked if node.url not in url or url.endswith("/x")] == []


@pytest.mark.parametrize("lost", ["api/v1/config", "map.pmtiles"])
def test_the_streets_come_after_a_lost_request(tmp_path, open_page, lost):
    (tmp_path / "streets.pmtiles").write_bytes(file_of_streets("Жук", "Surveyors"))
    with running(tmp_path, MAP) as node:
        page = open_page("about:blank")
        page.add_init_script(RECORD_LETTERS)
        page.route(f"**/{lost}", lambda route: route.abort())
        with page.expect_event("requestfailed", lambda request: request.url.endswith(lost)):
            page.goto(node.url)
        page.wait_for_selector(".map[data-ready]")
        canvas = page.locator(".map canvas").element_handle()
        page.unroute(f"**/{lost}")
        expect(page.locator(".credit")).to_contain_text("Surveyors")
        page.wait_for_function("() => letters.includes('Ж')")
        assert canvas.evaluate("canvas => canvas.isConnected"), "the map was replaced"
