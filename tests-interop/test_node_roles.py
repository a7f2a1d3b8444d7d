"""The roles of nodes: which replicas each one stores, and how operators change that."""

import os
import subprocess
from pathlib import Path
from typing import Any

from conftest import Broker
from fleet_api import call, done, drive, get, until
from light_fleet import light_cluster

REGIONS = ["hel", "osl", "rig"]


def meridian(node: Broker, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [os.environ["MERIDIAN_BIN"], *arguments, "--api", f"http://127.0.0.1:{node.http}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def succeed(node: Broker, *arguments: str) -> str:
    result = meridian(node, *arguments)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def members(node: Broker) -> dict[int, Any]:
    return {member["id"]: member for member in get(node, "nodes")["data"]}


def stored(member: Any) -> set[str]:
    groups = member.get("groups", [])
    return {group["group"] for group in groups if group["has_replica"]} & set(REGIONS)


def only_voters_store(node: Broker, voters: set[str]) -> bool:
    """Whether each region is on these nodes, and no other node has or wants a replica."""
    shards = [shard for shard in get(node, "shards")["data"] if shard["shard"] in REGIONS]
    are_placed = all(shard["settled"] and set(shard["voters"]) == voters and not shard["learners"]
                     for shard in shards)
    return are_placed and all(
        member["up"] and not member["replicas_gaining"] and not member["replicas_dropping"]
        and stored(member) == (set(REGIONS) if str(number) in voters else set())
        for number, member in members(node).items())


def has_equal_replicas(node: Broker, shard: str, among_them: int) -> bool:
    compared = done(node, "POST", f"shards/{shard}/verify")
    numbers = [replica["node"] for replica in compared["replicas"]]
    return compared["equal"] and among_them in numbers and len(numbers) > 1


def test_the_replicas_follow_the_roles(tmp_path: Path) -> None:
    with light_cluster(tmp_path, ["all", "share", "sessions"], REGIONS, replication=2) as nodes:
        founder, second, third = nodes
        until(lambda: only_voters_store(third, {"1", "2"}))
        drive(third, "van", 60.0)
        assert third.metric('meridian_replicas{state="in_use"}') == 1
        until(lambda: [(shard["shard"], shard["devices"]) for shard in get(third, "shards")["data"]
                       if shard["devices"]] == [("hel", 1)])

        refused = meridian(third, "cluster", "copies", "1", "sessions")
        assert refused.returncode == 1 and "cluster.replication is 2" in refused.stderr
        assert call(third, "POST", "nodes/1/copies/some")[0] == 404
        assert call(third, "POST", "nodes/9/copies/all")[0] == 404
        status, problem = call(third, "POST", "shards/hel/move/1/3")
        assert status == 409 and "stores only sessions" in problem["detail"]

        # The founder gives up each region, and does not found it again at its next start.
        done(third, "POST", "nodes/3/copies/share")
        until(lambda: members(second)[3]["copies"] == "share")
        succeed(second, "cluster", "copies", "1", "sessions")
        founder.kill()
        founder.start()
        until(lambda: only_voters_store(founder, {"2", "3"}))
        assert get(founder, "positions/van?region=hel")["lat"] == 60.0
        screen = succeed(founder, "cluster", "status")
        assert any(line.startswith("note: ") and 'node.copies; write copies = "sessions"' in line
                   for line in screen.splitlines()), screen

        succeed(second, "cluster", "copies", "1", "all")
        assert stored(members(founder)[1]) == set(REGIONS)
        until(lambda: has_equal_replicas(third, "hel", 1))
