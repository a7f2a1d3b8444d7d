"""A node that gives up its replicas frees their disk space, and can get them back."""

import base64
import os
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

from conftest import Broker
from fleet_api import call, done, drive, get, until
from light_fleet import light_cluster

MESSAGES = 20
MESSAGE_BYTES = 150_000


def table_bytes(node: Broker) -> int:
    total = 0
    for table in (node.folder / "data").glob("*.sst"):
        with suppress(FileNotFoundError):
            total += table.stat().st_size
    return total


def own_entry(node: Broker) -> Any:
    return next(member for member in get(node, "nodes")["data"] if member["id"] == 1)


def change_role(node: Broker, role: str) -> None:
    """Changes the role of node 1. That may be refused while the nodes connect again."""
    until(lambda: call(node, "POST", f"nodes/1/copies/{role}")[0] == 202)


def test_the_founder_frees_its_disk_cannot_continue_alone_and_returns(tmp_path: Path) -> None:
    with light_cluster(tmp_path, ["all", "all"], ["hel"], replication=1) as (founder, other):
        drive(founder, "van", 60.1, seconds_ago=60)
        for number in range(MESSAGES):
            payload = base64.b64encode(os.urandom(MESSAGE_BYTES)).decode()
            done(founder, "POST", "publish",
                 {"topic": f"cmd/hel/van/{number}", "qos": 1, "retain": True, "payload": payload})
        # The end of a node writes its tables.
        founder.stop()
        founder.start()
        assert table_bytes(founder) > MESSAGES * MESSAGE_BYTES
        replicas = own_entry(founder)["replicas"]

        change_role(other, "sessions")
        until(lambda: table_bytes(founder) < MESSAGE_BYTES)
        founder.kill()
        command = [os.environ["MERIDIAN_BIN"], "cluster", "recover", "--yes", "--force",
                   "-c", str(founder.folder / "meridian.toml")]
        recovery = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert recovery.returncode == 1, recovery
        assert "does not store the shards hel" in recovery.stderr

        founder.start()
        assert own_entry(founder)["replicas"] == replicas - 1
        drive(founder, "van", 60.101, seconds_ago=30)
        change_role(other, "all")
        until(lambda: own_entry(founder)["replicas"] == replicas)
        drive(founder, "van", 60.102)
        founder.stop()
        assert table_bytes(founder) > MESSAGES * MESSAGE_BYTES
