"""Compares the figures of the broker with those that this file calculates from a sorted trace."""

import collections
import csv
import datetime
import gzip
import itertools
import json
import math
import pathlib
import time
import urllib.request
import zoneinfo
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest
from conftest import Broker, configure
from test_paho import Peer

TRACE = pathlib.Path(__file__).parent.parent / "testdata/geo/traces/liverpool_bus.csv.gz"
HOUR_MS, DAY_MS = 3_600_000, 86_400_000
EARTH_RADIUS_M, MOVING_MPS = 6_371_008.8, 0.5
# The figures need about 25 s. The rest is for a busy machine.
FIGURES_TIMEOUT_S = 180
ZONE = zoneinfo.ZoneInfo("Europe/Helsinki")
# Summer time ends on this day at 01:00 UTC. The day is older than `history.keep`.
AUTUMN_MS = int(datetime.datetime(2026, 10, 25, tzinfo=datetime.UTC).timestamp()) * 1000

# Rows of figures, by their source and their beginning.
Tables = dict[str, dict[int, dict[str, Any]]]


class Fix(NamedTuple):
    ts: int
    lat: float
    lon: float


TERMINUS, TERMINUS_RADIUS_M = Fix(0, 53.4076, -2.9821), 300
# The trace has six decimals, so no fix is on an edge.
WEST, SOUTH, EAST, NORTH = -2.9650005, 53.4200005, -2.9400005, 53.4330005
CORNERS = [[WEST, SOUTH], [EAST, SOUTH], [EAST, NORTH], [WEST, NORTH], [WEST, SOUTH]]
FENCES = [
    {"type": "Feature", "id": "terminus", "properties": {"radius_m": TERMINUS_RADIUS_M},
     "geometry": {"type": "Point", "coordinates": [TERMINUS.lon, TERMINUS.lat]}},
    {"type": "Feature", "id": "district", "properties": {},
     "geometry": {"type": "Polygon", "coordinates": [CORNERS]}},
]


def distance_m(one, other):
    north, east = math.radians(other.lat - one.lat), math.radians(other.lon - one.lon)
    cosines = math.cos(math.radians(one.lat)) * math.cos(math.radians(other.lat))
    square = math.sin(north / 2) ** 2 + cosines * math.sin(east / 2) ** 2
    return 2 * EARTH_RADIUS_M * math.asin(math.sqrt(square))


def is_inside(fence, fix):
    if fence == "terminus":
        return distance_m(TERMINUS, fix) <= TERMINUS_RADIUS_M
    return WEST < fix.lon < EAST and SOUTH < fix.lat < NORTH


def recorded(bus, begins_ms):
    """The fixes of a bus by time, shifted so that the first one is at `begins_ms`. All times are
    whole seconds, so no duration is rounded."""
    with gzip.open(TRACE, "rt") as file:
        fixes = sorted(Fix(int(row["ts_ms"]), float(row["lat"]), float(row["lon"]))
                       for row in csv.DictReader(file) if row["device_id"] == bus)
    return [fix._replace(ts=fix.ts - fixes[0].ts + begins_ms) for fix in fixes]


def hours(since_ms, until_ms):
    return range(since_ms - since_ms % HOUR_MS, until_ms, HOUR_MS)


def seconds_in_hour(starts, since_ms, until_ms):
    return max(0, min(until_ms, starts + HOUR_MS) - max(since_ms, starts)) // 1000


def device_hours(track, until_ms):
    """The figures of a device, by the beginning of the hour."""
    rows = {}
    for starts in hours(track[0].ts, until_ms):
        way_m, moving_s = 0.0, 0
        for before, fix in itertools.pairwise(track):
            since_ms = max(before.ts, fix.ts - DAY_MS)
            speed_mps = distance_m(before, fix) * 1000 / (fix.ts - since_ms)
            share_s = seconds_in_hour(starts, since_ms, fix.ts)
            way_m += speed_mps * share_s
            moving_s += share_s if speed_mps >= MOVING_MPS else 0
        ends = starts + HOUR_MS
        rows[starts] = {"ends": ends, "distance_m": way_m, "moving_s": moving_s,
                        "stopped_s": seconds_in_hour(starts, track[0].ts, ends) - moving_s,
                        "heard_until": max(fix.ts for fix in track if fix.ts < ends)}
    return rows


def visits(fence, track, until_ms):
    """Pairs of entry and exit. A visit without an exit lasts beyond `until_ms`."""
    runs = itertools.groupby(track, lambda fix: is_inside(fence, fix))
    crossings = [(inside, next(fixes).ts) for inside, fixes in runs] + [(False, until_ms)]
    return [(entered, left) for (inside, entered), (_, left) in itertools.pairwise(crossings)
            if inside]


