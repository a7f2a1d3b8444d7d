"""Descriptions of vehicles: files, rights, alerts, sinks, fences of groups, and a cluster."""

import csv
import io
import json
import os
import shutil
import subprocess
import time
from pathlib import Path

from conftest import Broker
from fleet_api import WAIT_S, call, done, drive, get, running, until, yard
from test_paho import Peer

VAN = {"name": "Müller’s van", "plate": "ABC-123", "group": "North", "driver": "Night; shift"}


def meridian(node: Broker, *arguments: str) -> None:
    subprocess.run([os.environ["MERIDIAN_BIN"], *arguments], cwd=node.folder, input=b"secret-1\n",
                   check=True)


def listed(node: Broker, query: str = "", user: str = "") -> list[str]:
    return [one["device"] for one in get(node, f"vehicles?{query}", user)["data"]]


def test_a_file_of_a_spreadsheet_is_imported_whole_or_not_at_all(own_broker: Broker) -> None:
    text = ('Gerät;Name;Kennzeichen;Gruppe;Fahrer;Farbe\r\n'
            '007;Müller’s van;ABC-123;North;"Night; shift";rot\r\nbus;=1+1;;;;\r\n;;;;;\r\n')
    result = done(own_broker, "POST", "vehicles", text.encode("cp1252"))
    assert result == {"added": 2, "changed": 0, "unchanged": 0, "ignored_columns": ["Farbe"]}
    assert get(own_broker, "vehicles/007") == {"device": "007", **VAN}

    wrong = b"device,icon\nnew,van\n007,lorry\n\n3.56938E+14,\nnew,car\n"
    status, problem = call(own_broker, "POST", "vehicles", wrong)
    found = [(one["line"], one["code"]) for one in problem["mistakes"]]
    assert (status, found) == (422, [(3, "unknown_icon"), (5, "rounded_number"), (6, "repeated")])
    assert 'line 6: device "new" is in line 2, too' in problem["detail"]
    assert listed(own_broker) == ["007", "bus"]

    assert done(own_broker, "POST", "vehicles", b"device,icon,plate\n007,Van,\n")["changed"] == 1
    assert get(own_broker, "vehicles/007").keys() == {"device", "name", "group", "driver", "icon"}
    exported = get(own_broker, "vehicles.csv?separator=semicolon")
    rows = list(csv.DictReader(io.StringIO(exported.decode("utf-8-sig")), delimiter=";"))
    assert [row["name"] for row in rows] == [VAN["name"], "'=1+1"]
    assert done(own_broker, "POST", "vehicles", exported)["unchanged"] == 2
    assert call(own_broker, "PUT", "vehicles/bus", {"plate": "x" * 33})[1]["field"] == "/plate"
    assert call(own_broker, "PUT", "vehicles/bus", {"colour": "red"})[0] == 422


def test_a_fence_follows_its_group_and_alerts_have_the_vehicle(tmp_path: Path) -> None:
    with running(tmp_path, 1, '[sinks.log]\ntype = "file"\npath = "events.ndjson"\n') as [node]:
        done(node, "PUT", "vehicles/van", VAN | {"notes": "not for alerts"})
        [warning] = done(node, "PUT", "fences/yard", yard(vehicle_groups="North"))["warnings"]
        assert "without effect" in warning
        fence = yard(vehicle_groups=["North", "Nort", "North"])
        [warning] = done(node, "PUT", "fences/yard", fence)["warnings"]
        assert '"Nort"' in warning and get(node, "fences/yard") == fence
        live, stored = Peer(node, "live", "5.0"), Peer(node, "stored", "3.1.1", clean=False)
        for peer in live, stored:
            peer.subscribe("geo/+/+/alert/+/yard", 1)
        for device in "bus", "van":
            drive(node, device, 60.01, seconds_ago=100)
            drive(node, device, 60)
        for peer in live, stored:
            alert = json.loads(peer.message(WAIT_S).payload)
            assert (alert["device"], alert["vehicle"]) == ("van", VAN)
        [entered] = get(node, "alerts?group=North&fence=yard")["data"]
        assert entered["vehicle"] == VAN
        assert get(node, "alerts?group=South")["data"] == []
        events = node.folder / "events.ndjson"
        [line] = until(lambda: [line for line in events.read_text().splitlines(keepends=True)
                                if "geofenceEnter" in line and line.endswith("\n")])
        assert json.loads(line)["vehicle"] == VAN
        query = """{ devices(filter: {q: "abc-1"}) { data { vehicle { notes } } }
            alerts(filter: {fence: "yard"}) { data { vehicle { plate } } }
            vehicles(filter: {group: "North"}) { data { device name } } }"""
        assert done(node, "POST", "graphql", {"query": query})["data"] == {
            "devices": {"data": [{"vehicle": {"notes": "not for alerts"}}]},
            "alerts": {"data": [{"vehicle": {"plate": "ABC-123"}}]},
            "vehicles": {"data": [{"device": "van", "name": VAN["name"]}]},
        }

        done(node, "POST", "vehicles", b"device,group\nvan,South\nbus,North\n")
        left = json.loads(live.message(WAIT_S).payload)
        assert (left["device"], left["type"], left["reason"]) == (
            "van", "geofenceExit", "fence_changed")
        until(lambda: get(node, "devices/bus")["fences"] == ["yard"])
        assert [one["device"] for one in get(node, "devices?group=North")["data"]] == ["bus"]
        for peer in live, stored:
            peer.leave()


