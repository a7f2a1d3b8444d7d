"""Runs the configuration of the guide for LoRaWAN. mosquitto stands for the network servers."""

import json
import re
import time
from pathlib import Path

from fleet_api import call, done, get, running, until, yard
from recipes import with_value
from test_bridge import Client
from test_own_bridge import OldBroker, is_connected, old  # noqa: F401

PAGE = Path(__file__).parent.parent / "docs/guide/devices/lorawan.md"
EUI = "0004a30b00aa0017"
GATEWAY = {"rssi": -97, "location": {"latitude": 61.5, "longitude": 23.8}}


def uplinks(ts: int, decoded: dict[str, float]) -> dict[str, object]:
    at = time.strftime("%Y-%m-%dT%H:%M:%S.250123456", time.gmtime(ts))
    return {
        "v3/trackers@ttn/devices/trailer-4/up": {
            "end_device_ids": {"device_id": "trailer-4"}, "received_at": f"{at}Z",
            "uplink_message": {"f_port": 2, "decoded_payload": decoded, "rx_metadata": [GATEWAY]}},
        f"application/5d0c1f0e-7a53-4c8e-9d55-0b6f4f1c2a10/device/{EUI}/event/up": {
            "time": f"{at}+00:00", "deviceInfo": {"devEui": EUI}, "fPort": 2, "object": decoded,
            "rxInfo": [GATEWAY]},
    }


def test_uplinks_become_positions_and_alerts(tmp_path: Path, old: OldBroker) -> None:  # noqa: F811
    blocks = [with_value(with_value(block, "url", f"mqtt://127.0.0.1:{old.port}"),
                         "password_file", str(old.folder / "password"))
              for block in re.findall(r"(?s)```toml\n(.*?)```", PAGE.read_text())]
    with running(tmp_path, 1, "".join(blocks)) as (node,):
        done(node, "PUT", "fences/yard", yard())
        until(lambda: is_connected(node, "things") and is_connected(node, "chirpstack"))
        server, now = Client("network-server", old.port), int(time.time())
        for decoded in {"firmware": 3.0}, {"latitude": 60.0, "longitude": 25.0}:
            for topic, uplink in uplinks(now, decoded).items():
                server.publish(topic, json.dumps(uplink))
        server.client.disconnect()
        for device in "trailer-4", EUI:
            until(lambda device=device: call(node, "GET", f"positions/{device}")[0] == 200)
            found = get(node, f"positions/{device}")
            assert (found["ts"], found["lat"], found["lon"]) == (now * 1000 + 250, 60, 25)
        until(lambda: {(alert["device"], alert["type"]) for alert in get(node, "alerts")["data"]}
              == {("trailer-4", "geofenceEnter"), (EUI, "geofenceEnter")})
        assert node.metric('meridian_positions_total{result="rejected"}') == 0
