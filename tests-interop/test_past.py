"""The past keeps its vehicles and its drivers, and each day has its own kilometres.

Most reports are read from mails, which release 0.3 can send, too."""

import csv
import datetime
import io
import json
import time
import zoneinfo
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from xml.etree import ElementTree

import pytest
from conftest import Broker
from fleet_api import call, done, drive, get, running, until, yard
from playwright.sync_api import Page, expect
from receivers import mail_server

MINUTE_MS, HOUR_MS, DAY_MS = 60_000, 3_600_000, 86_400_000
KM_PER_DEGREE = 111.19508
# Both have midnights inside an hour of UTC. In the chosen one, no day ends during the test.
ZONE = next(zone for zone in map(zoneinfo.ZoneInfo, ["Asia/Kolkata", "Pacific/Marquesas"])
            if 3 <= datetime.datetime.now(zone).hour < 23)
YESTERDAY = datetime.datetime.now(ZONE).date() - datetime.timedelta(days=1)
BEGIN_MS = int(datetime.datetime.combine(YESTERDAY, datetime.time(), ZONE).timestamp()) * 1000
VAN = {"name": "Van 7", "plate": "ABC-123", "group": "North", "driver": "Early shift"}
TRUCK = {"name": "Truck 2", "plate": "XYZ-9", "group": "South", "driver": "Late shift"}
Fixes = list[dict[str, Any]]


def at(hour: float) -> int:
    return BEGIN_MS + round(hour * HOUR_MS)


def way(hour: float, km: int, lon: float = 20, step: int = 1) -> Fixes:
    """A stop, a drive from the latitude 60 to the south at one kilometre a minute, and a stop."""
    return [{"ts": at(hour) + minute * MINUTE_MS, "lon": lon,
             "lat": 60 - min(max(minute, 0), km) / KM_PER_DEGREE}
            for minute in [-10, *range(0, km + 1, step), km + 10]]


class Office(NamedTuple):
    node: Broker
    mails: list[Any]

    def send(self, device: str, fixes: Fixes) -> None:
        done(self.node, "POST", "publish",
             {"topic": f"gps/hel/{device}/position", "qos": 1, "payload": json.dumps(fixes)})
        until(lambda: get(self.node, f"alerts?device={device}&since={fixes[-1]['ts']}")["data"])

    def describe(self, path: str, vehicle: dict[str, str]) -> None:
        done(self.node, "PUT", f"vehicles/{path}", vehicle)

    def mailed(self, report: str, device: str, **more: Any) -> str:
        done(self.node, "PUT", "report-schedules/one", {
            "name": "One", "report": report, "time_zone": ZONE.key, "devices": [device],
            "recipients": ["office@example.com"], **more})
        assert done(self.node, "POST", "report-schedules/one/test")["data"][0]["error"] is None
        return str(next(self.mails[-1].iter_attachments()).get_content()).lstrip("\ufeff")

    def rows(self, report: str, device: str, *titles: str, **more: Any) -> list[list[str | None]]:
        rows = csv.DictReader(io.StringIO(self.mailed(report, device, **more)))
        return [[row.get(title) for title in titles] for row in rows]

    def report(self, kind: str, query: str) -> Any:
        return get(self.node, f"reports/{kind}?to={YESTERDAY}&time_zone={ZONE.key}&{query}")

    def figures(self, query: str) -> Any:
        """The figures of the day before yesterday and of yesterday, when both are complete."""
        path = f"figures?{query}&zone={ZONE.key}&by=day&since={at(-24)}&until={at(24)}"
        return until(lambda: len(days := get(self.node, path)["data"]) >= 2 and days[-2:])

    def earlier(self, device: str) -> list[dict[str, str]]:
        return [one["vehicle"] for one in get(self.node, f"vehicles/{device}/earlier")["data"]]


