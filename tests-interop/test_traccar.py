"""Forwards positions through an outage of the broker, as a Traccar server does with the settings of
its page in the guide. The stand-in follows PositionForwardingHandler and PositionForwarderJson of
Traccar. Its requests are real, and its clock jumps to the next one."""

import heapq
import http.client
import json
import os
import re
import ssl
import subprocess
import time
from datetime import UTC, datetime
from urllib.parse import urlsplit

import pytest
from conftest import configure, free_port
from machines import code_blocks

PAGE = "guide/devices/traccar.md"
# Those of Traccar's Keys.java.
DEFAULTS = {"forward.retry.enable": "false", "forward.retry.delay": "100",
            "forward.retry.count": "10", "forward.retry.limit": "100"}
DEVICES = 10
FIXES = 20
WAIT = 60


def documented():
    (entries,) = code_blocks(PAGE, "xml")
    return dict(re.findall(r"<entry key='([^']+)'>([^<]*)</entry>", entries))


class Traccar:
    def __init__(self, settings, port, ca):
        self.settings = DEFAULTS | settings
        assert self.settings["forward.type"] == "json"
        context = ssl.create_default_context(cafile=ca)
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=WAIT,
                                                      context=context)
        # The requests to come: time in seconds, body, and the number of earlier attempts.
        self.timers = []
        self.pending = self.dropped = 0

    def receive(self, second, body):
        heapq.heappush(self.timers, (second, json.dumps(body), 0))

    def run_until(self, end):
        while self.timers and self.timers[0][0] < end:
            second, body, retries = heapq.heappop(self.timers)
            self.pending += retries == 0
            if self.post(body):
                self.pending -= 1
            elif self.may_retry(retries):
                delay = int(self.settings["forward.retry.delay"]) / 1000 * 2**retries
                heapq.heappush(self.timers, (second + delay, body, retries + 1))
            else:
                self.pending -= 1
                self.dropped += 1

    def may_retry(self, retries):
        return (self.settings["forward.retry.enable"] == "true"
                and self.pending <= int(self.settings["forward.retry.limit"])
                and retries < int(self.settings["forward.retry.count"]))

    def post(self, body):
        name, value = self.settings["forward.header"].split(":", 1)
        headers = {name: value.strip(), "Content-Type": "application/json"}
        path = urlsplit(self.settings["forward.url"]).path
        try:
            self.connection.request("POST", path, body, headers)
            answer = self.connection.getresponse()
            answer.read()
        except OSError:
            self.connection.close()
            return False
        return 200 <= answer.status < 300


def receive_fleet(traccar, begin):
    """Each device reports every 10 s from a place 100 m further. Returns devices and times."""
    sent = set()
    for device in range(DEVICES):
        for fix in range(FIXES):
            at = datetime.fromtimestamp(begin + 10 * fix, UTC).isoformat(timespec="milliseconds")
            position = {"attributes": {}, "deviceTime": at, "fixTime": at, "valid": True,
                        "latitude": 60 + 0.0009 * fix, "longitude": 24.9, "speed": 19.4}
            traccar.receive(10 * fix, {"position": position, "device": {"uniqueId": f"t{device}"}})
            sent.add((f"t{device}", (begin + 10 * fix) * 1000))
    return sent


@pytest.fixture
def stopped(tmp_path):
    """Yields a broker that is set up as the page says and does not run, and its port."""
    broker, port = configure(tmp_path), free_port()
    subprocess.run([os.environ["MERIDIAN_BIN"], "user", "add", "traccar"], cwd=tmp_path,
                   input=b"SECRET\n", check=True, capture_output=True)
    (tmp_path / "acl.toml").write_text(code_blocks(PAGE, "toml")[0])
    with open(tmp_path / "meridian.toml", "a") as config:
        config.write(f"""
[listeners.http_ingest]
bind = "127.0.0.1:{port}"
cert = "server.pem"
key = "server.key"
region = "hel"
[auth]
allow_anonymous = false
users_file = "users.toml"
acl_file = "acl.toml"
[sinks.audit]
type = "file"
path = "{tmp_path}/events.ndjson"
""")
    yield broker, port
    if broker.process:
        broker.kill()


def stored(broker):
    file = broker.folder / "events.ndjson"
    # The last line may be incomplete.
    events = map(json.loads, file.read_text().split("\n")[:-1] if file.exists() else [])
    return {(event["device"], event["ts"]) for event in events
            if event["schema"] == "meridian.position.v1"}


def test_no_position_is_lost_in_an_outage_of_an_hour(stopped):
    broker, port = stopped
    traccar = Traccar(documented(), port, broker.ca)
    sent = receive_fleet(traccar, int(time.time()) - 7200)
    traccar.run_until(3600)
    assert (traccar.pending, traccar.dropped) == (len(sent), 0)

    broker.start()
    # The devices are heard again before the next attempts, so all waiting positions are late.
    now = int(time.time())
    at = datetime.fromtimestamp(now, UTC).isoformat(timespec="milliseconds")
    for device in range(DEVICES):
        position = {"fixTime": at, "valid": True, "latitude": 60.1, "longitude": 24.9}
        traccar.receive(3600, {"position": position, "device": {"uniqueId": f"t{device}"}})
        sent.add((f"t{device}", now * 1000))
    traccar.run_until(float("inf"))
    assert (traccar.pending, traccar.dropped) == (0, 0)
    deadline = time.monotonic() + WAIT
    while stored(broker) != sent:
        assert time.monotonic() < deadline, sorted(sent - stored(broker))
        time.sleep(0.1)


@pytest.mark.parametrize("key", ["enable", "count", "limit"])
def test_without_one_of_the_keys_positions_are_dropped(stopped, key):
    broker, port = stopped
    settings = documented()
    del settings[f"forward.retry.{key}"]
    traccar = Traccar(settings, port, broker.ca)
    receive_fleet(traccar, int(time.time()) - 7200)
    traccar.run_until(300)
    assert traccar.dropped > 0
