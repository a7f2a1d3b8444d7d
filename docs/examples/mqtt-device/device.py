"""Sends positions over MQTT 5.0. Keeps them while the broker says that no alert is possible.

Usage: device.py HOST PORT REGION DEVICE [CA_FILE [USER PASSWORD]] < POSITIONS

Standard input stands for the receiver: one position a line, in JSON, with `ts` in seconds or
milliseconds. Each position is in the file DEVICE.kept until the broker has acknowledged it.
"""

import json
import math
import os
import queue
import random
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

HOLD_S = 300
BATCH_MAX = 100
# With another broker, a position is dropped if it is this near to the last one that was sent.
PLAIN_M, PLAIN_S = 50, 300

Position = dict[str, Any]


def seconds(position: Position) -> float:
    ts = float(position["ts"])
    return ts if ts < 1e11 else ts / 1000


def distance_m(a: Position, b: Position) -> float:
    lat_a, lat_b, lon = map(math.radians, (a["lat"], b["lat"], b["lon"] - a["lon"]))
    across = math.cos(lat_a) * math.cos(lat_b) * math.sin(lon / 2) ** 2
    return 2 * 6_371_009 * math.asin(math.sqrt(math.sin((lat_b - lat_a) / 2) ** 2 + across))


def is_whole(line: str) -> bool:
    """One broken line would make the message with all kept positions unreadable."""
    try:
        return isinstance(json.loads(line), dict)
    except ValueError:
        return False


class Buffer:
    """The positions without a PUBACK. They survive a loss of power."""

    def __init__(self, path: Path) -> None:
        self.path = path
        # The power may have failed in the middle of the last line.
        self.lines = path.read_text().split("\n")[:-1] if path.exists() else []
        self.drop(0)

    def add(self, line: str) -> None:
        self.lines.append(line)
        self.write(self.path, "a", [line])

    def drop(self, count: int) -> None:
        del self.lines[:count]
        self.write(self.path.with_suffix(".new"), "w", self.lines)
        self.path.with_suffix(".new").replace(self.path)
        folder = os.open(self.path.parent, os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)

    @staticmethod
    def write(path: Path, mode: str, lines: list[str]) -> None:
        with path.open(mode) as file:
            file.writelines(line + "\n" for line in lines)
            file.flush()
            os.fsync(file.fileno())


class Device:
    def __init__(self, client: Any, topic: str, buffer: Buffer) -> None:
        self.client, self.topic, self.buffer = client, topic, buffer
        self.under_way = 0
        self.is_ending = False
        # The last position that was sent, and the answer to it.
        self.sent = "{}"
        self.radius_m, self.time_s, self.is_plain = 0, 0, False

    def end(self) -> None:
        self.is_ending = True

    def forget_answer(self) -> None:
        """After a lost connection, the broker needs a position to know that the device is back."""
        self.radius_m, self.time_s, self.is_plain = 0, 0, False

    def acknowledged(self, reason: Any, properties: Any) -> None:
        if reason.is_failure:
            sys.exit(f"the broker has refused the positions: {reason}")
        quiet = dict(getattr(properties, "UserProperty", [])).get("quiet")
        self.is_plain = quiet is None
        self.radius_m, self.time_s = map(int, quiet.split(",")) if quiet else (PLAIN_M, PLAIN_S)
        self.sent = self.buffer.lines[self.under_way - 1]
        self.buffer.drop(self.under_way)
        self.under_way = 0

    def is_quiet(self, line: str) -> bool:
        try:
            sent, position = json.loads(self.sent), json.loads(line)
            now = seconds(position) if self.is_plain else max(seconds(position), time.time())
            return (distance_m(sent, position) < self.radius_m
                    and now < seconds(sent) + self.time_s
                    and all(sent.get(key) == position.get(key) for key in ("alarm", "ignition")))
        except (KeyError, TypeError, ValueError):
            # A message without a time or a place may still have an alarm.
            return False

    def send_if_due(self) -> None:
        if self.under_way:
            return
        while self.is_plain and self.buffer.lines and self.is_quiet(self.buffer.lines[0]):
            self.buffer.drop(1)
        batch = self.buffer.lines[:1 if self.is_plain else BATCH_MAX]
        may_keep = not self.is_ending and len(batch) < BATCH_MAX and all(map(self.is_quiet, batch))
        if may_keep or not batch:
            return
        properties = Properties(PacketTypes.PUBLISH)
        properties.UserProperty = ("hold", str(0 if self.is_ending else HOLD_S))
        payload = batch[0] if len(batch) == 1 else f"[{','.join(batch)}]"
        # Without a PUBACK, the library sends the same bytes again over the next connection.
        self.client.publish(self.topic, payload, qos=1, properties=properties)
        self.under_way = len(batch)


def main() -> None:
    host, port, region, name, *login = sys.argv[1:]
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, protocol=mqtt.MQTTv5)
    if login:
        client.tls_set(ca_certs=login[0])
    if len(login) == 3:
        client.username_pw_set(login[1], login[2])
    device = Device(client, f"gps/{region}/{name}/position", Buffer(Path(f"{name}.kept")))

    # Other threads put their work here, so that only this one changes the device.
    work: queue.Queue[Callable[[], None]] = queue.Queue()
    client.on_publish = lambda _client, _data, _id, reason, properties: work.put(
        partial(device.acknowledged, reason, properties))
    client.on_disconnect = lambda *_: work.put(device.forget_answer)
    client.on_connect = lambda _client, _data, _flags, reason, _properties: print(
        "connected" if reason == 0 else f"refused: {reason}", file=sys.stderr)

    def read_receiver() -> None:
        for line in filter(None, map(str.strip, sys.stdin)):
            if is_whole(line):
                work.put(partial(device.buffer.add, line))
            else:
                print(f"skipped a line that is no JSON object: {line}", file=sys.stderr)
        work.put(device.end)

    threading.Thread(target=read_receiver, daemon=True).start()
    # The first wait is random, so that a fleet does not come back in the same second.
    client.reconnect_delay_set(min_delay=random.randint(1, 5), max_delay=300)
    # A device that only sends needs no session. To receive commands, set a session expiry.
    client.connect_async(host, int(port), keepalive=60)
    client.loop_start()
    while device.buffer.lines or not device.is_ending:
        if client.is_connected():
            device.send_if_due()
        try:
            work.get(timeout=0.2)()
        except queue.Empty:
            continue
    client.disconnect()
    # paho raises this error if its thread ends during the call, which the disconnection causes.
    with suppress(AttributeError):
        client.loop_stop()


if __name__ == "__main__":
    main()
