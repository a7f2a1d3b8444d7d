"""Devices that keep their positions while no alert is possible."""

import json
import queue
import subprocess
import time
import urllib.request
from contextlib import ExitStack, contextmanager

import paho.mqtt.client as mqtt
import pytest
from conftest import free_port
from fleet_api import call, done, get, running, until
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho_loop import stop_loop
from test_bridge import Client
from test_device_examples import WAIT, programs  # noqa: F401
from test_jobs import leaders, make_leader
from test_own_bridge import old  # noqa: F401

LANGUAGES = ["c", "python"]


def fix(north_m, **more):
    time.sleep(0.002)
    return {"ts": int(time.time() * 1000), "lat": round(60 + north_m / 111_195, 7), "lon": 25,
            **more}


def put_circle(node, name, north_m):
    done(node, "PUT", f"fences/{name}", {
        "type": "Feature", "properties": {"radius_m": 50},
        "geometry": {"type": "Point", "coordinates": [25, fix(north_m)["lat"]]}})


class Example:
    """The program of an example, which gets its positions from the test."""

    def __init__(self, command, folder):
        self.command, self.buffer = command, folder / f"{command[-1]}.kept"
        self.start()

    def start(self):
        self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE, text=True,
                                        cwd=self.buffer.parent)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def measure(self, position):
        print(json.dumps(position), file=self.process.stdin, flush=True)

    def wait_until_it_keeps(self, count):
        until(lambda: self.buffer.exists() and self.buffer.read_text().count("\n") == count)

    def end(self):
        self.process.stdin.close()
        assert self.process.wait(WAIT) == 0


@pytest.fixture
def example(programs, tmp_path):  # noqa: F811
    with ExitStack() as stack:
        def start(language, port, name=None):
            command = [*programs[language], "127.0.0.1", str(port), "hel", name or language]
            started = Example(command, tmp_path)
            stack.callback(started.kill)
            return started
        yield start


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    http, coap = free_port(), free_port()
    more = (f'[listeners.http_ingest]\nbind = "127.0.0.1:{http}"\n'
            f'[listeners.coap]\nbind = "127.0.0.1:{coap}"\n'
            '[geo]\nmax_hold = "200s"\nmax_speed = "off"\n')
    with running(tmp_path_factory.mktemp("holds"), 1, more) as (node,):
        node.ingest, node.coap = f"http://127.0.0.1:{http}", f"coap://127.0.0.1:{coap}"
        yield node


@contextmanager
def asking(node, device, problem_information=1):
    """Yields a function that publishes, and returns the property `quiet` of the PUBACK."""
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=device, protocol=mqtt.MQTTv5)
    answers, options = queue.Queue(), Properties(PacketTypes.CONNECT)
    options.RequestProblemInformation = problem_information
    client.on_publish = lambda *arguments: answers.put(arguments[-1])
    client.connect("127.0.0.1", node.tcp, properties=options)
    client.subscribe(f"cmd/hel/{device}/#", 1)
    client.loop_start()

    def ask(payload, hold="300"):
        properties = Properties(PacketTypes.PUBLISH)
        properties.UserProperty = ("hold", hold) if hold else ("other", "1")
        client.publish(f"gps/hel/{device}/position", json.dumps(payload), 1, properties=properties)
        return dict(getattr(answers.get(timeout=WAIT), "UserProperty", [])).get("quiet")

    yield ask
    client.disconnect()
    stop_loop(client)


def messages(office, count):
    until(lambda: len(office.received) >= count)
    return [json.loads(payload) for _, payload, _ in office.received]


def test_only_a_device_that_asks_gets_an_answer(node):
    with asking(node, "van") as ask:
        until(lambda: ask(fix(0)) == "1980,200")
        assert ask(fix(0), "60") == "1980,60"
        assert ask([fix(north_m) for north_m in range(60)]) == "1980,200"
        assert ask(fix(0), None) is None
        assert [ask(fix(0), hold) for hold in ("0", "-1", "soon")] == ["0,0"] * 3
        assert ask("no position") == ask([fix(0), fix(0, ts=time.time() + 9000)]) == "0,0"
    with asking(node, "van", problem_information=0) as ask:
        assert ask(fix(0)) is None
    with urllib.request.urlopen(f"{node.ingest}/gps/hel/van?hold=60",
                                json.dumps(fix(0)).encode()) as answer:
        assert json.load(answer) == {"fixes": 1, "quiet": "1980,60"}
    assert subprocess.check_output(
        ["coap-client-openssl", "-m", "post", "-e", json.dumps(fix(0)),
         f"{node.coap}/gps/hel/van/position?hold=60"], timeout=WAIT).strip() == b"quiet=1980,60"


def test_a_job_waits_for_the_kept_positions(node):
    with asking(node, "taxi") as ask:
        ask(fix(0, ts=time.time() - 400, speed_mps=0))
        until(lambda: ask(fix(0, speed_mps=0)) == "99,200")
        job = done(node, "POST", "jobs",
                   {"name": "lock", "devices": ["taxi"], "only_while": ["parked"]})

        def state():
            (device,) = get(node, f"jobs/{job['id']}/devices")["data"]
            return device.get("waiting_for") or device["state"]

        assert state() == "position"
        assert ask(fix(20, speed_mps=4)) == "0,0"
        until(lambda: state() == "parked")
        assert ask(fix(30, speed_mps=0)) == "0,0"
        until(lambda: state() == "delivered")


