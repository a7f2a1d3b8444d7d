"""A node without TLS, with further sections of configuration, and calls of its HTTP API."""

import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from conftest import Broker, free_port


class Node(Broker):
    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.http}"

    def open(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Returns the answer, also that of a refusal. `If_Range` is the header If-Range."""
        data = None if body is None else json.dumps(body).encode()
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        request = urllib.request.Request(self.url + path, data, named, method=method)
        try:
            return urllib.request.urlopen(request, timeout=60)
        except urllib.error.HTTPError as refusal:
            return refusal

    def call(self, method: str, path: str, body: Any = None, token: str = "") -> tuple[int, Any]:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        with self.open(method, path, body, **headers) as answer:
            return answer.status, json.loads(answer.read() or "null")

    def report(self, device: str, *fixes: tuple[float, float, float], token: str = "",
               region: str = "hel") -> None:
        """Publishes fixes, each as its age in seconds, its latitude and its longitude."""
        now_ms = int(time.time() * 1000)
        payload = [{"ts": now_ms - int(age_s * 1000), "lat": lat, "lon": lon}
                   for age_s, lat, lon in fixes]
        message = {"topic": f"gps/{region}/{device}/position", "qos": 1,
                   "payload": json.dumps(payload)}
        status, answer = self.call("POST", "/api/v1/publish", message, token)
        assert status < 300, answer

    def put_circle(self, name: str, lat: float, lon: float, token: str = "") -> None:
        fence = {"type": "Feature", "properties": {"name": name, "radius_m": 500},
                 "geometry": {"type": "Point", "coordinates": [lon, lat]}}
        status, answer = self.call("PUT", f"/api/v1/fences/{name.lower()}", fence, token)
        assert status < 300, answer


def configured(folder: Path, sections: str = "", number: int = 1) -> Node:
    node = Node(folder, *(free_port() for _ in range(5)))
    (folder / "meridian.toml").write_text(f"""
[node]
id = {number}
data_dir = "{folder}/data"
[listeners.tcp]
bind = "127.0.0.1:{node.tcp}"
[listeners.ws]
bind = "127.0.0.1:{node.ws}"
[listeners.http]
bind = "127.0.0.1:{node.http}"
{sections}
""")
    return node


@contextmanager
def running(folder: Path, sections: str = "") -> Iterator[Node]:
    node = configured(folder, sections)
    node.start()
    try:
        yield node
    finally:
        node.kill()


def until(condition: Callable[[], Any]) -> Any:
    """Returns the first result that is true."""
    deadline = time.monotonic() + 120
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.1)
    return result
