"""Backups of a cluster in which no node stores all shards."""

import itertools
import os
import subprocess

from conftest import configure
from fleet_api import drive, get, until
from light_fleet import light_cluster

REGIONS = ["hel", "osl", "tku", "oul"]


def meridian(*arguments):
    ran = subprocess.run([os.environ["MERIDIAN_BIN"], *map(str, arguments)], capture_output=True,
                         text=True, timeout=120, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


def restored_positions(folder, backups):
    """Restores the newest backup with its log, and returns the latitude of each device."""
    folder.mkdir()
    node = configure(folder)
    meridian("backup", "restore", backups, "-c", folder / "meridian.toml")
    node.start()
    try:
        positions = get(node, "positions?bbox=20,50,30,70")["data"]
        return {found["device"]: found["lat"] for found in positions}
    finally:
        node.kill()


def is_moved(node):
    """Whether each region is on its two voters only."""
    shards = [shard for shard in get(node, "shards")["data"] if shard["shard"] in REGIONS]
    return all(len(shard["voters"]) == 2 and not shard["learners"] for shard in shards)


def test_a_backup_and_the_copy_of_the_log_have_the_shards_of_all_nodes(tmp_path):
    scheduled, copies = tmp_path / "scheduled", tmp_path / "copies"
    scheduled.mkdir()
    schedule = f'[backup]\npath = "{scheduled}"\nevery = "1d"\nlog_every = "1s"\n'
    roles = ["share", "share", "share", "sessions"]
    with light_cluster(tmp_path, roles, REGIONS, replication=2, more=schedule) as nodes:
        light = nodes[-1]
        until(lambda: is_moved(light) and get(light, "backup")["last_scheduled"])
        expected = {f"bus-{region}": 60.0 + at for at, region in enumerate(REGIONS)}
        for region in REGIONS:
            drive(light, f"bus-{region}", expected[f"bus-{region}"], region=region)
        meridian("backup", "create", copies, "--api", f"http://127.0.0.1:{light.http}")
        assert restored_positions(tmp_path / "from-copy", copies) == expected

        # The scheduled backup is older than the devices, so only the log has them.
        folders = (tmp_path / f"from-log-{number}" for number in itertools.count())
        until(lambda: restored_positions(next(folders), scheduled) == expected)
