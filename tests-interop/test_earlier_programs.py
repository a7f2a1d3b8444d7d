"""Does what programs do that were written for release 0.1."""

import json
import os
import stat
import threading
import time
import urllib.request
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from conftest import Broker, free_port
from fleet_api import until

WAIT = 30


class Receiver(BaseHTTPRequestHandler):
    """Refuses the first request for a moment, and keeps all."""

    requests: list[tuple[str, list[str]]] = []

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        ids = [event["event_id"] for event in body["events"]]
        self.requests.append((self.headers["Meridian-Delivery"], ids))
        self.send_response(503 if len(self.requests) == 1 else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("earlier")
    receiver = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    node = Broker(folder, *(free_port() for _ in range(5)))
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
[listeners.tcp]
bind = "127.0.0.1:{node.tcp}"
[listeners.http]
bind = "127.0.0.1:{node.http}"
[sinks.audit]
type = "file"
path = "audit/events.ndjson"
rotate_size = "2KB"
[sinks.lake]
type = "file"
format = "parquet"
path = "lake"
rotate_size = "2KB"
[sinks.hook]
type = "webhook"
url = "http://127.0.0.1:{receiver.server_port}/"
""")
    umask = os.umask(0o022)
    node.start()
    os.umask(umask)
    for number in range(20):
        publish(node, f"bus-{number}")
    yield node
    node.kill()
    receiver.shutdown()


def call(node, method, path, body=None):
    request = urllib.request.Request(
        f"http://127.0.0.1:{node.http}/api/v1/{path}", method=method,
        data=None if body is None else json.dumps(body).encode())
    with urllib.request.urlopen(request, timeout=10) as answer:
        return answer.read().decode()


def publish(node, device):
    fix = json.dumps({"ts": 1_700_000_000, "lat": 60.17, "lon": 24.94})
    message = {"topic": f"gps/hel/{device}/position", "payload": fix, "qos": 1}
    call(node, "POST", "publish", message)


@pytest.mark.parametrize("path", ["nodes", "shards", "regions", "sinks", "fences"])
@pytest.mark.parametrize("query", ["_=1700000000", "format=json", "pretty&pretty", "Limit=1"])
def test_a_list_ignores_parameters_that_it_does_not_know(node, path, query):
    answer = json.loads(call(node, "GET", f"{path}?{query}"))
    assert isinstance(answer["data"], list)


@pytest.mark.parametrize("path", ["alerts", "clients", "positions?bbox=24,60,25,61"])
def test_a_parameter_against_caches_is_ignored(node, path):
    mark = "&" if "?" in path else "?"
    assert "data" in json.loads(call(node, "GET", f"{path}{mark}_=1700000000"))


@pytest.mark.parametrize("name,value", [
    ("schedule", "Mon-Fri 08:00-18:00"),
    ("schedule", {"open": "08:00", "close": "18:00"}),
    ("announce", "driver@example.com"),
    ("confirm_s", "by phone"),
    ("max_accuracy_m", "high"),
    ("crossed_within_m", False),
    ("speed_limit_after_s", [30, 50]),
])
def test_a_fence_keeps_the_properties_of_its_author(node, name, value):
    fence = {"type": "Feature", "id": "yard", "properties": {"radius_m": 300, name: value},
             "geometry": {"type": "Point", "coordinates": [24.94, 60.17]}}
    answer = call(node, "PUT", "fences/yard", fence)
    assert name in json.loads(answer)["warnings"][0]
    stored = json.loads(call(node, "GET", "fences/yard"))
    assert stored == fence
    call(node, "PUT", "fences/yard", stored)
    call(node, "PUT", "fences", {"type": "FeatureCollection", "features": [stored]})
    assert json.loads(call(node, "GET", "fences"))["features"] == [fence]
    assert "bus-1" in call(node, "GET", "positions?fence=yard")


def test_another_user_can_read_the_files_of_sinks(node):
    def mode_of(path):
        with suppress(FileNotFoundError):
            return stat.filemode(path.stat().st_mode)

    def rotated(pattern):
        deadline = time.monotonic() + WAIT
        while not (files := list(node.folder.glob(pattern))):
            assert time.monotonic() < deadline, pattern
            publish(node, f"tram-{time.monotonic_ns()}")
            time.sleep(0.1)
        return files

    files = rotated("audit/events.ndjson.0*") + rotated("lake/positions-*.parquet")
    files += [node.folder / "audit/events.ndjson", node.folder / "lake/.cursor"]
    for path in files:
        # During a rotation, the next file is missing at first, and then private.
        until(lambda path=path: mode_of(path) == "-rw-r--r--")
    for folder in ["audit", "lake"]:
        assert stat.filemode((node.folder / folder).stat().st_mode) == "drwxr-xr-x"


def test_a_webhook_request_is_named_after_its_first_event(node):
    deadline = time.monotonic() + WAIT
    while len(Receiver.requests) < 2 and time.monotonic() < deadline:
        time.sleep(0.1)
    requests = list(Receiver.requests)
    assert requests[0] == requests[1], "the first request is repeated"
    for delivery, ids in requests:
        assert delivery == ids[0]