def test_roles_and_regions_limit_vehicles_and_changes_are_audited(own_broker: Broker) -> None:
    node = own_broker
    users = [("root", "admin"), ("hel", "dispatcher", "--region", "hel"), ("eye", "viewer")]
    for user, *role in users:
        meridian(node, "user", "add", user, "--file", "users.toml")
        meridian(node, "user", "role", user, *role, "--file", "users.toml")
    with open(node.folder / "meridian.toml", "a") as config:
        config.write('[auth]\nusers_file = "users.toml"\n')
    node.stop()
    node.start()
    drive(node, "near", 60, user="root")
    drive(node, "far", 61, region="oulu", user="root")
    file = b"device,region\nnear,\nfar,hel\nnew,hel\nnowhere,\n"
    refused = call(node, "POST", "vehicles", file, "hel")[1]["mistakes"]
    assert [(one["line"], one["code"]) for one in refused] == [
        (3, "other_region"), (5, "other_region")]
    done(node, "POST", "vehicles", file, "root")
    assert listed(node, user="hel") == ["near", "new"]
    assert b"far" not in get(node, "vehicles.csv", "hel")
    ring = {"name": "ring"}
    for user, method, path, body, status in [
        ("hel", "GET", "vehicles/far", None, 404),
        ("hel", "DELETE", "vehicles/far", None, 404),
        ("hel", "PUT", "vehicles/far?region=hel", VAN, 403),
        ("hel", "PUT", "vehicles/nowhere?region=hel", VAN, 403),
        ("hel", "PUT", "vehicles/near", VAN, 200),
        ("hel", "POST", "devices/far/commands", ring, 404),
        ("hel", "GET", "devices/far/commands", None, 404),
        ("hel", "POST", "devices/near/commands", ring, 201),
        ("eye", "PUT", "vehicles/near", VAN, 403),
        ("eye", "POST", "devices/near/commands", ring, 403),
    ]:
        assert call(node, method, path, body, user)[0] == status, (user, method, path)
    assert get(node, "devices/near/commands", "eye")["data"][0]["by"] == "hel"
    changes = {(one["user"], one["action"], one["object"])
               for one in get(node, "audit", "root")["data"] if one["result"] == "done"}
    assert changes >= {("root", "vehicle.import", "4 added, 0 changed"),
                       ("hel", "vehicle.put", "near"),
                       ("hel", "device.command", "cmd/hel/near/ring")}


def test_equal_ids_in_two_regions_are_two_vehicles(tmp_path: Path) -> None:
    with running(tmp_path, 1, '[geo]\ndevice_scope = "region"\n') as [node]:
        assert call(node, "PUT", "vehicles/van", VAN)[1]["field"] == "region"
        done(node, "POST", "vehicles", b"device,region,group\nvan,hel,North\nvan,oulu,South\n")
        done(node, "PUT", "fences/yard", yard(vehicle_groups=["South"]))
        for region, group, fences in ("hel", "North", []), ("oulu", "South", ["yard"]):
            drive(node, "van", 60, region=region)
            device = get(node, f"devices/van?region={region}")
            assert (device["vehicle"], device["fences"]) == ({"group": group}, fences)


def test_a_backup_has_vehicles_and_a_forgotten_device_loses_its_own(own_broker: Broker) -> None:
    node = own_broker
    drive(node, "van", 60)
    done(node, "POST", "vehicles", b"device,name\nvan,Van\nbus,Bus\nspare,Spare\n")
    done(node, "POST", "devices/van/commands", {"name": "ring"})
    for device in "van", "spare":
        assert done(node, "DELETE", f"devices/{device}")["devices"] == 1
    drive(node, "van", 60)
    assert (listed(node), get(node, "devices/van/commands")["data"]) == (["bus"], [])
    backups = node.folder / "backups"
    backups.mkdir()
    with open(node.folder / "meridian.toml", "a") as config:
        config.write('[backup]\npath = "backups"\n')
    meridian(node, "backup", "create", "-c", "meridian.toml",
             "--api", f"http://127.0.0.1:{node.http}")
    node.stop()
    shutil.rmtree(node.folder / "data")
    meridian(node, "backup", "restore", "-c", "meridian.toml")
    node.start()
    assert get(node, "vehicles")["data"] == [{"device": "bus", "name": "Bus"}]


def test_three_nodes_keep_50000_vehicles_and_find_each(tmp_path: Path) -> None:
    devices = [f"3569380{number:08}" for number in range(50_000)]
    lines = [f"{device},Truck {at},T-{at},Depot {at % 50}" for at, device in enumerate(devices)]
    file = "\n".join(["device,name,plate,group", *lines]).encode()
    with running(tmp_path, 3) as nodes:
        done(nodes[0], "PUT", "fences/yard", yard(vehicle_groups=["Depot 49"]))
        begun = time.monotonic()
        result = done(nodes[1], "POST", "vehicles", file)
        print(f"the import took {time.monotonic() - begun:.1f} s")
        assert result["added"] + result["unchanged"] == len(devices)
        for node in nodes:
            until(lambda node=node: listed(node, "q=t-49999") == devices[-1:])
        assert done(nodes[0], "POST", "shards/meta/verify")["equal"]

        nodes[1].kill()
        done(nodes[2], "DELETE", f"vehicles/{devices[0]}")
        nodes[1].start()
        until(lambda: listed(nodes[1], "limit=1") == devices[1:2])
        found, cursor = [], ""
        while cursor is not None:
            page = get(nodes[1], f"vehicles?limit=10000&cursor={cursor}")
            found += [one["device"] for one in page["data"]]
            cursor = page["meta"]["cursor"]
        assert found == devices[1:]
        for device, fences in (devices[-1], ["yard"]), (devices[-2], []):
            drive(nodes[1], device, 60)
            assert get(nodes[1], f"devices/{device}")["fences"] == fences