@pytest.fixture(scope="module")
def office(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    folder = tmp_path_factory.mktemp("past")
    with mail_server(folder / "smtp") as smtp, running(folder, 1, smtp.config) as (node,):
        done(node, "PUT", "fences/yard", yard(radius_m=69_500, speed_limit_mps=10))
        office = Office(node, smtp.mails)
        office.send("first", way(1, 5))
        until(lambda: call(node, "GET", "figures?device=first")[0] == 200)
        # Their figures are calculated while the first tests run.
        office.send("night", way(-1, 300, lon=25))
        office.send("ship", way(-30, 3300, step=4))
        yield office


@pytest.mark.parametrize("change", ["put", "import", "removal"])
def test_the_past_keeps_its_vehicle_and_its_driver(office: Office, change: str) -> None:
    office.send(change, way(8, 20, lon=25))
    office.describe(change, VAN)
    if change == "put":
        office.describe(change, TRUCK)
    elif change == "import":
        file = f"device,{','.join(TRUCK)}\n{change},{','.join(TRUCK.values())}\n"
        done(office.node, "POST", "vehicles", file.encode())
    else:
        done(office.node, "DELETE", f"vehicles/{change}")
    (speeding,) = get(office.node, f"alerts?device={change}&type=deviceOverspeed")["data"]
    assert speeding.get("vehicle") == VAN
    for report in "trips", "stops", "distance", "visits", "speeding":
        assert office.rows(report, change, "Vehicle", "Number plate", "Group", "Driver") == [
            list(VAN.values())], report
    assert office.rows("groups", change, "Group", "Distance (km)") == [["North", "20"]]
    assert not office.rows("trips", change, groups=["South"])

    now_ms = int(time.time() + 1) * 1000
    office.send(change, [way(8, 20, lon=25)[-1] | {"ts": now_ms, "alarm": "sos"}])
    (alarm,) = get(office.node, f"alerts?device={change}&type=alarm")["data"]
    assert alarm.get("vehicle") == (None if change == "removal" else TRUCK)
    done(office.node, "DELETE", f"devices/{change}")
    assert office.earlier(change) == []


def test_a_correction_divides_a_trip_between_its_drivers(office: Office) -> None:
    office.send("shared", way(10, 60))
    office.describe("shared", {"driver": "Driver 1"})
    office.describe(f"shared?since={at(10.5)}", {"driver": "Driver 2"})
    office.describe(f"shared?since={at(10.25)}&until={at(10.5)}", {"driver": "Driver 3"})
    assert get(office.node, "vehicles/shared")["driver"] == "Driver 2"
    office.describe("shared?since=0&only=plate", {"driver": "Driver 2", "plate": "S-1"})
    assert office.rows("drivers", "shared", "Driver", "Trips", "Distance (km)") == [
        ["Driver 1", "1", "15"], ["Driver 2", "0", "30"], ["Driver 3", "0", "15"]]
    (entry,) = office.report("distance", "driver=Driver%203")["vehicles"]
    assert (entry["plate"], entry["days"][0]["driving_ms"]) == ("S-1", 15 * MINUTE_MS)
    done(office.node, "DELETE", "vehicles/shared?since=0")
    assert office.earlier("shared") == []


@pytest.mark.parametrize(("query", "field"), [
    ("until=5", "since"), ("since=2999-01-01T00:00:00Z", "since"), ("since=9&until=9", "until"),
    ("since=0&only=notes", "only"), ("since=soon", "since")])
def test_a_wrong_correction_names_its_parameter(office: Office, query: str, field: str) -> None:
    status, problem = call(office.node, "PUT", f"vehicles/wrong?{query}", VAN)
    assert (status, problem["field"]) == (422, field)


def test_a_van_with_a_new_tracker_stays_one_vehicle(office: Office) -> None:
    for device, hour, plate in ("swap-old", 8, "NEW-1"), ("swap-new", 14, "new 1"):
        office.send(device, way(hour, 10))
        office.describe(device, VAN | {"plate": plate})
    office.describe("swap-old", TRUCK)
    assert office.rows("groups", "swap-*", "Vehicles", "Distance (km)") == [["1", "20"]]
    for query, devices in [("swap-new&same_vehicle=true", ["swap-old", "swap-new"]),
                           ("swap-old&same_vehicle=true", []), ("swap-old", ["swap-old"])]:
        found = office.report("trips", f"device={query}")["vehicles"]
        assert [one["device"] for one in found] == devices


@pytest.mark.parametrize(("case", "one", "other"), [
    ("gap", {"plate": "M-AB 123"}, {"plate": "MA-B 123"}),
    ("plate", {"plate": "n/a"}, {"plate": "n/a"}), ("name", {"name": "Van"}, {"name": "Van"})])
def test_vehicles_that_look_alike_stay_apart(
        office: Office, case: str, one: dict[str, str], other: dict[str, str]) -> None:
    for device, vehicle in (f"{case}-1", one), (f"{case}-2", other):
        office.send(device, way(8, 5))
        office.describe(device, vehicle)
    if one != other:
        done(office.node, "DELETE", f"vehicles/{case}-2")
    found = office.report("trips", f"device={case}-1&same_vehicle=true")["vehicles"]
    assert [entry["device"] for entry in found] == [f"{case}-1"]


def test_the_past_of_a_removed_vehicle_can_be_removed(office: Office) -> None:
    office.describe("sold", VAN)
    done(office.node, "DELETE", "vehicles/sold")
    assert call(office.node, "DELETE", "vehicles/sold")[0] == 404
    assert office.earlier("sold") == [VAN]
    done(office.node, "DELETE", "vehicles/sold?since=0")
    assert office.earlier("sold") == []
    assert call(office.node, "DELETE", "vehicles/sold?since=0")[0] == 404


def test_earlier_descriptions_stay_in_their_region(own_broker: Broker) -> None:
    node, path = own_broker, "vehicles/mover"

    def drivers(user: str) -> list[str]:
        return [one["vehicle"]["driver"] for one in get(node, f"{path}/earlier", user)["data"]]

    drive(node, "mover", 60, seconds_ago=600)
    for driver in "Driver 1", "Driver 2":
        done(node, "PUT", path, {"driver": driver})
    (first,) = get(node, f"{path}/earlier")["data"]
    drive(node, "mover", 60.01, region="tku")
    done(node, "PUT", "users/root", {"password": "secret-1", "role": "admin"})
    desk = {"password": "secret-1", "role": "dispatcher", "regions": ["tku"]}
    done(node, "PUT", "users/desk", desk, "root")
    done(node, "PUT", path, {"driver": "Driver 3"}, "desk")
    assert drivers("desk") == ["Driver 2"]
    assert call(node, "PUT", f"{path}?since=0", VAN, "desk")[0] == 403
    assert call(node, "DELETE", f"{path}?since=0", user="desk")[0] == 403
    done(node, "PUT", f"{path}?since={first['until']}", VAN, "desk")
    assert drivers("root") == ["Driver 1"]


def test_a_way_on_a_ferry_is_marked_and_is_no_driving(office: Office) -> None:
    at_sea = range(at(8) + 21 * MINUTE_MS, at(8) + 101 * MINUTE_MS)
    office.send("ferry", [fix | {"ignition": fix["ts"] not in at_sea} for fix in way(8, 115)])
    ((km, minutes),) = office.rows("distance", "ferry", "Distance (km)", "Driving time (min)")
    assert km == minutes and float(km or 0) == pytest.approx(35, abs=1)
    rows = office.rows("trips", "ferry", "Distance (km)", "Carried (km)")
    assert [list(map(bool, row)) for row in rows] == [[True, False], [False, True], [True, False]]
    assert len(office.rows("stops", "ferry")) == 1


@pytest.mark.parametrize(("km", "times"), [(10, ["08:08", "08:13"]), (20, ["08:18", ""])])
def test_a_new_fence_has_the_visits_of_the_past(office: Office, km: int, times: list[str]) -> None:
    name = f"new-{km}"
    office.send(name, way(8, 20, lon=km + 30))
    centre = {"type": "Point", "coordinates": [km + 30, 60 - km / KM_PER_DEGREE]}
    fence = yard(radius_m=2500) | {"id": name, "geometry": centre}
    done(office.node, "PUT", f"fences/{name}", fence)
    rows = office.rows("visits", name, "Entered", "Left", fence=name)
    assert [[str(cell)[11:16] for cell in row] for row in rows] == [times]
    # The vehicle that still stands there has not entered again.
    (entry,) = get(office.node, f"reports/visits?from=2020-01-01&fence={name}")["vehicles"]
    assert len(entry["visits"]) == 1


def test_a_visit_from_the_day_before_keeps_the_driver_of_its_beginning(office: Office) -> None:
    centre = {"type": "Point", "coordinates": [70, 60]}
    done(office.node, "PUT", "fences/night", yard() | {"id": "night", "geometry": centre})
    office.send("overnight", way(-3, 0, lon=70)[:1] + way(8, 10, lon=70))
    office.describe("overnight", {"driver": "Evening"})
    office.describe(f"overnight?since={at(-1)}", {"driver": "Morning"})
    for query, drivers in ("", ["Evening"]), ("&driver=Morning", []):
        found = office.report("visits", f"device=overnight&fence=night{query}")["vehicles"]
        assert [entry["driver"] for entry in found] == drivers


def test_the_file_in_a_spanish_mail_has_semicolons_and_decimal_commas(office: Office) -> None:
    file = office.mailed("distance", "first", language="es", units="imperial")
    assert file.splitlines()[1] == f"first;{YESTERDAY};1;5;3,107"


def test_a_file_of_tracks_has_only_the_times_of_its_driver(
        office: Office, open_page: Callable[..., Page]) -> None:
    for device, drivers in ("given", ["Relief", "Other", "Relief"]), ("taken", ["Relief", "Other"]):
        office.send(device, way(10, 60))
        office.describe(device, {"driver": drivers[0]})
        for number, driver in enumerate(drivers[1:], 1):
            office.describe(f"{device}?since={at(10 + number / 4)}", {"driver": driver})
    office.send("nobody", way(10, 5))
    address = f"http://127.0.0.1:{office.node.http}/#/reports?from={YESTERDAY}&to={YESTERDAY}"
    # No row of this report has these vehicles.
    page = open_page(f"{address}&report=visits&fence=none&driver=Relief", timezone_id=ZONE.key,
                     map_kind="none")
    with page.expect_download() as download:
        page.get_by_role("button", name="GPX").click()

    def minute(point: ElementTree.Element) -> float:
        time_ms = datetime.datetime.fromisoformat(point.text).timestamp() * 1000
        return (time_ms - at(10)) / MINUTE_MS

    tracks = ElementTree.parse(download.value.path()).findall("{*}trk")
    spans = [(track.findtext("{*}src"), *(pick(map(minute, track.findall(".//{*}time")))
                                          for pick in (min, max))) for track in tracks]
    assert sorted(spans) == [("given", -10, 14), ("given", 30, 70), ("taken", -10, 14)]

    page.goto(f"{address}&report=drivers")
    expect(page.get_by_role("link", name="Relief")).to_be_visible()
    without_driver = page.get_by_role("rowheader", name="Without a driver")
    expect(without_driver).to_be_visible()
    expect(without_driver.get_by_role("link")).to_have_count(0)


def test_the_form_corrects_the_past(office: Office, open_page: Callable[..., Page]) -> None:
    office.send("form", way(8, 5))
    office.describe("form", VAN)
    page = open_page(f"http://127.0.0.1:{office.node.http}/#/fleet/form", timezone_id=ZONE.key,
                     map_kind="none")
    form, edit = page.get_by_role("dialog"), page.get_by_role("button", name="Edit the vehicle")
    expect(page.get_by_text("Early shift").first).to_be_visible()

    def save(**fields: str) -> None:
        for label, value in fields.items():
            form.locator(f"[name={label}]").fill(value)
        form.get_by_role("button", name="Save").click()
        expect(form).to_have_count(0)

    edit.click()
    form.get_by_label("The change applies").select_option("period")
    save(driver="Late shift", since=f"{YESTERDAY}T14:00")
    edit.click()
    form.get_by_label("The change applies").select_option("always")
    save(plate="F-1")
    edit.click()
    form.get_by_text("Earlier descriptions (1)").click()
    form.get_by_role("button", name="Correct").click()
    save(group="West")
    assert get(office.node, "vehicles/form/earlier")["data"] == [
        {"since": 0, "until": at(14), "vehicle": VAN | {"plate": "F-1", "group": "West"}}]
    expect(page.locator(".about")).to_contain_text("Late shift")


@pytest.mark.parametrize(("device", "km"), [("night", 240), ("ship", 1440)])
def test_a_day_has_the_kilometres_that_were_driven_on_it(
        office: Office, device: str, km: int) -> None:
    for report in "distance", "groups", "drivers":
        assert office.rows(report, device, "Distance (km)", "Driving time (min)") == [[str(km)] * 2]


@pytest.mark.parametrize(("device", "kilometres"), [("night", [60, 240]), ("ship", [1440, 1440])])
def test_figures_have_the_same_days_although_midnight_is_inside_an_hour(
        office: Office, device: str, kilometres: list[int]) -> None:
    until(lambda: get(office.node, f"figures?device={device}&since={at(24)}")["data"])
    days = office.figures(f"device={device}")
    assert [day["distance_m"] / 1000 for day in days] == pytest.approx(kilometres, abs=0.001)
    assert [day["moving_s"] / 60 for day in days] == kilometres
    assert days[1]["moving_s"] + days[1]["stopped_s"] == DAY_MS / 1000


def test_a_stay_in_a_fence_is_divided_at_that_midnight(office: Office) -> None:
    for query in "fence=yard&device=night", "fence=yard":
        before, after = office.figures(query)
        assert (before["stay_s"], before["entries"], before["exits"]) == (70 * 60, 1, 0)
        assert "device" not in query or (after["stay_s"], after["exits"]) == (10 * 60, 1)
