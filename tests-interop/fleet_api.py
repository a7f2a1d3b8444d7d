"""Nodes, and calls of their HTTP API, for the tests of vehicles and commands."""

import base64
import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from conftest import Broker, configure, free_port

WAIT_S = 120


@contextmanager
def running(folder: Path, count: int, more: str = "", program: str = "") -> Iterator[list[Broker]]:
    """Runs one node, or a cluster. `more` is added to the configuration of each node."""
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(count)]
    nodes = []
    for number, address in enumerate(seeds, 1):
        (folder / str(number)).mkdir()
        nodes.append(configure(folder / str(number)))
        file = nodes[-1].folder / "meridian.toml"
        cluster = (f'[cluster]\nname = "test"\nbind = "{address}"\nseeds = {json.dumps(seeds)}\n'
                   f'bootstrap = ["{seeds[0]}"]\n')
        text = file.read_text().replace("[node]", f"[node]\nid = {number}")
        file.write_text(text + (cluster if count > 1 else "") + more)
    try:
        for node in nodes:
            node.program = program
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        if count > 1:
            until(lambda: all(len(group["voters"]) == count and not group["joint"]
                              for node in get(nodes[0], "nodes")["data"]
                              for group in node.get("groups") or [{"voters": []}]))
        yield nodes
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def call(node: Broker, method: str, path: str, body: Any = None, user: str = "") -> tuple[int, Any]:
    """Returns the status, and the JSON or the bytes of the answer. All passwords are "secret-1".
    Repeats a request that the node cannot take yet, as its answer asks."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    credentials = base64.b64encode(f"{user}:secret-1".encode()).decode()
    headers = {"Authorization": f"Basic {credentials}"} if user else {}
    url = f"http://127.0.0.1:{node.http}/api/v1/{path}"
    deadline = time.monotonic() + WAIT_S
    while True:
        request = urllib.request.Request(url, data, headers, method=method)
        try:
            answer = urllib.request.urlopen(request, timeout=WAIT_S)
        except urllib.error.HTTPError as problem:
            answer = problem
        with answer:
            content = answer.read()
        may_repeat = answer.status == 503 and b"before you repeat" not in content
        if not may_repeat or time.monotonic() > deadline:
            is_json = "json" in answer.headers.get_content_type()
            return answer.status, json.loads(content) if is_json else content
        time.sleep(0.2)


def done(node: Broker, method: str, path: str, body: Any = None, user: str = "") -> Any:
    """The answer of a call that must succeed."""
    status, answer = call(node, method, path, body, user)
    assert status < 300, answer
    return answer


def get(node: Broker, path: str, user: str = "") -> Any:
    return done(node, "GET", path, user=user)


def until(condition: Callable[[], Any]) -> Any:
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + WAIT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.1)
    return result


def drive(node: Broker, device: str, lat: float, seconds_ago: int = 0, region: str = "hel",
          user: str = "") -> None:
    """Publishes a position, and waits until the node has it."""
    fix = {"ts": int(time.time() - seconds_ago) * 1000, "lat": lat, "lon": 25}
    message = {"topic": f"gps/{region}/{device}/position", "qos": 1, "payload": json.dumps(fix)}
    done(node, "POST", "publish", message, user)
    path = f"positions/{device}?region={region}"
    until(lambda: call(node, "GET", path, user=user)[1].get("lat") == lat)


def yard(**properties: Any) -> dict[str, Any]:
    """A fence around the latitude 60."""
    return {"type": "Feature", "id": "yard", "properties": {"radius_m": 500, **properties},
            "geometry": {"type": "Point", "coordinates": [25, 60]}}