def fence_hours(fence, tracks, until_ms):
    """The figures of a fence, by the beginning of the hour. Hours without a visit have none."""
    stays = [(device, *visit) for device, track in tracks.items()
             for visit in visits(fence, track, until_ms)]
    rows = {}
    for starts in hours(min(entered for _, entered, _ in stays), until_ms):
        ends = starts + HOUR_MS
        here = [(device, entered, left) for device, entered, left in stays
                if entered < ends and left >= starts]
        if here:
            rows[starts] = {"ends": ends, "devices": len({device for device, _, _ in here}),
                            "entries": sum(entered >= starts for _, entered, _ in here),
                            "exits": sum(left < ends for _, _, left in here),
                            "stay_s": sum(seconds_in_hour(starts, *times) for _, *times in here)}
    return rows


def local_days(rows):
    """The sums of the hours of a device, by the beginning of the day in `ZONE`."""
    def midnight_ms(date):
        return int(datetime.datetime.combine(date, datetime.time(), ZONE).timestamp()) * 1000

    days = collections.defaultdict(collections.Counter)
    for starts, row in sorted(rows.items()):
        date = datetime.datetime.fromtimestamp(starts // 1000, ZONE).date()
        day = days[midnight_ms(date)]
        day.update({name: row[name] for name in ("distance_m", "moving_s", "stopped_s")})
        day["ends"] = midnight_ms(date + datetime.timedelta(days=1))
        day["heard_until"] = row["heard_until"]
    return {starts: dict(day) for starts, day in days.items()}


def differences(expected, found):
    """Compares tables of rows by source and beginning, in the fields of the expected rows."""
    lines = []
    for source in sorted(expected.keys() | found.keys()):
        right_rows, rows = expected.get(source, {}), found.get(source, {})
        for starts in sorted(right_rows.keys() | rows.keys()):
            right, row = right_rows.get(starts), rows.get(starts)
            if right and row:
                # The broker rounds the distance of each hour to millimetres.
                is_right = all(abs(row[name] - value) < 0.05 for name, value in right.items())
            else:
                # A correction can empty an hour of a fence.
                is_right = not right and row.get("devices") == 0 and row["stay_s"] == 0
            if not is_right:
                lines.append(f"{source} at {starts}: expected {right}, found {row}")
    return lines


def with_backlog(track, since_ms):
    """The messages of a device that is offline for an hour, and then sends its newest fix first."""
    before = [fix for fix in track if fix.ts < since_ms]
    backlog = [fix for fix in track if since_ms <= fix.ts < since_ms + HOUR_MS]
    newest, *rest = track[len(before) + len(backlog):]
    return [before, [newest], backlog, rest]


def closed_midnight_ms() -> int:
    """The hours up to this midnight are compared, so each run has the same ones. All of them are
    older than `figures.final_after`."""
    return (int(time.time()) - 600) * 1000 // DAY_MS * DAY_MS


def hours_by_topic(tracks: dict[str, list[Fix]], until_ms: int) -> Tables:
    """The figures of the devices and of the fences."""
    tables = {f"geo/hel/{device}/figures": device_hours(track, until_ms)
              for device, track in tracks.items()}
    for fence in FENCES:
        tables[f"geo/hel/$fence/{fence['id']}/figures"] = fence_hours(fence["id"], tracks, until_ms)
    return tables


def wait_for(expected: Tables, read: Callable[[], Tables]) -> Tables:
    """Reads the figures until they are the expected ones, and returns them."""
    deadline = time.monotonic() + FIGURES_TIMEOUT_S
    while wrong := differences(expected, found := read()):
        assert time.monotonic() < deadline, f"{len(wrong)} rows differ:\n" + "\n".join(wrong[:20])
        time.sleep(0.5)
    return found


class Office:
    """Puts the fences, sends fixes, and keeps the newest revision of each hour up to `until_ms`."""

    def __init__(self, broker: Broker, until_ms: int) -> None:
        collection = json.dumps({"type": "FeatureCollection", "features": FENCES}).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{broker.http}/api/v1/fences",
                                         collection, {"Content-Type": "application/json"},
                                         method="PUT")
        urllib.request.urlopen(request, timeout=60).close()
        self.peer = Peer(broker, "figures", "5.0")
        self.peer.subscribe("geo/hel/+/figures", qos=1)
        self.peer.subscribe("geo/hel/$fence/+/figures", qos=1)
        self.until_ms = until_ms
        self.tables: Tables = collections.defaultdict(dict)

    def send(self, device: str, fixes: list[Fix]) -> None:
        payload = json.dumps([fix._asdict() for fix in fixes])
        self.peer.publish(f"gps/hel/{device}/position", payload, qos=1)

    def received(self) -> Tables:
        while not self.peer.messages.empty():
            message = self.peer.message()
            row, rows = json.loads(message.payload), self.tables[message.topic]
            known = rows.get(row["starts"], row)
            if row["ends"] <= self.until_ms and row["revision"] >= known["revision"]:
                rows[row["starts"]] = row
        return {topic: dict(rows) for topic, rows in self.tables.items()}


