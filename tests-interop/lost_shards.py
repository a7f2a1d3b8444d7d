"""Shards that go back in time, and full nodes that lack room for the history.

These take minutes, so `make nightly` runs them.
"""

import json
import queue
from contextlib import contextmanager

import paho.mqtt.client as mqtt
from fleet_api import call, done, drive, get, until
from light_fleet import light_cluster
from paho_loop import stop_loop
from test_history_room import fill, problems
from test_shard_recovery import is_settled, latitudes, meridian, place, shard


@contextmanager
def office(node):
    """A persistent subscriber. Yields the queue of its payloads."""
    payloads, subscribed = queue.Queue(), queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "office", clean_session=False)
    client.on_connect = lambda *_: client.subscribe("gps/b/bus/note", 1)
    client.on_subscribe = lambda *_: subscribed.put(True)
    client.on_message = lambda _, __, message: payloads.put(message.payload.decode())
    client.reconnect_delay_set(1, 1)
    client.connect("127.0.0.1", node.tcp)
    client.loop_start()
    try:
        subscribed.get(timeout=60)
        yield payloads
    finally:
        client.disconnect()
        stop_loop(client)


def send(node, payloads, text):
    """Publishes a message, and waits until the subscriber has it."""
    done(node, "POST", "publish", {"topic": "gps/b/bus/note", "qos": 1, "payload": text})
    until(lambda: payloads.get(timeout=60) == text)


def recover(node, name):
    until(lambda: call(node, "GET", f"shards/{name}/recovery")[0] == 200)
    code, text = meridian(node, "shard", "recover", name, "--accept-loss")
    assert code == 0, text
    return text


def place_on_2_3_5(node, default_voters):
    place(node, "default-0", default_voters)
    until(lambda: is_settled(node) and not shard(node, "b")["learners"])
    assert set(shard(node, "b")["voters"]) == {"2", "3", "5"}
    until(lambda: not any(found["replicas_dropping"] for found in get(node, "nodes")["data"]))


def test_former_voters_with_newer_data_follow_the_recovered_shards(tmp_path):
    with light_cluster(tmp_path, ["share"] * 5, ["b"]) as nodes:
        first, survivor, lost = nodes[0], nodes[2], (nodes[1], nodes[4])
        place_on_2_3_5(first, {2, 3, 5})
        with office(first) as payloads:
            drive(first, "bus", 60.0, 120, "b")
            send(first, payloads, "kept")
            until(lambda: call(survivor, "GET", "positions/bus")[0] == 200)
            survivor.stop()
            drive(first, "bus", 60.01, 60, "b")
            send(first, payloads, "lost")
            for node in lost:
                node.kill()
            survivor.launch()
            assert "Other nodes have heard of" in recover(first, "b")
            recover(first, "default-0")
            send(first, payloads, "after the recovery")
            drive(first, "bus", 60.02, 0, "b")

            # The former voters are a majority of their group, and meet no new leader.
            survivor.kill()
            for node in lost:
                node.launch()
            until(lambda: meridian(first, "cluster", "status")[1].count("of b is from before") == 2)
            survivor.launch()
            until(lambda: is_settled(first))
            send(first, payloads, "after the return")
        until(lambda: meridian(first, "shard", "verify")[0] == 0)
        for node in nodes:
            node.wait_until_ready()
            assert latitudes(node, "bus") == [60.0, 60.02]


def test_a_shard_without_a_replica_continues_from_the_backup_and_the_copy_of_the_log(tmp_path):
    (tmp_path / "backups").mkdir()
    schedule = f'[backup]\npath = "{tmp_path}/backups"\nevery = "1d"\nlog_every = "1s"\n'
    with light_cluster(tmp_path, ["share"] * 5, ["b"], more=schedule) as nodes:
        first = nodes[0]
        place_on_2_3_5(first, {1, 3, 4})
        backup = until(lambda: get(first, "backup")["last_scheduled"])
        leader = nodes[shard(first, "b")["leader"] - 1]
        with office(first) as payloads:
            drive(first, "bus", 60.0, 60, "b")
            for text in "first", "second", "third":
                copied = leader.metric("meridian_backup_log_bytes_total")
                send(first, payloads, text)
                until(lambda known=copied: leader.metric("meridian_backup_log_bytes_total") > known)
            send(first, payloads, "not copied")
            for number in 2, 3, 5:
                nodes[number - 1].kill()
            assert "from the backup" in recover(first, "b")
            send(nodes[3], payloads, "after the recovery")
        drive(first, "bus", 60.01, 0, "b")
        assert latitudes(nodes[3], "bus") == [60.0, 60.01]
        until(lambda: get(first, "backup")["last_scheduled"] != backup)


def test_a_full_node_without_a_vote_continues_a_shard_and_its_sink_goes_on(tmp_path):
    sink = '[sinks.audit]\ntype = "file"\npath = "events.ndjson"\n'
    with light_cluster(tmp_path, ["all"] * 5, ["b"], more=sink) as nodes:
        first = nodes[0]
        place(first, "default-0", {1, 3, 4})
        until(lambda: is_settled(first))
        drive(first, "bus", 60.0, 60, "b")
        for number in 2, 3, 5:
            nodes[number - 1].kill()
        assert "from the replica" in recover(first, "b")
        drive(first, "bus", 60.01, 0, "b")
        for node in first, nodes[3]:
            file = node.folder / "events.ndjson"
            until(lambda file=file: '"lat":60.01' in file.read_text())
            events = [json.loads(line) for line in file.read_text().splitlines()]
            assert [event["lat"] for event in events if "lat" in event] == [60.0, 60.01]
        for number in 2, 5:
            code, text = meridian(first, "cluster", "evict", number, "--wait", "0")
            assert code == 0, text
        nodes[2].launch()
        until(lambda: len(get(first, "nodes")["data"]) == 3 and is_settled(first))
        until(lambda: meridian(first, "shard", "verify")[0] == 0)


def test_days_are_deleted_only_when_each_full_node_lacks_room(tmp_path):
    def shrink(node):
        node.stop()
        with (node.folder / "meridian.toml").open("a") as file:
            file.write('[history]\nmax_bytes = "1MB"\n')
        node.start()

    def dropped():
        return sum(node.metric("meridian_history_days_dropped_total") for node in nodes)

    with light_cluster(tmp_path, ["all"] * 3, ["b"], more='[geo]\nmax_late = "off"\n') as nodes:
        shrink(nodes[0])
        shrink(nodes[1])
        until(lambda: call(nodes[0], "POST", "shards/b/transfer/1")[0] == 202)
        until(lambda: shard(nodes[0], "b")["leader"] == 1)
        fill(nodes[0])
        until(lambda: problems(nodes[2]).count("more than history.max_bytes") == 2)
        assert not dropped()
        shrink(nodes[2])
        until(lambda: dropped() and "history.max_bytes" not in problems(nodes[2]))
