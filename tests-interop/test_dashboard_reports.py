"""Compares the reports of the dashboard with a calculation of this file, on a week of recorded
traces. The rules are those of testdata/geo/SEMANTICS.md."""

import collections
import csv
import datetime
import gzip
import io
import itertools
import json
import pathlib
import urllib.parse
import urllib.request
import zipfile
import zoneinfo
from collections.abc import Callable, Iterator
from typing import NamedTuple
from xml.etree import ElementTree

import pytest
from conftest import Broker, configure
from playwright.sync_api import Page, expect
from test_dashboard import first_entries, send, wait_for_history
from test_figures import DAY_MS, Fix, distance_m

DATA = pathlib.Path(__file__).parent.parent / "testdata/geo"
ZONE = zoneinfo.ZoneInfo("America/St_Johns")
TODAY = datetime.datetime.now(ZONE).date()
WEEK = [TODAY - datetime.timedelta(days=ago) for ago in range(9, 2, -1)]
STOP_RADIUS_M, STOP_AFTER_MS, LIMIT_MPS, UNSEEN_MPS = 100, 300_000, 12, 10
FORMULA = '=SUM(1;2)<"ä">'
# The hour at which each vehicle begins its day. One of them drives over midnight.
SHIFTS = {"van-1": 6, "van-2": 9, "night-3": 20, "van-4": 11, FORMULA: 7}
FENCES = json.loads((DATA / "fences/helsinki.geojson").read_text())["features"]
CIRCLES = {fence["properties"]["name"]: fence for fence in FENCES
           if fence["geometry"]["type"] == "Point"}
for limited in CIRCLES.values():
    limited["properties"]["speed_limit_mps"] = LIMIT_MPS

Row = dict[str, str]
OpenPage = Callable[..., Page]


class Trip(NamedTuple):
    since_ms: int
    until_ms: int
    way_m: float
    start: Fix
    end: Fix


def moment_ms(day: datetime.date, hour: int = 0) -> int:
    return int(datetime.datetime.combine(day, datetime.time(hour), ZONE).timestamp()) * 1000


def week_of_tracks() -> dict[str, list[Fix]]:
    """Each vehicle drives another recording each day, and then parks. Times are whole seconds."""
    recorded = collections.defaultdict(dict)
    with gzip.open(DATA / "traces/helsinki_quick.csv.gz", "rt") as file:
        for row in csv.DictReader(file):
            ts = int(row["ts_ms"]) // 1000 * 1000
            recorded[row["device_id"]][ts] = Fix(ts, float(row["lat"]), float(row["lon"]))
    recordings = [sorted(fixes.values()) for _, fixes in sorted(recorded.items())]
    tracks = collections.defaultdict(list)
    for (number, (name, hour)), (count, day) in itertools.product(
            enumerate(SHIFTS.items()), enumerate(WEEK)):
        fixes = recordings[(number + count) % len(recordings)]
        shift_ms = moment_ms(day, hour) - fixes[0].ts
        tracks[name] += [fix._replace(ts=fix.ts + shift_ms) for fix in fixes]
        tracks[name].append(fixes[-1]._replace(ts=tracks[name][-1].ts + 2 * STOP_AFTER_MS))
    return dict(tracks)


TRACKS = week_of_tracks()


def trips_of(track: list[Fix]) -> Iterator[Trip]:
    anchor, start = 0, (0, track[0].ts)
    for at, fix in enumerate(track):
        if distance_m(track[anchor], fix) > STOP_RADIUS_M:
            # A vehicle that was switched off has left in time for its first position.
            unseen_ms = max(STOP_AFTER_MS, int(distance_m(track[at - 1], fix) / UNSEEN_MPS) * 1000)
            start = start or (at - 1, max(track[at - 1].ts, fix.ts - unseen_ms))
            anchor = at
        elif start and fix.ts - track[anchor].ts >= STOP_AFTER_MS:
            way = track[start[0]:anchor + 1]
            # A vehicle that has stayed within the radius of its start has made no trip.
            if any(distance_m(way[0], place) > STOP_RADIUS_M for place in way):
                way_m = sum(itertools.starmap(distance_m, itertools.pairwise(way)))
                yield Trip(start[1], track[anchor].ts, way_m, way[0], fix)
            start = None