@pytest.fixture
def replay_broker(tmp_path):
    """A broker for which each place counts as it was sent."""
    broker = configure(tmp_path)
    with open(tmp_path / "meridian.toml", "a") as file:
        file.write('[geo]\nmax_speed = "off"\n')
    broker.start()
    yield broker
    broker.kill()


def test_figures_equal_those_of_the_sorted_trace(replay_broker):
    broker = replay_broker
    until_ms = closed_midnight_ms()
    begins_ms = until_ms - 2 * DAY_MS - 2_700_000
    silent = recorded("liv-4733", begins_ms + 60_000)
    tracks = {
        "in-order": recorded("liv-4842", begins_ms),
        "late": recorded("liv-4720", begins_ms + 120_000),
        # Its last fix is inside a fence.
        "silent": silent[:max(at for at, fix in enumerate(silent) if is_inside("district", fix))],
        # One of its steps takes more than 24 hours.
        "returning": (recorded("liv-4836", begins_ms)
                      + recorded("liv-4722", begins_ms + 30 * HOUR_MS)),
    }
    assert is_inside("district", tracks["silent"][-1])
    # It drives over both midnights of the day with 25 hours, and over the change of the clocks.
    autumn = [fix for hour in (-4, 0, 21)
              for fix in recorded("liv-4720", AUTUMN_MS + hour * HOUR_MS)]

    expected = hours_by_topic(tracks, until_ms)
    expected["days"] = local_days(device_hours(autumn, autumn[-1].ts + DAY_MS + 1))
    assert 25 * HOUR_MS in {day["ends"] - starts for starts, day in expected["days"].items()}

    office = Office(broker, until_ms)
    messages = {device: [track] for device, track in (tracks | {"autumn": autumn}).items()}
    messages["late"] = with_backlog(tracks["late"], tracks["late"][0].ts + 1_200_000)
    for device, batches in messages.items():
        for batch in batches:
            office.send(device, batch)

    def received():
        days = broker.get(f"/api/v1/figures?device=autumn&by=day&zone={ZONE.key}")["data"]
        return office.received() | {"days": {day["starts"]: day for day in days}}

    wait_for(expected, received)
    office.peer.leave()


def test_late_fixes_revise_closed_hours_to_those_of_the_sorted_trace(replay_broker):
    until_ms = closed_midnight_ms()
    begins_ms = until_ms - 5 * HOUR_MS - 2_700_000
    # At each fence, one visit of the late device is in an hour with one of the other device.
    tracks = {"in-order": recorded("liv-4842", begins_ms),
              "late": recorded("liv-4720", begins_ms + 1_500_000)}
    # The device first leaves out its visits of both fences, and then sends those of one at a time.
    backlogs = [[fix for fix in tracks["late"][1:-1] if is_inside(fence["id"], fix)]
                for fence in FENCES]
    missing = {fix for backlog in backlogs for fix in backlog}
    sent = tracks | {"late": [fix for fix in tracks["late"] if fix not in missing]}
    office = Office(replay_broker, until_ms)
    for device, track in sent.items():
        office.send(device, track)
    before = wait_for(hours_by_topic(sent, until_ms), office.received)

    for backlog, fence in zip(backlogs, FENCES, strict=True):
        office.send("late", backlog)
        sent["late"] = sorted(sent["late"] + backlog)
        expected = hours_by_topic(sent, until_ms)
        found = wait_for(expected, office.received)
        # Each closed hour that was wrong has come again, with a higher revision.
        for topic in ("geo/hel/late/figures", f"geo/hel/$fence/{fence['id']}/figures"):
            revised = [starts for starts, row in before[topic].items()
                       if differences({topic: {starts: expected[topic][starts]}},
                                      {topic: {starts: row}})]
            assert revised, topic
            for starts in revised:
                assert found[topic][starts]["revision"] > before[topic][starts]["revision"]
        assert found["geo/hel/in-order/figures"] == before["geo/hel/in-order/figures"]
        before = found
    assert sent == tracks

    def stored(query):
        rows = replay_broker.get(f"/api/v1/figures?{query}&since={begins_ms - HOUR_MS}")["data"]
        return {row["starts"]: row for row in rows if row["ends"] <= until_ms}

    answers = {f"geo/hel/{device}/figures": stored(f"device={device}") for device in tracks}
    for fence in FENCES:
        answers[f"geo/hel/$fence/{fence['id']}/figures"] = stored(f"fence={fence['id']}")
    assert differences(expected, answers) == []
    office.peer.leave()
