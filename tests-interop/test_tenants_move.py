"""A node whose regions are its customers moves over to tenants by the commands of the manual."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

from plain_node import until
from tenant_data import circle
from tenant_fleet import (
    NOT_AUTHORIZED,
    PASSWORD,
    Api,
    Client,
    add_user,
    position,
    provider_of_node,
    sign_in,
)
from tenant_streams import Stream

MANUAL = Path(__file__).resolve().parent.parent / "docs/operating/tenants.md"
OWN = ("acme", "acme-south")
REGIONS = (*OWN, "rival")


def follow_the_manual(provider: Api) -> None:
    section = MANUAL.read_text().split("## Move over")[1].split("\n## ")[0]
    commands = re.findall(r"^ +meridian (.*)$", section, re.MULTILINE)
    assert commands
    variables = {"MERIDIAN_API": provider.node.url, "MERIDIAN_API_TOKEN": provider.token}
    for command in commands:
        done = subprocess.run([os.environ["MERIDIAN_BIN"], *shlex.split(command)], text=True,
                              input=f"{PASSWORD}\n", capture_output=True,
                              env=os.environ | variables)
        assert done.returncode == 0, (command, done.stderr)


def fill(provider: Api) -> None:
    """Each region has a truck-7 that has driven into the region's fence."""
    add_user(provider, "truck-7")
    add_user(provider, "dispatch", role="dispatcher", regions=OWN)
    for region in REGIONS:
        provider.done("PUT", f"fences/yard-{region}", circle(region, regions=[region]))
        provider.done("PUT", f"vehicles/truck-7?region={region}", {"name": f"Truck of {region}"})
        provider.report(region, "truck-7", 200, lat=60.02)
        provider.report(region, "truck-7", 100)
    for region in REGIONS:
        until(lambda region=region: len(provider.call(
            "GET", f"devices/truck-7/track?region={region}").json.get("data", [])) == 2)
        (entered,) = until(lambda region=region: provider.get(
            f"alerts?region={region}&type=geofenceEnter")["data"])
        provider.done("PUT", f"alerts/{entered['event_id']}/acknowledged")


def seen_by(api: Api) -> dict[str, Any]:
    paths = ["devices", "vehicles", "fences", "alerts",
             *(f"devices/truck-7/track?region={region}" for region in OWN)]
    answers = {path: api.get(path) for path in paths}
    texts = {path: json.dumps(answer.get("features") or answer["data"])
             for path, answer in answers.items()}
    return {path: re.sub(r'"age_s": \d+', "", text) for path, text in texts.items()}


def test_the_customer_keeps_its_devices_fences_history_users_and_sessions(tmp_path: Path) -> None:
    sections = '[sharding]\nregions = ["acme"]\n[geo]\ndevice_scope = "region"\nstop_after = "1h"\n'
    with provider_of_node(tmp_path, sections) as provider:
        node = provider.node
        fill(provider)
        with Client(node, "truck-7", "truck-7", persistent=True) as truck:
            assert truck.subscribe("cmd/acme/truck-7/#") == truck.subscribe("cmd/rival/#") == 1
        for number, region in enumerate(("acme", "rival", "acme")):
            provider.done("POST", "publish", {"topic": f"cmd/{region}/truck-7/do", "qos": 1,
                                              "payload": f"order {number}"})
        dispatcher = sign_in(node, "dispatch")
        before = seen_by(dispatcher)
        assert all("acme" in text and "rival" not in text for text in before.values()), before

        stream = Stream(dispatcher, "positions/stream?bbox=24,59,26,61", "Connection: close\r\n")
        assert stream.status == 200

        follow_the_manual(provider)

        assert dispatcher.get("session")["tenant"] == "acme"
        assert seen_by(dispatcher) == before
        # The stream would still show what only users of the provider may see.
        until(lambda: stream.socket.fileno() < 0)
        node.stop()
        node.start()
        admin = sign_in(node, "admin@acme")
        until(lambda: admin.get("alerts")["data"])
        assert seen_by(admin) == before
        users = [user["name"] for user in admin.get("users")["data"]]
        assert users == ["admin@acme", "dispatch", "truck-7"]

        with Client(node, "truck-7", "truck-7", persistent=True) as truck:
            assert truck.has_session
            admin.done("POST", "publish", {"topic": "cmd/acme/truck-7/do", "qos": 1,
                                           "payload": "order 3"})
            truck.wait_for("order 3")
            assert [one.payload for one in truck.messages] == [b"order 0", b"order 2", b"order 3"]
            assert truck.subscribe("geo/acme/#") == 1
            truck.wait_for("geo/acme/truck-7/position")
            # The device still knows that it is in the fence.
            assert truck.publish("gps/acme/truck-7/position", position(lat=60.02)) < 0x80
            truck.wait_for("geo/acme/truck-7/alert/geofenceExit/yard-acme")
            assert truck.publish("gps/rival/truck-7/position", position()) == NOT_AUTHORIZED

        admin.done("PUT", "fences/yard-acme", circle("changed", regions=["acme"]))
        assert provider.get("fences/yard-acme")["properties"]["name"] == "changed"
        assert admin.call("DELETE", "fences/yard-rival").status == 404
        assert len(provider.get("devices")["data"]) == len(REGIONS)
