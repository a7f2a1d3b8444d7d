"""Devices of all protocols, each with one connection. A device sends its next fix when the last one
is confirmed."""

import json
import re
import socket
import struct
from typing import NamedTuple, Protocol

import dtls
import mqtt

REGION = "bench"
# An answer that takes longer counts as lost.
ANSWER_TIMEOUT_S = 15
RECEIVE_BYTES = 65536
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)\r\n", re.IGNORECASE)


class Refused(Exception):
    """The broker did not confirm a fix."""


class Fix(NamedTuple):
    """One position, at a time in whole seconds, because OwnTracks has no others."""

    ts: int
    lat: float
    lon: float

    def json(self) -> bytes:
        return (f'{{"ts":{self.ts},"lat":{self.lat:.7f},"lon":{self.lon:.7f},'
                '"speed_mps":20}').encode()


class Transport(Protocol):
    """A connected socket, or a DTLS connection."""

    def send(self, data: bytes, /) -> int: ...
    def recv(self, size: int, /) -> bytes: ...
    def fileno(self) -> int: ...
    def close(self) -> None: ...


class Device:
    """A device with its connection."""

    def __init__(self, name: str, connection: Transport) -> None:
        self.name, self.connection = name, connection

    def send(self, fix: Fix) -> None:
        """Sends a fix, which is small enough for the buffer of the socket."""
        data = self.request(fix)
        if self.connection.send(data) != len(data):
            raise Refused("the broker does not read")

    def request(self, fix: Fix) -> bytes:
        raise NotImplementedError

    def is_confirmed(self) -> bool:
        """Reads what has come. False if that was not the whole answer."""
        raise NotImplementedError

    def receive(self) -> bytes:
        data = self.connection.recv(RECEIVE_BYTES)
        if not data:
            raise Refused("the broker closed the connection")
        return data


def connect(port: int, kind: int = socket.SOCK_STREAM) -> socket.socket:
    connection = socket.socket(socket.AF_INET, kind)
    # Not `settimeout`, which would make the file descriptor non-blocking for OpenSSL.
    timeout = struct.pack("ll", ANSWER_TIMEOUT_S, 0)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeout)
    if kind == socket.SOCK_STREAM:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.connect(("127.0.0.1", port))
    return connection


class Mqtt(Device):
    """MQTT 5.0 with QoS 1."""

    def __init__(self, name: str, port: int, number: int) -> None:
        self.peer = mqtt.Peer(port, f"device-{number}")
        super().__init__(name, self.peer.socket)
        self.topic = f"gps/{REGION}/{name}/position"

    def request(self, fix: Fix) -> bytes:
        return mqtt.publish(self.topic, fix.json(), qos=1)

    def is_confirmed(self) -> bool:
        kind, body = self.peer.receive() or (0, b"")
        if kind != 0x40 or len(body) > 2 and body[2] >= 0x80:
            raise Refused(f"no PUBACK, but {kind:#x} {body.hex()}")
        return True


class Http1(Device):
    """HTTP/1.1: `POST /gps/REGION/DEVICE`."""

    def __init__(self, name: str, port: int, _number: int) -> None:
        super().__init__(name, connect(port))
        self.received = b""

    def request(self, fix: Fix) -> bytes:
        return self.post(f"/gps/{REGION}/{self.name}", fix.json())

    @staticmethod
    def post(path: str, body: bytes) -> bytes:
        return (f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
                f"Content-Length: {len(body)}\r\n\r\n").encode() + body

    def is_confirmed(self) -> bool:
        self.received += self.receive()
        head, end, body = self.received.partition(b"\r\n\r\n")
        if not end:
            return False
        if not head.startswith(b"HTTP/1.1 200 "):
            raise Refused(self.received.decode(errors="replace"))
        length = CONTENT_LENGTH.search(head + b"\r\n")
        if len(body) < int(length[1] if length else 0):
            return False
        self.received = b""
        return True


class OsmAnd(Http1):
    """The protocol of OsmAnd, over HTTP/1.1."""

    def request(self, fix: Fix) -> bytes:
        return (f"GET /osmand/{REGION}?id={self.name}&lat={fix.lat:.7f}&lon={fix.lon:.7f}"
                f"&timestamp={fix.ts}&speed_mps=20 HTTP/1.1\r\nHost: localhost\r\n\r\n").encode()


class OwnTracks(Http1):
    """OwnTracks in its HTTP mode."""

    def request(self, fix: Fix) -> bytes:
        user, _, device = self.name.partition("-")
        message = {"_type": "location", "tst": fix.ts, "lat": round(fix.lat, 7),
                   "lon": round(fix.lon, 7), "vel": 72}
        return self.post(f"/owntracks/{REGION}?u={user}&d={device}", json.dumps(message).encode())


