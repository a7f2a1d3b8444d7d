"""Readers of the answers of the API that do not end: events, lines and GraphQL subscriptions."""

import json
import re
import socket
import struct
import threading
from contextlib import suppress
from typing import Any

from plain_node import until
from tenant_fleet import WAIT_S, Api


class Stream:
    """Sends a GET, and collects the answer with its head in `received`."""

    def __init__(self, api: Api, path: str, headers: str = "") -> None:
        self.received = b""
        self.socket = socket.create_connection(("127.0.0.1", api.node.http), timeout=WAIT_S)
        self.socket.sendall(f"GET /api/v1/{path} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
                            f"Authorization: Bearer {api.token}\r\n{headers}\r\n".encode())
        while b"\r\n\r\n" not in self.received:
            assert self.receive(), "the node has closed the connection"
        self.status = int(self.received.split()[1])
        self.socket.settimeout(None)
        threading.Thread(target=self.receive_all, daemon=True).start()

    def receive(self) -> bool:
        part = self.socket.recv(65536)
        self.received += part
        return bool(part)

    def receive_all(self) -> None:
        with self.socket, suppress(OSError):
            while self.receive():
                pass

    def heard(self) -> str:
        return self.received.decode(errors="replace")

    def wait_for(self, *texts: str) -> None:
        until(lambda: all(text in self.heard() for text in texts))

    def close(self) -> None:
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


class Subscriptions(Stream):
    """A WebSocket of GraphQL. A server masks no frame, so `heard` has the texts as they are."""

    def __init__(self, api: Api, queries: list[str]) -> None:
        super().__init__(api, "graphql", (
            "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            "Sec-WebSocket-Protocol: graphql-transport-ws\r\n"))
        assert self.status == 101, self.heard()
        self.send({"type": "connection_init"})
        self.wait_for("connection_ack")
        for number, query in enumerate(queries):
            self.send({"type": "subscribe", "id": str(number), "payload": {"query": query}})

    def answered(self) -> set[int]:
        """The numbers of the queries that have had an event."""
        found = re.findall(r'"type":"next","id":"(\d+)","payload":\{"data":\{', self.heard())
        return set(map(int, found))

    def send(self, message: Any) -> None:
        # The padding gives each frame a length of two bytes, and a mask of zeros changes nothing.
        text = json.dumps(message).encode().ljust(126)
        self.socket.sendall(struct.pack(">BBHI", 0x81, 0xFE, len(text), 0) + text)
