"""Starts a node with a small fleet, and runs the tests of the phone app against it."""

import json
import os
import subprocess
import time
from pathlib import Path

from conftest import Broker, configure, free_port
from fleet_api import done, get, until
from noon import NOON_ZONE

ROOT = Path(__file__).resolve().parent.parent


def add_fleet(node: Broker) -> None:
    """Adds users, and a truck that drove from one fence to another 24 hours ago."""
    for name, lat in (("Depot", 60.165), ("Harbour", 60.175)):
        done(node, "PUT", f"fences/{name.lower()}", {
            "type": "Feature", "properties": {"name": name, "radius_m": 200},
            "geometry": {"type": "Point", "coordinates": [24.945, lat]}})
    done(node, "PUT", "vehicles/truck-7", {"name": "Truck 7", "plate": "ABC-123"})
    start = int(time.time()) - 86_400
    steps = [0] * 10 + list(range(10)) + [10] * 30
    fixes = [{"ts": start + 30 * at, "lat": 60.165 + step / 1000, "lon": 24.945}
             | ({"alarm": "door"} if step == 5 else {}) for at, step in enumerate(steps)]
    message = {"topic": "gps/hel/truck-7/position", "qos": 1, "payload": json.dumps(fixes)}
    done(node, "POST", "publish", message)
    until(lambda: get(node, "devices")["data"])
    done(node, "PUT", "users/root", {"password": "secret-1", "role": "admin"})
    for role in ("dispatcher", "viewer"):
        done(node, "PUT", f"users/{role}", {"password": "secret-1", "role": role}, "root")


def test_the_screens_of_the_phone_app(tmp_path: Path) -> None:
    node = configure(tmp_path)
    addresses = {
        "http": f"http://127.0.0.1:{node.http}", "alias": f"http://localhost:{node.http}",
        "silent": f"http://127.0.0.1:{free_port()}", "mqtt": f"mqtt://127.0.0.1:{node.tcp}"}
    with (tmp_path / "meridian.toml").open("a") as file:
        file.write(f'[dashboard]\nnodes = ["{addresses["alias"]}"]\n'
                   f'map = "{ROOT}/broker/meridian/src/cli/demo/helsinki/map.pmtiles"\n')
    try:
        node.start()
        add_fleet(node)
        environment = os.environ | {"MERIDIAN_NODE": json.dumps(addresses), "TZ": NOON_ZONE.key}
        subprocess.run([ROOT / "scripts/mobile", "test"], env=environment, check=True)
    finally:
        node.kill()
