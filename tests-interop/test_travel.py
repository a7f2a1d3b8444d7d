"""Tunnels, ferries, tow trucks and sleeping trackers in trips and alerts."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from conftest import Broker
from fleet_api import done, get, running, until, yard

DAY_S = 86_400
# 10:00 UTC, three days ago.
START_S = (int(time.time()) // DAY_S - 3) * DAY_S + 36_000


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    with running(tmp_path_factory.mktemp("travel"), 1, '[geo]\nspeed_limit = "90km/h"\n') as nodes:
        yield nodes[0]


class Tracker:
    """Goes north, and has a position every 30 s."""

    def __init__(self, node: Broker, name: str) -> None:
        self.node, self.name = node, name
        self.seconds, self.north_m = START_S, 0.0
        self.fixes: list[dict[str, Any]] = []
        self.go(30, 0)

    def skip(self, seconds: int, way_m: float) -> Tracker:
        self.seconds += seconds
        self.north_m += way_m
        return self

    def go(self, seconds: int, mps: float, **fields: Any) -> Tracker:
        for _ in range(seconds // 30):
            self.skip(30, 30 * mps)
            self.fixes.append({"ts": self.seconds, "lat": 60 + self.north_m / 111_195.08,
                               "lon": 25, "speed_mps": mps, **fields})
        return self

    def park_and_send(self, size: int = 1000, order: int = 1) -> None:
        self.go(360, 0)
        for at in range(0, len(self.fixes), size)[::order]:
            done(self.node, "POST", "publish", {"topic": f"gps/hel/{self.name}/position", "qos": 1,
                                                "payload": json.dumps(self.fixes[at:at + size])})

    def trips(self) -> Any:
        return get(self.node, f"devices/{self.name}/trips?since={START_S}")["data"]

    def kilometres(self) -> list[tuple[int, bool]]:
        """The length of each trip, and whether the device was carried."""
        return [(round(trip["distance_m"] / 1000), trip.get("carried")) for trip in self.trips()]

    def alerts(self) -> Any:
        return get(self.node, f"alerts?device={self.name}&since={START_S}")["data"]

    def types(self) -> list[str]:
        return [alert["type"] for alert in self.alerts()]


@pytest.mark.parametrize(("speed", "size", "order"), [(22, 1, 1), (0, 1000, 1), (22, 10, -1)])
def test_a_tunnel_is_a_part_of_one_trip(node, unique, speed, size, order):
    car = Tracker(node, unique).go(450, 22).go(780, 0, speed_mps=speed).skip(0, 17_160)
    car.go(450, 22).park_and_send(size, order)
    until(lambda: car.kilometres() == [(37, False)] and car.types() == ["deviceStopped"])
    assert car.alerts()[0]["trip_m"] == car.trips()[0]["distance_m"]


@pytest.mark.parametrize("is_heard", [True, False])
def test_a_ferry_is_a_carried_trip_between_two_driven_ones(node, unique, is_heard):
    car = Tracker(node, unique).go(990, 20, ignition=True).go(30, 0, ignition=False)
    if is_heard:
        car.go(7200, 11.1, ignition=False)
    else:
        car.skip(7200, 80_000)
    car.go(30, 0, ignition=True).go(750, 20, ignition=True).park_and_send()
    assert car.kilometres() == [(20, False), (80, True), (15, False)]
    ferry = car.trips()[1]
    assert ferry["estimated"] != is_heard
    assert ferry["end"]["ts"] - ferry["start"]["ts"] == 7_230_000
    assert round(sum(alert.get("trip_m", 0) for alert in car.alerts())) == 34_800


def test_a_towed_car_raises_an_alert_and_does_not_speed(node):
    car = Tracker(node, "towed").go(300, 20, ignition=True).go(600, 0, ignition=False)
    car.go(450, 27, ignition=False).park_and_send()
    assert car.types() == ["deviceStopped", "deviceMoving", "deviceTowed", "deviceStopped"]
    assert car.kilometres() == [(6, False), (12, True)]


def test_a_short_delivery_with_the_ignition_off_does_not_split_a_trip(node):
    van = Tracker(node, "van").go(300, 20, ignition=True).go(120, 0, ignition=False, alarm="door")
    van.go(30, 0, ignition=False).go(300, 20, ignition=True).park_and_send()
    assert [kilometres for kilometres, _ in van.kilometres()] == [12]


def test_a_tracker_in_a_parcel_does_not_drive(node):
    tracker = Tracker(node, "parcel").go(600, 0).skip(DAY_S, 400_000)
    tracker.park_and_send()
    (trip,) = tracker.trips()
    assert trip["end"]["ts"] - trip["start"]["ts"] > 4 * 3_600_000
    assert (trip["carried"], trip["estimated"]) == (True, True)


def test_a_car_that_is_taken_in_its_sleep_leaves_the_fence_of_the_night(node):
    done(node, "PUT", "fences/yard", yard(devices=["taken"], schedule={"hours": ["17:00-08:00"]}))
    car = Tracker(node, "taken").go(600, 0).skip(16 * 3600, 600)
    car.park_and_send()
    visit = [(alert["type"], alert.get("reason")) for alert in car.alerts() if "fence" in alert]
    assert visit == [("geofenceEnter", None), ("geofenceExit", None)]
