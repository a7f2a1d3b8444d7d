"""Starts Prometheus beside a broker, and asks it what the dashboards and the alerts ask."""

import json
import math
import os
import socket
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import paho.mqtt.client as mqtt
import pytest
from conftest import Broker, free_port, make_certificates
from paho_loop import stop_loop

PACKAGING = Path(__file__).resolve().parent.parent / "packaging"
WAIT = 60


class Prometheus:
    def __init__(self, folder, target):
        self.port = free_port()
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(PACKAGING / "prometheus/meridian.rules.yml")],
            "scrape_configs": [
                {"job_name": "meridian", "static_configs": [{"targets": [f"127.0.0.1:{target}"]}]}],
        }
        # JSON is also YAML.
        (folder / "prometheus.yml").write_text(json.dumps(config))
        log = open(folder / "prometheus.log", "w")
        self.process = subprocess.Popen(
            ["prometheus", f"--config.file={folder}/prometheus.yml",
             f"--storage.tsdb.path={folder}/prometheus",
             f"--web.listen-address=127.0.0.1:{self.port}"],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = time.monotonic() + WAIT
        while True:
            try:
                urllib.request.urlopen(f"http://127.0.0.1:{self.port}/-/ready", timeout=1)
                return
            except OSError:
                is_late = self.process.poll() is not None or time.monotonic() > deadline
                assert not is_late, (folder / "prometheus.log").read_text()
                time.sleep(0.1)

    def get(self, path, **parameters):
        url = f"http://127.0.0.1:{self.port}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=10) as answer:
            return json.load(answer)["data"]

    def has_data(self, query):
        values = [row["value"][1] for row in self.get("query", query=query)["result"]]
        return any(math.isfinite(float(value)) for value in values)


@pytest.fixture(scope="module")
def monitored(tmp_path_factory):
    folder = tmp_path_factory.mktemp("monitored")
    make_certificates(folder)
    subprocess.run([os.environ["MERIDIAN_BIN"], "user", "add", "ann", "--file", "users.toml"],
                   cwd=folder, input=b"secret\n", check=True, capture_output=True)
    broker = Broker(folder, *(free_port() for _ in range(5)))
    broker.http_ingest, broker.coap = free_port(), free_port()
    (folder / "backups").mkdir()
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
[listeners.tcp]
bind = "127.0.0.1:{broker.tcp}"
[listeners.tls]
bind = "127.0.0.1:{broker.tls}"
cert = "server.pem"
key = "server.key"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[listeners.http_ingest]
bind = "127.0.0.1:{broker.http_ingest}"
[listeners.coap]
bind = "127.0.0.1:{broker.coap}"
[auth]
users_file = "users.toml"
[sharding]
regions = ["hel"]
[limits]
device_rate = "1/s"
[backup]
path = "backups"
[sinks.audit]
type = "file"
path = "events.ndjson"
""")
    broker.start()
    prometheus = Prometheus(folder, broker.http)
    yield broker, prometheus
    prometheus.process.kill()
    prometheus.process.wait()
    broker.kill()


def break_connections(broker):
    """Causes one failure of each kind that has a panel."""
    with socket.create_connection(("127.0.0.1", broker.tcp)) as client:
        # PUBLISH before CONNECT.
        client.sendall(b"\x30\x03\x00\x01t")
        client.settimeout(WAIT)
        client.recv(1)
    with socket.create_connection(("127.0.0.1", broker.tls)) as client:
        client.sendall(b"no handshake")
        client.settimeout(WAIT)
        client.recv(100)
    refused = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id="refused")
    refused.username_pw_set("ann", "wrong")
    refused.connect("127.0.0.1", broker.tcp)
    while refused.loop(timeout=1) == mqtt.MQTT_ERR_SUCCESS:
        pass


def send_without_mqtt(broker):
    """Sends requests over HTTP until the device is refused because of its rate, and one over
    CoAP."""
    fix = json.dumps({"ts": time.time(), "lat": 60.17, "lon": 24.94}).encode()
    deadline = time.monotonic() + WAIT
    while True:
        assert time.monotonic() < deadline
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{broker.http_ingest}/gps/hel/van", fix, WAIT)
        except urllib.error.HTTPError as refused:
            assert refused.code == 429
            break
    with socket.socket(type=socket.SOCK_DGRAM) as device:
        device.settimeout(WAIT)
        # GET with the message id 1.
        device.sendto(b"\x40\x01\x00\x01", ("127.0.0.1", broker.coap))
        device.recv(100)


def queries():
    """The queries of all panels, as Grafana sends them."""
    for file in sorted((PACKAGING / "grafana").glob("*.json")):
        for panel in json.loads(file.read_text())["panels"]:
            for target in panel.get("targets", []):
                query = target["expr"].replace("$job", "meridian")
                query = query.replace("$__rate_interval", "10s").replace("$__range", "1m")
                yield f"{file.name}: {panel['title']}: {query}", query


def test_each_panel_shows_data(monitored):
    broker, prometheus = monitored
    break_connections(broker)
    send_without_mqtt(broker)
    device = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id="bike")
    device.connect("127.0.0.1", broker.tcp)
    device.loop_start()
    device.subscribe("gps/#", qos=1)
    empty = dict(queries())
    assert len(empty) > 25
    deadline = time.monotonic() + WAIT
    while empty:
        assert time.monotonic() < deadline, "no data:\n" + "\n".join(empty)
        fix = {"ts": time.time(), "lat": 60.17, "lon": 24.94}
        device.publish("gps/hel/bike/position", json.dumps(fix), qos=1).wait_for_publish(WAIT)
        # A fix that changes nothing needs no log entry. This message does.
        device.publish("cmd/hel/bike/light", "on", qos=1).wait_for_publish(WAIT)
        empty = {name: query for name, query in empty.items() if not prometheus.has_data(query)}
        time.sleep(0.2)
    device.disconnect()
    stop_loop(device)


def test_a_healthy_node_has_only_the_alert_of_its_short_certificate(monitored):
    _, prometheus = monitored
    deadline = time.monotonic() + WAIT
    while True:
        groups = prometheus.get("rules")["groups"]
        rules = [rule for group in groups for rule in group["rules"]]
        if all(rule["health"] != "unknown" for rule in rules):
            break
        assert time.monotonic() < deadline, rules
        time.sleep(0.2)
    assert len(rules) > 20
    assert [rule for rule in rules if rule["health"] != "ok"] == []
    firing = {rule["name"] for rule in rules if rule["state"] == "firing"}
    # The certificate of the tests is valid for two days.
    assert firing == {"MeridianCertificateExpires"}


def test_a_node_that_does_not_answer_is_not_shown_as_ready(monitored):
    broker, prometheus = monitored
    (ready,) = (query for name, query in queries() if ": Ready: " in name)

    def wait_for(value):
        deadline = time.monotonic() + WAIT
        while True:
            found = [row["value"][1] for row in prometheus.get("query", query=ready)["result"]]
            if found == [value]:
                return
            assert time.monotonic() < deadline, found
            time.sleep(0.2)

    wait_for("1")
    broker.kill()
    wait_for("0")
    broker.start()
    wait_for("1")


def test_a_single_value_is_the_present_one():
    for file in sorted((PACKAGING / "grafana").glob("*.json")):
        for panel in json.loads(file.read_text())["panels"]:
            for target in panel.get("targets", []):
                is_present = target.get("instant", False)
                assert is_present == (panel["type"] == "stat"), panel["title"]