def kilometres_on(day: datetime.date, track: list[Fix]) -> float:
    """Each step is divided among the days in proportion to its time, over a day at most."""
    since_ms, until_ms = moment_ms(day), moment_ms(day + datetime.timedelta(days=1))
    metres = 0.0
    for before, fix in itertools.pairwise(track):
        left_ms = max(before.ts, fix.ts - DAY_MS)
        if (inside_ms := min(fix.ts, until_ms) - max(left_ms, since_ms)) > 0:
            metres += distance_m(before, fix) * inside_ms / (fix.ts - left_ms)
    return metres / 1000


def is_in(circle: str, fix: Fix) -> bool:
    lon, lat = CIRCLES[circle]["geometry"]["coordinates"]
    return distance_m(Fix(0, lat, lon), fix) <= CIRCLES[circle]["properties"]["radius_m"]


def visits_of(circle: str, track: list[Fix]) -> list[tuple[int, int | None]]:
    runs = itertools.groupby(track, lambda fix: is_in(circle, fix))
    crossings = [(inside, next(fixes).ts) for inside, fixes in runs] + [(False, None)]
    return [(entered, left) for (inside, entered), (_, left) in itertools.pairwise(crossings)
            if inside]


def speeding_of(circle: str, track: list[Fix]) -> list[int]:
    def is_too_fast(step: tuple[Fix, Fix]) -> bool:
        speed_mps = distance_m(*step) * 1000 / (step[1].ts - step[0].ts)
        return speed_mps > LIMIT_MPS and is_in(circle, step[1])

    runs = itertools.groupby(itertools.pairwise(track), is_too_fast)
    return [next(steps)[1].ts for is_fast, steps in runs if is_fast]


def send_tracks(broker: Broker, tracks: dict[str, list[Fix]]) -> None:
    """`van-2` parks in another region at the end. Its earlier trips must stay in the reports."""
    for name, (*way, last) in tracks.items():
        send(broker, name, json.dumps([fix._asdict() for fix in way]))
        send(broker, name, json.dumps(last._asdict()), "espoo" if name == "van-2" else "hel")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    """Yields a broker with the week. Each place counts as it was sent, and is reported."""
    folder = tmp_path_factory.mktemp("reports")
    broker = configure(folder)
    with open(folder / "meridian.toml", "a") as file:
        file.write('[geo]\nmax_speed = "off"\nmax_silence = "off"\nmin_distance = "0m"\n')
    broker.start()
    try:
        send(broker, "van-1", json.dumps(TRACKS["van-1"][0]._asdict()))
        wait_for_history(broker, "van-1")
        collection = json.dumps({"type": "FeatureCollection", "features": FENCES}).encode()
        url = f"http://127.0.0.1:{broker.http}/api/v1/fences"
        urllib.request.urlopen(urllib.request.Request(url, collection), timeout=60).close()
        send_tracks(broker, TRACKS)
        for name, track in TRACKS.items():
            device, since_ms = urllib.parse.quote(name), list(trips_of(track))[-1].until_ms
            last_stop = f"alerts?device={device}&type=deviceStopped&since={since_ms}"
            first_entries(broker.http, last_stop)
        yield broker
    finally:
        broker.kill()


def open_report(node: Broker, open_page: OpenPage, days: list[datetime.date]) -> Page:
    """Opens the page in another time zone than that of the report."""
    address = f"http://127.0.0.1:{node.http}/#/reports?from={days[0]}&to={days[-1]}"
    page = open_page(address, timezone_id="Asia/Tokyo", map_kind="none")
    page.get_by_role("button", name="Settings").click()
    page.get_by_role("dialog").get_by_label("Time zone").select_option(ZONE.key)
    page.get_by_label("Units").select_option("metric")
    page.get_by_role("button", name="Close").click()
    return page


def download(page: Page, report: str, kind: str) -> bytes:
    page.get_by_role("button", name=report, exact=True).click()
    expect(page.get_by_role("heading", level=2)).to_contain_text(report)
    with page.expect_download() as saved:
        page.get_by_role("button", name=kind).click()
    return saved.value.path().read_bytes()


def rows_of(page: Page, report: str) -> list[Row]:
    rows = list(csv.DictReader(io.StringIO(download(page, report, "CSV").decode("utf-8-sig"))))
    assert rows and not any(row["Vehicle"].startswith("=") for row in rows)
    return [row | {"Vehicle": row["Vehicle"].removeprefix("'")} for row in rows]


