"""A replica gets the days of the history behind its state, and only those that it lacks."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
import urllib.error
from contextlib import contextmanager, suppress

import paho.mqtt.client as mqtt
import pytest
from fleet_api import WAIT_S, call, done, get, until
from light_fleet import configure_cluster, has_voters
from paho_loop import stop_loop

DAYS, DAY_MS = 40, 86_400_000
BEGIN_MS = (int(time.time() * 1000) // DAY_MS - DAYS) * DAY_MS
TIMES = [BEGIN_MS + day * DAY_MS + minute * 60_000 for day in range(DAYS) for minute in range(5)]
LACKING = 'meridian_history_days_lacking{shard="hel"}'
COPIED = "meridian_history_copied_bytes_total"

long_run = pytest.mark.skipif("MERIDIAN_LONG" not in os.environ, reason="runs in `make nightly`")


def send(node, device, times):
    fixes = [{"ts": ts, "lat": 60 + ts % DAY_MS / 6e7, "lon": 25} for ts in times]
    done(node, "POST", "publish",
         {"topic": f"gps/hel/{device}/position", "qos": 1, "payload": json.dumps(fixes)})


def track(node, device):
    status, answer = call(node, "GET", f"devices/{device}/track?since={BEGIN_MS}&limit=1000")
    return [] if status == 404 else [point["ts"] for point in answer["data"]]


def start(nodes):
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_until_ready()


def purge_logs(nodes):
    """A start keeps the last 1,000 entries, so that any other node needs a snapshot."""
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
    client.connect("127.0.0.1", nodes[0].tcp)
    client.loop_start()
    for _ in range(1020):
        client.publish("cmd/hel/van/note", "x", qos=1, retain=True).wait_for_publish(WAIT_S)
    client.disconnect()
    stop_loop(client)
    for node in nodes:
        node.process.terminate()
    for node in nodes:
        assert node.process.wait(WAIT_S) == 0
    start(nodes)


def kill_during_its_copy(node, others):
    """The node runs in short steps, so that it cannot finish between two looks."""
    def has_logged(nodes, text):
        return any(text in (one.folder / "log").read_text() for one in nodes)

    node.launch()
    deadline = time.monotonic() + WAIT_S
    while not (has_logged([node], "history_incomplete") and has_logged(others, "Sent a snapshot")):
        assert time.monotonic() < deadline, "the snapshot has left out no day"
        for step in signal.SIGCONT, signal.SIGSTOP:
            node.process.send_signal(step)
            time.sleep(0.005)
    node.kill()


@contextmanager
def paused_copy(node):
    """Runs a node that copies nothing, because its disk counts as nearly full."""
    def lacks_days():
        with suppress(OSError):
            return node.metric(LACKING) > 0

    file = node.folder / "meridian.toml"
    text = file.read_text()
    file.write_text(f'{text}min_free = "{shutil.disk_usage(node.folder).free * 5 // 4 >> 20}MB"\n')
    node.launch()
    until(lacks_days)
    yield
    node.kill()
    file.write_text(text)


def assert_equal_days(node):
    """Each day has its turn in one of 28 comparisons."""
    for _ in range(28):
        compared = done(node, "POST", "shards/hel/verify")
        assert compared["equal"], compared


@contextmanager
def history_before_the_last_node(folder, count, replication):
    nodes = configure_cluster(folder, count * ["all"], ["hel"], replication,
                              "[durability]\nfsync = false\n")
    for node in nodes[:-1]:
        # A cluster is founded only when all its seeds answer.
        file = node.folder / "meridian.toml"
        file.write_text(re.sub(r'(seeds = .*), "[^"]*"]', r"\1]", file.read_text()))
    try:
        start(nodes[:-1])
        for device in "van", "erased":
            send(nodes[0], device, TIMES)
        last_day = f"since={TIMES[-6] // DAY_MS * DAY_MS}"
        until(lambda: call(nodes[0], "GET", f"figures?device=van&{last_day}")[1].get("data"))
        purge_logs(nodes[:-1])
        yield nodes
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def test_a_copy_survives_a_kill_and_an_erasure_and_is_not_repeated(tmp_path):
    with history_before_the_last_node(tmp_path, 3, 3) as (first, second, new):
        kill_during_its_copy(new, [first, second])
        with paused_copy(new):
            until(lambda: has_voters(first, 3))
            assert track(new, "van") == TIMES
            until(lambda: "has yet to copy" in json.dumps(get(first, "problems")))
            done(new, "DELETE", "devices/erased")
        new.start()
        until(lambda: new.metric(LACKING) == 0)
        assert track(new, "erased") == []
        assert_equal_days(first)

        new.stop()
        late = TIMES[-20] + 30_000
        send(first, "van", [late])
        purge_logs([first, second])
        new.start()
        until(lambda: new.metric(COPIED) > 0 and new.metric(LACKING) == 0)
        size = until(lambda: sum(node.metric('meridian_history_bytes{shard="hel"}')
                                 for node in (first, second, new)))
        assert new.metric(COPIED) < size / 4
        assert "history_incomplete" not in json.dumps(get(new, "nodes"))
        first.kill()
        second.kill()
        assert track(new, "van") == sorted([*TIMES, late])


@long_run
def test_the_node_with_the_last_whole_copy_leaves_after_the_copy(tmp_path):
    with history_before_the_last_node(tmp_path, 2, 1) as (old, new):
        kill_during_its_copy(new, [old])
        with paused_copy(new):
            done(old, "POST", "nodes/2/accept")
            done(old, "POST", "nodes/1/leave")
            time.sleep(10)
            assert track(new, "van") == TIMES
        new.start()
        until(lambda: len(get(new, "nodes")["data"]) == 1)
        old.kill()
        assert new.metric(LACKING) == 0
        assert track(new, "van") == TIMES


@long_run
def test_days_that_no_replica_has_are_refused_and_then_given_up(tmp_path):
    with history_before_the_last_node(tmp_path, 2, 1) as (old, new):
        kill_during_its_copy(new, [old])
        with paused_copy(new):
            assert track(new, "van") == TIMES
            old.kill()
        command = [os.environ["MERIDIAN_BIN"], "cluster", "recover", "--yes",
                   "-c", str(new.folder / "meridian.toml")]
        refused = subprocess.run(command, capture_output=True, text=True, check=False)
        assert refused.returncode == 1 and "history" in refused.stderr, refused
        subprocess.run([*command, "--force"], capture_output=True, check=True)
        new.start()
        with pytest.raises(urllib.error.HTTPError, match="503"):
            new.get(f"/api/v1/devices/van/track?since={BEGIN_MS}")
        send(new, "later", TIMES)
        until(lambda: new.metric("meridian_history_days_lost_total") > 0)
        until(lambda: new.metric(LACKING) == 0)
        assert track(new, "later") == TIMES
        left = track(new, "van")
        assert len(left) < len(TIMES) and left == TIMES[len(TIMES) - len(left):]
        done(new, "DELETE", "devices/erased")


@long_run
def test_a_standby_node_that_lacks_days_is_not_promoted(tmp_path):
    with history_before_the_last_node(tmp_path, 2, 1) as (old, new):
        file = new.folder / "meridian.toml"
        file.write_text(file.read_text().replace("[node]\n", "[node]\nstandby = true\n"))
        kill_during_its_copy(new, [old])
        with paused_copy(new):
            old.kill()
            status, refusal = call(new, "POST", "cluster/promote?forced=true")
            assert status == 409 and "lacks days" in json.dumps(refusal)