class Http2(Device):
    """HTTP/2 without TLS: `POST /gps/REGION/DEVICE`, one stream for each fix."""

    HEADERS, DATA, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 1, 0, 4, 6, 7, 8
    END_STREAM, END_HEADERS, ACK = 1, 4, 1

    def __init__(self, name: str, port: int, _number: int) -> None:
        super().__init__(name, connect(port))
        self.received, self.stream = b"", -1
        # Room for all answers that one connection can have.
        room = self.frame(self.WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**31 - 65536))
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + self.frame(self.SETTINGS, 0, 0, b"") + room
        self.connection.send(preface)

    @staticmethod
    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        head = struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream)
        return head + payload

    def request(self, fix: Fix) -> bytes:
        self.stream += 2
        # `:method: POST` and `:scheme: http` are in the static table (RFC 7541, appendix A). The
        # first request adds the others to the dynamic table, and the next ones refer to them.
        fields = b"\x83\x86\xc0\xbf\xbe"
        if self.stream == 1:
            path = f"/gps/{REGION}/{self.name}".encode()
            values = ((0x44, path), (0x41, b"localhost"), (0x5F, b"application/json"))
            fields = b"\x83\x86" + b"".join(bytes([name, len(value)]) + value
                                            for name, value in values)
        return (self.frame(self.HEADERS, self.END_HEADERS, self.stream, fields) +
                self.frame(self.DATA, self.END_STREAM, self.stream, fix.json()))

    def is_confirmed(self) -> bool:
        self.received += self.receive()
        is_complete = False
        while len(self.received) >= 9:
            length = int.from_bytes(self.received[:3])
            kind, flags = self.received[3], self.received[4]
            if len(self.received) < 9 + length:
                break
            payload, self.received = self.received[9:9 + length], self.received[9 + length:]
            if kind in (self.SETTINGS, self.PING) and not flags & self.ACK:
                answer = payload if kind == self.PING else b""
                self.connection.send(self.frame(kind, self.ACK, 0, answer))
            # `:status: 200` is the field 8 of the static table.
            elif kind == self.GOAWAY or kind == self.HEADERS and payload[:1] != b"\x88":
                raise Refused(f"no status 200, but the frame {kind} with {payload.hex()}")
            is_complete |= kind in (self.HEADERS, self.DATA) and bool(flags & self.END_STREAM)
        return is_complete


class Coap(Device):
    """CoAP without DTLS: confirmable POST requests."""

    CONFIRMABLE, ACKNOWLEDGEMENT, POST, CHANGED = 0, 2, 0x02, 0x44
    URI_PATH, CONTENT_FORMAT, JSON = 11, 12, 50

    def __init__(self, name: str, port: int, _number: int) -> None:
        super().__init__(name, self.open(port))
        self.id, levels = 0, ("gps", REGION, name, "position")
        path = b"".join(self.option(0 if at else self.URI_PATH, level.encode())
                        for at, level in enumerate(levels))
        content = self.option(self.CONTENT_FORMAT - self.URI_PATH, bytes([self.JSON]))
        self.options = path + content + b"\xff"

    def open(self, port: int) -> Transport:
        return connect(port, socket.SOCK_DGRAM)

    @staticmethod
    def option(delta: int, value: bytes) -> bytes:
        """An option of at most 268 bytes."""
        if len(value) < 13:
            return bytes([delta << 4 | len(value)]) + value
        return bytes([delta << 4 | 13, len(value) - 13]) + value

    def message(self, kind: int, code: int) -> bytes:
        return struct.pack(">BBH", 0x40 | kind << 4, code, self.id)

    def request(self, fix: Fix) -> bytes:
        self.id = (self.id + 1) & 0xFFFF
        return self.message(self.CONFIRMABLE, self.POST) + self.options + fix.json()

    def is_confirmed(self) -> bool:
        answer = self.receive()
        kind, code = answer[0] >> 4 & 3, answer[1]
        if kind == self.ACKNOWLEDGEMENT and code == 0:
            return False  # The answer follows.
        if code != self.CHANGED:
            raise Refused(f"no 2.04, but {code >> 5}.{code & 31:02}: {answer!r}")
        if kind == self.CONFIRMABLE:
            self.connection.send(struct.pack(">BB", 0x60, 0) + answer[2:4])
        return True


class Coaps(Coap):
    """CoAP over DTLS with a pre-shared key."""

    USER, KEY = "bench", b"a key of 16 byte"
    user: dtls.User | None = None

    def open(self, port: int) -> Transport:
        Coaps.user = Coaps.user or dtls.User(self.USER, self.KEY)
        return dtls.Connection(Coaps.user, connect(port, socket.SOCK_DGRAM))