def ms(text: str) -> int | None:
    return int(datetime.datetime.fromisoformat(text).timestamp()) * 1000 if text else None


@pytest.mark.parametrize("days", [WEEK, WEEK[3:4]], ids=["week", "day"])
def test_reports_equal_an_independent_calculation(
        node: Broker, open_page: OpenPage, days: list[datetime.date]) -> None:
    period = range(moment_ms(days[0]), moment_ms(days[-1] + datetime.timedelta(days=1)))
    page = open_report(node, open_page, days)
    all_trips = {name: list(trips_of(track)) for name, track in TRACKS.items()}
    trips = [(name, trip) for name in TRACKS for trip in all_trips[name] if trip.since_ms in period]
    # The files have whole metres.
    assert {(row["Vehicle"], ms(row["Departure"]), ms(row["Arrival"])): float(row["Distance (km)"])
            for row in rows_of(page, "Trips")} == pytest.approx(
        {(name, trip.since_ms, trip.until_ms): trip.way_m / 1000 for name, trip in trips},
        abs=0.002)
    expect(page.get_by_role("status").filter(has_text="rows")).to_have_text(f"{len(trips)} rows")

    kilometres = {(name, str(day)): kilometres_on(day, TRACKS[name])
                  for name, day in itertools.product(TRACKS, days)}
    assert {(row["Vehicle"], row["Day"]): float(row["Distance (km)"])
            for row in rows_of(page, "Distances")} == pytest.approx(kilometres, abs=0.01)
    for part in "tfoot", ".report-overview":
        expect(page.locator(part)).to_contain_text(f"{sum(kilometres.values()):,.0f} km")
    page.get_by_role("button", name="Sums for each vehicle").click()
    page.get_by_role("button", name="Sort by: Distance").click()
    farthest = sorted(TRACKS, key=lambda name: -sum(kilometres[name, str(day)] for day in days))
    expect(page.get_by_role("rowheader")).to_have_text([*farthest, "Total"])

    assert {(row["Vehicle"], ms(row["Arrival"]), ms(row["Departure"]))
            for row in rows_of(page, "Stops")} == {
        (name, trip.until_ms, after and after.since_ms) for name, own in all_trips.items()
        for trip, after in itertools.pairwise([*own, None]) if trip.until_ms in period}

    assert {(row["Vehicle"], row["Fence"], ms(row["Entered"]), ms(row["Left"]))
            for row in rows_of(page, "Visits") if row["Fence"] in CIRCLES} == {
        (name, circle, entered, left if (left or 0) in period else None)
        for name, circle in itertools.product(TRACKS, CIRCLES)
        for entered, left in visits_of(circle, TRACKS[name])
        if entered in period or (left or 0) in period}

    assert {(row["Vehicle"], row["Place"], ms(row["Time"]))
            for row in rows_of(page, "Speeding")} == {
        (name, circle, ts) for name, circle in itertools.product(TRACKS, CIRCLES)
        for ts in speeding_of(circle, TRACKS[name]) if ts in period}


def test_the_page_calculates_the_same_rows_if_a_node_lacks_the_route(
        node: Broker, open_page: OpenPage) -> None:
    of_node, of_browser = (open_report(node, open_page, WEEK[2:4]) for _ in range(2))
    of_browser.route("**/api/v1/reports/*", lambda route: route.fulfill(status=404, json={}))
    # The page has already read the trips, so they come last.
    for report in "Stops", "Visits", "Speeding", "Trips":
        lines = [sorted(download(page, report, "CSV").splitlines())
                 for page in (of_node, of_browser)]
        assert lines[0] == lines[1] and len(lines[0]) > 1, report
    assert rows_of(of_browser, "Distances")
    expect(of_browser.get_by_text("a trip counts for its first day")).to_be_visible()


@pytest.mark.parametrize(("status", "problem", "text"), [
    (503, {"detail": "busy"}, "Try again. (busy)"), (422, {"field": "from"}, "Choose fewer days")])
def test_the_page_shows_any_other_refusal(
        node: Broker, open_page: OpenPage, status: int, problem: Row, text: str) -> None:
    page = open_report(node, open_page, WEEK[:1])
    page.route("**/api/v1/reports/*", lambda route: route.fulfill(status=status, json=problem))
    page.get_by_role("button", name="Stops", exact=True).click()
    expect(page.get_by_text(text)).to_be_visible()
    expect(page.locator("tbody tr")).to_have_count(0)