@pytest.mark.parametrize("language", LANGUAGES)
def test_an_example_keeps_positions_until_it_has_a_reason_to_send(node, example, language):
    office = Client(f"office-{language}", node.tcp, f"gps/hel/{language}/position")
    device, expected = example(language, node.tcp), []

    def sends(*positions):
        for position in positions:
            device.measure(position)
        expected.append(list(positions) if positions[1:] else positions[0])
        assert messages(office, len(expected)) == expected
        device.wait_until_it_keeps(0)

    sends(fix(0, ts=time.time() - 900))
    # The answer to this position ends in 2 s.
    sends(fix(200, ts=time.time() - 198))
    sends(fix(400))
    sends(fix(600), fix(800), fix(3000))
    sends(fix(3200), fix(3400, ignition=True))
    sends(fix(3600, ignition=True), fix(3800, ignition=True, alarm="sos"))
    sends(fix(4000))
    kept = [fix(4200), fix(4400)]
    for position in kept:
        device.measure(position)
    device.wait_until_it_keeps(2)
    device.kill()
    device.buffer.write_text(device.buffer.read_text() + '{"ts":17')
    device.start()
    device.end()
    assert messages(office, len(expected) + 1) == [*expected, kept]
    office.client.disconnect()


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_broken_line_of_the_receiver_costs_no_kept_position(node, example, language):
    name = f"broken-{language}"
    office = Client(f"office-{name}", node.tcp, f"gps/hel/{name}/position")
    device, first = example(language, node.tcp, name), fix(0)
    device.measure(first)
    messages(office, 1)
    device.wait_until_it_keeps(0)
    kept = [fix(200, attrs={"note": 'a "}" and a \\'}), fix(400)]
    device.measure(kept[0])
    print('{"ts":17', '{"ts":17' + json.dumps(fix(300)), sep="\n", file=device.process.stdin)
    device.measure(kept[1])
    device.end()
    assert messages(office, 2) == [first, kept]
    office.client.disconnect()


def test_a_device_that_calls_for_help_keeps_no_position(node):
    with asking(node, "courier") as ask:
        until(lambda: ask(fix(0)) == "1980,200")
        assert ask(fix(0, alarm="SOS")) == ask(fix(0, alarm="door, panic")) == "0,0"
        assert ask(fix(0, alarm="door")) == "1980,200"


@pytest.mark.parametrize("language", LANGUAGES)
def test_an_example_sends_after_50_m_to_another_broker(old, example, language):  # noqa: F811
    office, device = Client("office", old.port, "gps/#"), example(language, old.port)
    way = [*map(fix, range(0, 140, 20)), fix(125, alarm="sos")]
    device.measure(way[0])
    messages(office, 1)
    for position in way[1:]:
        device.measure(position)
    device.end()
    assert messages(office, 4) == [way[0], way[3], way[6], way[7]]
    office.client.disconnect()


def results(node, device):
    alerts = get(node, f"alerts?device={device}")["data"]
    track = get(node, f"devices/{device}/track?since=2020-01-01T00:00:00Z")["data"]
    # The time of an alert for a changed fence is that of the change, or of the review after it.
    return (sorted((one["position"]["ts"], one["type"], one["fence"]["id"]) for one in alerts),
            [(one["ts"], one["odometer_calc_m"], one["fences"]) for one in track])


def test_kept_positions_give_the_same_results_while_fences_change_and_leaders_are_killed(
        tmp_path, example):
    with running(tmp_path, 3, '[geo]\nmax_speed = "off"\n') as nodes:
        # The devices are on the node that is never killed.
        node = nodes[2]
        with asking(node, "probe") as ask:
            until(lambda: ask(fix(9000)) != "0,0")
        devices = [example(language, node.tcp) for language in LANGUAGES]

        def walk(*places):
            # A change of the fences takes a moment to reach the shard.
            time.sleep(0.5)
            for position in map(fix, places):
                for device in devices:
                    device.measure(position)
                message = {"topic": "gps/hel/whole/position", "qos": 1,
                           "payload": json.dumps(position)}
                until(lambda message=message: call(node, "POST", "publish", message)[0] < 300)
            time.sleep(0.5)

        def replace_leader(number):
            make_leader(node, number)
            nodes[number - 1].kill()
            until(lambda: not {number, None} & set(leaders(node).values()))
            nodes[number - 1].start()

        put_circle(node, "goal", 900)
        walk(0)
        until(lambda: all(call(node, "GET", f"positions/{name}")[0] == 200 for name in LANGUAGES))
        walk(100, 200)
        put_circle(node, "behind", 100)
        put_circle(node, "ahead", 400)
        replace_leader(1)
        walk(300, 400)
        done(node, "DELETE", "fences/ahead")
        until(lambda: len(results(node, "whole")[0]) == 2)
        walk(500, 600)
        for device in devices:
            device.wait_until_it_keeps(6)
        make_leader(node, 2)
        nodes[1].kill()
        walk(900, 1000)
        for device in devices:
            device.end()
        until(lambda: all(len(results(node, name)[1]) == 9 for name in ["whole", *LANGUAGES]))
        whole = results(node, "whole")
        assert [fence for _, _, fence in whole[0]] == ["ahead", "ahead", "goal", "goal"]
        assert [results(node, name) for name in LANGUAGES] == [whole, whole]
