"""A tenant as a caller of the API and as an MQTT client."""

import dataclasses
import itertools
import json
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import brokers
import mqtt

PUBACK = 0x40
# Publications of one connection that may lack their answers.
WINDOW = 32
CONNECTING_MAX = 50
TIMEOUT_S = 30


class RefusedError(Exception):
    """The node has not done what a feature needs."""


def fix(ts_s: float, lat: float = 60, **members: Any) -> dict[str, Any]:
    """All tenants drive in one town."""
    return {"ts": int(ts_s * 1000), "lat": round(lat, 5), "lon": 25} | members


def encode(body: Any) -> bytes:
    return body if isinstance(body, bytes) else json.dumps(body, separators=(",", ":")).encode()


@dataclasses.dataclass
class Tenant:
    name: str
    port: int
    http_port: int
    token: str

    @property
    def region(self) -> str:
        return f"{self.name}:hel"

    def topic(self, device: str) -> str:
        return f"gps/{self.region}/{device}/position"

    def call(self, method: str, path: str, body: Any = None, refusals: Sequence[int] = ()) -> bytes:
        """`refusals` are the statuses of errors that the caller expects."""
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.http_port}/api/v1/{path}",
            None if body is None else encode(body), {"Authorization": f"Bearer {self.token}"},
            method=method)
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:
                return bytes(answer.read())
        except urllib.error.HTTPError as refusal:
            if refusal.status in refusals:
                return refusal.read()
            raise RefusedError(f"{method} {path[:40]}: {refusal.read().decode()}") from refusal

    def add_tenant(self, name: str) -> Tenant:
        """Only the provider may call this. The new tenant has none of the optional limits."""
        self.call("PUT", f"tenants/{name}", {"regions": [f"{name}:hel"]})
        self.call("PUT", f"users/admin@{name}", {"password": brokers.PASSWORD, "role": "admin"})
        login = {"username": f"admin@{name}", "password": brokers.PASSWORD}
        token = json.loads(self.call("POST", "session", login))["token"]
        return dataclasses.replace(self, name=name, token=token)

    def connect(self, client: str) -> mqtt.Peer:
        peer = mqtt.Peer(self.port)
        peer.socket.settimeout(TIMEOUT_S)
        login = mqtt.text(f"admin@{self.name}") + mqtt.text(brokers.PASSWORD)
        peer.send(mqtt.connect(client, flags=0xC0, will=login))
        peer.acknowledged = peer.receive()
        if peer.connack() != "CONNACK 0x00":
            raise RefusedError(f"the client {client} of {self.name}: {peer.connack()}")
        return peer

    def connect_many(self, prefix: str, count: int) -> list[mqtt.Peer]:
        """Connects many at a time, because each CONNECT waits for a batch tick."""
        with ThreadPoolExecutor(CONNECTING_MAX) as callers:
            return list(callers.map(self.connect, (f"{prefix}{at}" for at in range(count))))

    def publish(self, messages: Sequence[tuple[str, Any]], retain: bool = False) -> None:
        """Sends topics with their payloads on a new connection, and waits for all answers."""
        peer = self.connect(f"gateway-{time.monotonic_ns()}")
        for part in itertools.batched(messages, WINDOW, strict=False):
            peer.send(b"".join(mqtt.publish(topic, encode(payload), 1, number, retain)
                               for number, (topic, payload) in enumerate(part, 1)))
            for _ in part:
                acknowledged(peer)
        peer.close()


def acknowledged(peer: mqtt.Peer) -> int:
    """Waits for a PUBACK without an error. Returns its packet identifier."""
    answer = peer.receive()
    if answer is None or answer[0] != PUBACK or answer[1][2:3] >= b"\x80":
        raise RefusedError(f"a publication got the answer {answer!r}")
    return int.from_bytes(answer[1][:2])
