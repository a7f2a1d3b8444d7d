"""Tests of the bridges that Meridian opens to a real mosquitto."""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Broker, free_port, make_certificates
from fleet_api import done, drive, get, running, until, yard
from test_bridge import Client, Mosquitto


class OldBroker(Mosquitto):
    """mosquitto without a bridge. Its second listener needs a certificate and a password."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, 0, "")
        self.tls = free_port()
        make_certificates(folder)
        (folder / "password").write_text("hunter2\n")
        subprocess.run(["mosquitto_passwd", "-c", "-b", folder / "users", "meridian", "hunter2"],
                       check=True, capture_output=True)
        self.config.write_text(f"""
per_listener_settings true
user root
persistence true
persistence_location {folder}/
max_queued_messages 100000
listener {self.port} 127.0.0.1
allow_anonymous true
listener {self.tls} 127.0.0.1
cafile {folder}/ca.pem
certfile {folder}/server.pem
keyfile {folder}/server.key
require_certificate true
password_file {folder}/users
""")

    def section(self, name: str, keys: str) -> str:
        return f'[bridges.{name}]\nurl = "mqtt://127.0.0.1:{self.port}"\n{keys}\n'

    def secure_section(self, name: str, keys: str, password: str = "password") -> str:
        files = {"ca": "ca.pem", "cert": "server.pem", "key": "server.key",
                 "password_file": password}
        paths = "".join(f'{key} = "{self.folder / file}"\n' for key, file in files.items())
        return (f'[bridges.{name}]\nurl = "mqtts://127.0.0.1:{self.tls}"\n'
                f'username = "meridian"\n{paths}{keys}\n')


@pytest.fixture
def old(tmp_path: Path) -> Iterator[OldBroker]:
    (tmp_path / "old").mkdir()
    broker = OldBroker(tmp_path / "old")
    broker.start()
    yield broker
    broker.stop()


def is_connected(node: Broker, name: str = "old") -> bool:
    return node.metric(f'meridian_bridge_connected{{bridge="{name}"}}') == 1


def count(node: Broker, result: str) -> float:
    return node.metric(f'meridian_bridge_messages_total{{bridge="old",result="{result}"}}')


def problems(node: Broker) -> list[str]:
    (entry,) = get(node, "nodes")["data"]
    return [problem["reason"] for problem in entry.get("problems") or []
            if problem["code"] == "bridge_down"]


def test_topics_go_both_ways_once_and_the_bridge_outlasts_a_restart(old, tmp_path):
    section = old.secure_section("old", 'remote_prefix = "site/"\ntopics_in = ["#"]\n'
                                        'topics_out = ["gps/#", "t/#"]')
    site = Client("site", old.port, "site/#")
    site.publish("site/t/earlier", "1", retain=True)
    with running(tmp_path, 1, section + '[limits]\nmax_packet = "4KB"\n') as (node,):
        until(lambda: is_connected(node) and count(node, "published") == 1)
        assert get(node, "config")["bridges"]["old"]["url"] == "***"
        assert "hunter2" not in json.dumps(get(node, "config"))
        done(node, "PUT", "fences/yard", yard())
        center = Client("center", node.tcp, "#")
        center.waits_for(("t/earlier", "1", True))

        fix = json.dumps({"ts": int(time.time() * 1000), "lat": 60, "lon": 25})
        up = [("gps/hel/truck-7/position", fix, False), ("t/up", "1", False),
              ("t/kept-up", "1", True)]
        down = [("t/down", "1", False), ("t/kept", "1", True)]
        dropped = [("geo/hel/truck-7/position", "forged", False), ("t/large", "x" * 5000, False)]
        for topic, payload, retain in dropped + up:
            site.publish(f"site/{topic}", payload, retain)
        center.waits_for(*up)
        until(lambda: any(topic == "geo/hel/truck-7/alert/geofenceEnter/yard"
                          for topic, *_ in center.received))
        for message in [("home/only", "1", False), *down]:
            center.publish(*message)
        until(lambda: count(node, "echo") == len(down))
        both = [("t/earlier", "1", True), *up, *down]
        on_site = [(f"site/{topic}", *rest) for topic, *rest in both + dropped]
        site.waits_for(*on_site)
        center.waits_for(*both)
        time.sleep(1)
        assert sorted(site.received) == sorted(on_site)
        assert sorted(message for message in center.received
                      if not message[0].startswith("geo/")) == sorted(
                          [*both, ("home/only", "1", False)])
        assert dropped[0] not in center.received
        results = ("published", "echo", "forbidden", "too_large")
        assert [count(node, result) for result in results] == [4, 2, 1, 1]

        old.stop()
        assert "the bridge old" in until(lambda: problems(node))[0]
        assert not is_connected(node)
        center.publish("t/meanwhile", "1", retain=True)
        old.start()
        site.waits_for(("site/t/meanwhile", "1", True))
        site.publish("site/t/after", "1")
        center.waits_for(("t/after", "1", False))
        until(lambda: is_connected(node) and not problems(node))
        # The retained messages did not come again.
        assert center.received.count(("t/kept-up", "1", True)) == 1
        center.close()
    site.close()


def test_mqtt_311_and_a_local_prefix_work_beside_a_bridge_with_a_wrong_password(old, tmp_path):
    (old.folder / "wrong").write_text("guess")
    sections = old.section("old", 'protocol = "3.1.1"\nlocal_prefix = "old/"\n'
                                  'topics_in = ["up/#"]\ntopics_out = ["down/#"]\nmax_age = "1h"')
    sections += old.secure_section("locked", 'topics_in = ["other/#"]', password="wrong")
    site = Client("site", old.port, "down/#")
    with running(tmp_path, 1, sections) as (node,):
        until(lambda: is_connected(node))
        center = Client("center", node.tcp, "old/up/#")
        site.publish("up/a", "1")
        center.publish("old/down/a", "2")
        center.waits_for(("old/up/a", "1", False))
        site.waits_for(("down/a", "2", False))
        until(lambda: any("locked" in text and "check username" in text for text in problems(node)))
        assert not is_connected(node, "locked")
        center.close()
    site.close()


def test_a_new_bridge_does_not_send_messages_beyond_max_age(old, own_broker):
    def publish(payload: str) -> None:
        done(own_broker, "POST", "publish", {"topic": "t/a", "qos": 1, "payload": payload})

    site = Client("site", old.port, "t/#")
    publish("stale")
    own_broker.stop()
    with open(own_broker.folder / "meridian.toml", "a") as config:
        config.write(old.section("old", 'topics_out = ["t/#"]\nmax_age = "2s"'))
    time.sleep(2)
    own_broker.start()
    # On a busy machine, a new message may become too old as well.
    until(lambda: publish("fresh") or site.received)
    assert site.received[0] == ("t/a", "fresh", False)
    site.close()


def test_another_node_takes_over_and_no_message_is_lost(old, tmp_path):
    total, topics = 1500, 30
    section = old.section("old", 'topics_in = ["t/#"]\ntopics_out = ["t/#"]')
    # The file of a node has the messages of its log, in their order.
    sink = '[sinks.all]\ntype = "file"\npath = "all.ndjson"\ntopics = ["t/#"]\n'
    site = Client("site", old.port, "t/#")

    def publish(numbers: range) -> None:
        sent = [site.client.publish(f"t/{number % topics}", f"n{number}", qos=1)
                for number in numbers]
        until(lambda: all(message.is_published() for message in sent))

    def stored(node: Broker) -> list[int]:
        lines = (node.folder / "all.ndjson").read_text().split("\n")[:-1]
        return list(dict.fromkeys(int(json.loads(line)["payload_text"][1:]) for line in lines))

    with running(tmp_path, 3, section + sink) as nodes:
        first = until(lambda: next(filter(is_connected, nodes), None))
        publish(range(1000))
        until(lambda: any(count(node, "published") for node in nodes))
        first.kill()
        publish(range(1000, total))
        others = [node for node in nodes if node is not first]
        until(lambda: len(stored(others[0])) == total)
        numbers = stored(others[0])
        for topic in range(topics):
            assert [number for number in numbers if number % topics == topic] == list(
                range(topic, total, topics))
        until(lambda: sum(map(is_connected, others)) == 1)

        # The sinks have passed the messages that came in when they send a later one.
        for topic in range(topics):
            message = {"topic": f"t/{topic}", "qos": 1, "payload": "last"}
            done(others[0], "POST", "publish", message)
        site.waits_for(*[(f"t/{topic}", "last", False) for topic in range(topics)])
        assert sum(payload != "last" for _, payload, _ in site.received) == total
    site.close()


URL = 'url = "mqtt://127.0.0.1:1"\n'
IN, OUT = 'topics_in = ["t/#"]\n', 'topics_out = ["+/a"]\n'


@pytest.mark.parametrize(("keys", "mistake"), [
    (URL + IN + OUT, None),
    (URL + IN + OUT + 'protocol = "3.1.1"', "topics_in: t/# would bring back"),
    (URL + IN + "[bridges.other]\n" + URL + OUT, "that the sink bridge-other sends to +/a"),
    (URL + IN + '[sinks.s]\ntype = "mqtt"\ntopics = ["t/a"]\n' + URL, "that the sink s sends"),
    (URL + 'topics_in = ["t/#", "+/a"]', "have topics in common"),
    (URL + 'topics_in = ["geo/#"]', "only this cluster publishes"),
    (URL + 'topics_out = ["$SYS/#"]', "topics_out[0]: $SYS/# begins with $"),
    (URL + IN + 'remote_prefix = "site"', "remote_prefix: must end with /"),
    (URL, "topics_in: is missing"),
    (IN, "url: is missing"),
])
def test_config_check_refuses_loops_and_wrong_topics(tmp_path, keys, mistake):
    (tmp_path / "meridian.toml").write_text(f"[bridges.old]\n{keys}\n")
    checked = subprocess.run([os.environ["MERIDIAN_BIN"], "config", "check", "meridian.toml"],
                             cwd=tmp_path, capture_output=True, text=True)
    printed = checked.stdout + checked.stderr
    assert (checked.returncode == 0) == (mistake is None), printed
    assert mistake is None or mistake in printed


def test_a_device_behind_the_bridge_answers_its_command(old: OldBroker, tmp_path: Path) -> None:
    van = Client("van", old.port, "cmd/#")
    section = old.section("old", 'topics_in = ["gps/#"]\ntopics_out = ["cmd/#"]')
    with running(tmp_path, 1, section) as (node,):
        until(lambda: is_connected(node))
        drive(node, "van", 60)
        done(node, "POST", "devices/van/commands", {"name": "lock", "payload": "rear"})
        van.waits_for(("cmd/hel/van/lock", "rear", False))
        van.publish("gps/hel/van/answer/lock", "locked")
        until(lambda: get(node, "devices/van/commands")["data"][0].get("answer") == "locked")
    van.close()
