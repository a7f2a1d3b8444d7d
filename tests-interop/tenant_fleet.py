"""A node with tenants, callers of its HTTP API, and MQTT clients, for the tests of tenants."""

import json
import queue
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho_loop import stop_loop
from plain_node import Node, running, until

PROVIDER_TOKEN = "the-token-of-the-provider"
PASSWORD = "secret-1"
NOT_AUTHORIZED = 0x87
WAIT_S = 120


class Answer(NamedTuple):
    status: int
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text or "null")


@dataclass
class Api:
    """Calls the API with a token. A path without a leading slash is below /api/v1."""

    node: Node
    token: str

    def open(self, method: str, path: str, body: Any = None) -> Any:
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        url = self.node.url + (path if path.startswith("/") else f"/api/v1/{path}")
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        try:
            request = urllib.request.Request(url, data, headers, method=method)
            return urllib.request.urlopen(request, timeout=WAIT_S)
        except urllib.error.HTTPError as refusal:
            return refusal

    def call(self, method: str, path: str, body: Any = None) -> Answer:
        """Repeats the request while the node cannot take it."""
        deadline = time.monotonic() + WAIT_S
        while True:
            with self.open(method, path, body) as answer:
                result = Answer(answer.status, answer.read().decode(errors="replace"))
            if result.status != 503 or time.monotonic() > deadline:
                return result
            time.sleep(0.1)

    def done(self, method: str, path: str, body: Any = None) -> Any:
        """The JSON of a call that must succeed."""
        answer = self.call(method, path, body)
        assert answer.status < 300, (method, path, answer)
        return answer.json

    def get(self, path: str) -> Any:
        return self.done("GET", path)

    def report(self, region: str, device: str, age_s: float = 0, **fix: Any) -> None:
        message = {"topic": f"gps/{region}/{device}/position", "qos": 1,
                   "payload": position(age_s, **fix)}
        self.done("POST", "publish", message)


def position(age_s: float = 0, **fix: Any) -> str:
    return json.dumps({"ts": int((time.time() - age_s) * 1000), "lat": 60, "lon": 25} | fix)


@contextmanager
def provider_of_node(folder: Path, sections: str = "") -> Iterator[Api]:
    """Runs a node that admits no anonymous clients, and yields the admin of the cluster."""
    auth = f'[auth]\nallow_anonymous = false\napi_token = "{PROVIDER_TOKEN}"\n'
    with running(folder, auth + sections) as node:
        yield Api(node, PROVIDER_TOKEN)


def sign_in(node: Node, user: str) -> Api:
    login = {"username": user, "password": PASSWORD}
    return Api(node, Api(node, "").done("POST", "session", login)["token"])


def add_user(admin: Api, name: str, **fields: Any) -> None:
    admin.done("PUT", f"users/{name}", {"password": PASSWORD} | fields)


def add_tenant(provider: Api, name: str, *regions: str, **limits: int) -> Api:
    """Adds a tenant with the user `admin@NAME`, and returns that user. Regions are whole names."""
    provider.done("PUT", f"tenants/{name}", {"regions": regions, "limits": limits})
    add_user(provider, f"admin@{name}", role="admin")
    return sign_in(provider.node, f"admin@{name}")


class Client:
    """A client of Paho with MQTT 5.0. `code` is the reason code of its CONNACK."""

    def __init__(self, node: Node, user: str, client_id: str = "", persistent: bool = False,
                 will: tuple[str, str] | None = None, will_delay_s: int = 0) -> None:
        self.messages: list[mqtt.MQTTMessage] = []
        self.end_code: int | None = None
        self.acks: queue.Queue[Any] = queue.Queue()
        self.paho = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id,
                                protocol=mqtt.MQTTv5, reconnect_on_failure=False)
        self.paho.username_pw_set(user, PASSWORD)
        self.paho.on_connect = lambda *event: self.acks.put(event[2:])
        self.paho.on_subscribe = lambda *event: self.acks.put(event[3:])
        self.paho.on_publish = lambda *event: self.acks.put(event[3])
        self.paho.on_message = lambda *event: self.messages.append(event[2])
        self.paho.on_disconnect = self.note_end
        if will:
            delayed = Properties(PacketTypes.WILLMESSAGE)
            delayed.WillDelayInterval = will_delay_s
            self.paho.will_set(*will, qos=1, properties=delayed)
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600 if persistent else 0
        properties.RequestResponseInformation = 1
        self.paho.connect("127.0.0.1", node.tcp, 600, clean_start=not persistent,
                          properties=properties)
        self.paho.loop_start()
        flags, reason, self.properties = self.acks.get(timeout=WAIT_S)
        self.code, self.has_session = reason.value, flags.session_present

    def note_end(self, _client: Any, _data: Any, flags: Any, reason: Any, _properties: Any) -> None:
        # Paho does not read the code of a DISCONNECT without properties.
        packet = self.paho._in_packet["packet"] if flags.is_disconnect_packet_from_server else b""
        self.end_code = packet[0] if packet else reason.value

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()

    def subscribe(self, topic_filter: str) -> int:
        """Returns the reason code. `reason` then has the words of the SUBACK."""
        self.paho.subscribe(topic_filter, 1)
        (code,), properties = self.acks.get(timeout=WAIT_S)
        self.reason = getattr(properties, "ReasonString", "")
        return int(code.value)

    def publish(self, topic: str, payload: str, retain: bool = False) -> int:
        """Returns the reason code of the PUBACK."""
        self.paho.publish(topic, payload, 1, retain)
        return int(self.acks.get(timeout=WAIT_S).value)

    def heard(self) -> str:
        """All messages so far, each on a line with its topic and its properties."""
        return "\n".join(f"{one.topic} {one.payload!r} {one.properties}"
                         for one in list(self.messages))

    def wait_for(self, *texts: str) -> None:
        until(lambda: all(text in self.heard() for text in texts))

    def leave(self, with_will: bool = False) -> None:
        reason = mqtt.ReasonCode(PacketTypes.DISCONNECT, identifier=4 if with_will else 0)
        self.paho.disconnect(reason)
        stop_loop(self.paho)