def test_a_report_has_only_the_chosen_vehicles_and_fence(node: Broker, open_page: OpenPage) -> None:
    page = open_report(node, open_page, WEEK)
    chosen = ["van-1", "van-2"]
    for name in chosen:
        page.get_by_role("button", name=name).click()
    page.get_by_role("combobox", name="Fence").select_option(label="otaniemi")
    expect(page.get_by_text("Vehicles: van-1, van-2. Fence: otaniemi.")).to_be_visible()
    assert [(row["Vehicle"], ms(row["Departure"]), row["From"] == "otaniemi")
            for row in rows_of(page, "Trips")] == [
        (name, trip.since_ms, is_in("otaniemi", trip.start))
        for name in chosen for trip in trips_of(TRACKS[name])
        if is_in("otaniemi", trip.start) or is_in("otaniemi", trip.end)]
    assert [(row["Vehicle"], ms(row["Entered"])) for row in rows_of(page, "Visits")] == [
        (name, entered) for name in chosen for entered, _ in visits_of("otaniemi", TRACKS[name])]


def test_files_and_paper_have_all_rows(node: Broker, open_page: OpenPage) -> None:
    page = open_report(node, open_page, WEEK)
    rows = rows_of(page, "Visits")
    book = zipfile.ZipFile(io.BytesIO(download(page, "Visits", "XLSX")))
    # From this size on, the library would start a worker that the policy of the page forbids.
    assert book.getinfo("xl/worksheets/sheet1.xml").file_size > 160_000
    sheet = ElementTree.fromstring(book.read("xl/worksheets/sheet1.xml"))
    texts = ["".join(text.itertext())
             for text in ElementTree.fromstring(book.read("xl/sharedStrings.xml"))]
    cells = [[cell.findtext("{*}v") for cell in row] for row in sheet.findall(".//{*}row")[1:]]
    *cells, sums = filter(None, cells)
    assert texts[int(sums[0])] == "Total"
    assert sheet.find(".//{*}f") is None
    epoch = datetime.datetime(1899, 12, 30)
    assert [(texts[int(name)], epoch + datetime.timedelta(seconds=round(float(days) * 86_400)))
            for name, _, days, *_ in cells] == [
        (row["Vehicle"], datetime.datetime.fromisoformat(row["Entered"][:19])) for row in rows]

    expect(page.locator("tbody tr")).to_have_count(200)
    page.evaluate("""addEventListener('beforeprint', () => {
        window.printedRows = document.querySelectorAll('tbody tr').length })""")
    assert page.pdf().count(b"/Type /Page\n") > 5
    assert page.evaluate("window.printedRows") == len(rows)

    tracks = ElementTree.fromstring(download(page, "Visits", "GPX")).findall("{*}trk")
    assert {track.findtext("{*}name") for track in tracks} == TRACKS.keys()
    for track in tracks:
        points = [Fix(ms(point.findtext("{*}time")), float(point.get("lat")),
                      float(point.get("lon"))) for point in track.findall(".//{*}trkpt")]
        sent = [fix for fix in TRACKS[track.findtext("{*}name")]
                if fix.ts < moment_ms(WEEK[-1] + datetime.timedelta(days=1))]
        moved = {fix for before, fix in itertools.pairwise(sent) if before[1:] != fix[1:]}
        assert points == sorted(points) and moved <= set(points) <= set(sent)


def test_a_row_leads_to_its_trip(node: Broker, open_page: OpenPage) -> None:
    query = f"from={WEEK[0]}&to={WEEK[0]}&vehicle=van-1"
    page = open_page(f"http://127.0.0.1:{node.http}/#/reports?{query}", timezone_id=ZONE.key,
                     map_kind="none", viewport={"width": 1280, "height": 760})
    row = page.locator("tbody tr").nth(2)
    origin, destination = (row.locator("td").nth(at).inner_text() for at in (1, 3))
    row.get_by_role("link").click()
    trip = page.locator(".trips button").nth(2)
    expect(trip).to_contain_text(f"{origin} to {destination}")
    expect(trip).to_have_attribute("aria-pressed", "true")
    trip.click()
    expect(trip).to_have_attribute("aria-pressed", "false")
