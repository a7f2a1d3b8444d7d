"""Five light nodes lose the disks of two voters of a shard."""

import os
import shutil
import subprocess

from fleet_api import call, drive, get, until
from light_fleet import light_cluster


def meridian(node, *arguments, typed=""):
    """Returns the exit code and the output of a command."""
    ran = subprocess.run(
        [os.environ["MERIDIAN_BIN"], *map(str, arguments), "--api", f"http://127.0.0.1:{node.http}"],
        input=typed, capture_output=True, text=True, timeout=180, check=False)
    return ran.returncode, ran.stdout + ran.stderr


def shard(node, name):
    return next(found for found in get(node, "shards")["data"] if found["shard"] == name)


def is_settled(node):
    return all(found["settled"] for found in get(node, "shards")["data"])


def place(node, name, voters):
    """Moves a group to these voters."""
    def present():
        group, = (group for group in get(node, "nodes")["data"][0]["groups"]
                  if group["group"] == name)
        return {int(voter) for voter in group["voters"]}

    until(lambda: is_settled(node) and len(present()) == len(voters))
    for old, new in zip(present() - voters, voters - present(), strict=True):
        code, text = meridian(node, "shard", "move", name, "--from", old, "--to", new)
        assert code == 0, text


def latitudes(node, device):
    return [point["lat"] for point in get(node, f"devices/{device}/track")["data"]]


def test_a_shard_continues_from_its_last_replica_after_two_of_five_disks_are_lost(tmp_path):
    with light_cluster(tmp_path, ["share"] * 5, ["b"]) as nodes:
        first = nodes[0]
        place(first, "default-0", {1, 3, 4})
        until(lambda: is_settled(first) and not shard(first, "b")["learners"])
        assert set(shard(first, "b")["voters"]) == {"2", "3", "5"}
        drive(first, "bus", 60.0, 60, "b")
        until(lambda: call(nodes[2], "GET", "positions/bus")[0] == 200)
        refusal = meridian(first, "shard", "recover", "b", "--accept-loss")
        events_before = shard(first, "b")["events_next"]

        for lost in nodes[1], nodes[4]:
            lost.kill()
        for lost in nodes[1], nodes[4]:
            shutil.rmtree(lost.folder / "data")
            lost.launch()
        until(lambda: sum(node["up"] for node in get(first, "nodes")["data"]) == 5)
        status = meridian(first, "cluster", "status")[1]
        assert "! no majority for b:" in status and "`meridian shard recover b`" in status, status
        assert refusal[0] == 1 and "has a majority" in refusal[1], refusal
        code, text = meridian(first, "cluster", "evict", 2)
        assert code == 1 and "`meridian shard recover b`" in text, text
        assert "cluster recover" in meridian(first, "shard", "recover", "meta")[1]
        until(lambda: call(first, "GET", "shards/b/recovery")[0] == 200)
        assert call(first, "POST", "shards/b/recovery?source=4")[0] == 409
        code, text = meridian(first, "shard", "recover", "b", typed="no\n")
        assert code == 1 and "replica of node 3" in text and "nothing was changed" in text, text

        code, text = meridian(first, "shard", "recover", "b", typed="recover b\n")
        assert code == 0, text
        assert shard(first, "b")["events_next"] > events_before
        drive(first, "bus", 60.01, 0, "b")
        until(lambda: len(get(first, "nodes")["data"]) == 5 and is_settled(first))
        assert latitudes(first, "bus") == [60.0, 60.01]
        until(lambda: meridian(first, "shard", "verify", "b")[0] == 0)
