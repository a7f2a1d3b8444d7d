"""A broker on free ports of loopback, and vehicles that drive around one place."""

import contextlib
import dataclasses
import json
import math
import pathlib
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator

import memory_limit
import mqtt

SPEED_MPS = 15
DEGREE_M = 111_195
# The fleet drives around this place.
LON, LAT, RADIUS_DEG = 24.94, 60.17, 0.8


@dataclasses.dataclass
class Broker:
    mqtt_port: int
    http_port: int
    process: subprocess.Popen[bytes]

    def get(self, path: str) -> str:
        url = f"http://127.0.0.1:{self.http_port}{path}"
        with urllib.request.urlopen(url, timeout=30) as answer:
            return str(answer.read().decode())


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        return [one.getsockname()[1] for one in sockets]


def configure(folder: pathlib.Path, settings: str, number: int = 1) -> tuple[int, int]:
    """Writes the file of a broker, and returns its ports for MQTT and HTTP."""
    tcp, ws, http = free_ports(3)
    (folder / "meridian.toml").write_text(f"""
[node]
id = {number}
data_dir = "{folder}/data"
[listeners.tcp]
bind = "127.0.0.1:{tcp}"
[listeners.ws]
bind = "127.0.0.1:{ws}"
[listeners.http]
bind = "127.0.0.1:{http}"
[sharding]
regions = ["bench"]
{settings}""")
    return tcp, http


@contextlib.contextmanager
def running(program: pathlib.Path, folder: pathlib.Path, settings: str = "",
            memory_bytes: int | None = None, number: int = 1) -> Iterator[Broker]:
    """Runs a broker with its data in `folder`. `settings`: further sections of its file.
    `memory_bytes`: see `memory_limit`."""
    if not program.exists():
        sys.exit(f"{program} is missing: run make optimised")
    tcp, http = configure(folder, settings, number)
    with open(folder / "log", "w") as log:
        command = [str(program), "serve", "-c", str(folder / "meridian.toml")]
        process = subprocess.Popen(command, stdout=log, stderr=log)
    broker = Broker(tcp, http, process)
    with contextlib.ExitStack() as stack:
        stack.callback(process.wait)
        stack.callback(process.kill)
        if memory_bytes:
            stack.enter_context(memory_limit.limited(process, folder / "data", memory_bytes))
        deadline = time.monotonic() + 60
        while True:
            with contextlib.suppress(OSError):
                broker.get("/readyz")
                break
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"the broker did not start:\n{(folder / 'log').read_text()}")
            time.sleep(0.1)
        yield broker


def place(vehicle: int, at_s: float) -> tuple[float, float]:
    """Longitude and latitude. Each vehicle drives on a circle of its own."""
    turn = vehicle * 2.399963
    away = RADIUS_DEG * math.sqrt(vehicle % 997 / 997)
    radius_m = 500 + vehicle % 89 * 30
    angle = turn + at_s * SPEED_MPS / radius_m
    lat = LAT + away * math.sin(turn) / 2 + radius_m / DEGREE_M * math.sin(angle)
    east_m = DEGREE_M * math.cos(math.radians(LAT))
    lon = LON + away * math.cos(turn) + radius_m / east_m * math.cos(angle)
    return lon, lat


def position(vehicle: int, at_s: float) -> bytes:
    lon, lat = place(vehicle, at_s)
    fix = {"ts": int(at_s * 1000), "lat": round(lat, 6), "lon": round(lon, 6)}
    return json.dumps(fix | {"speed_mps": SPEED_MPS}).encode()


def drive(broker: Broker, vehicles: int, interval_s: float, stop: threading.Event) -> None:
    """Publishes one position of each vehicle in each interval, evenly spread."""
    peer = mqtt.Peer(broker.mqtt_port, "fleet")
    steps = max(1, int(interval_s * 20))
    start, step = time.monotonic(), 0
    while not stop.is_set():
        now = time.time()
        packets = [mqtt.publish(f"gps/bench/truck-{vehicle}/position", position(vehicle, now))
                   for vehicle in range(step % steps, vehicles, steps)]
        peer.send(b"".join(packets))
        step += 1
        stop.wait(max(0.0, start + step * interval_s / steps - time.monotonic()))
    peer.close()


@contextlib.contextmanager
def driving(broker: Broker, vehicles: int, interval_s: float) -> Iterator[None]:
    """Moves the vehicles. Each has a position from the beginning on."""
    stop = threading.Event()
    arguments = (broker, vehicles, interval_s, stop)
    driver = threading.Thread(target=drive, args=arguments, daemon=True)
    driver.start()
    try:
        time.sleep(interval_s + 2)
        yield
        if not driver.is_alive():
            sys.exit("the vehicles have stopped: the figures above are wrong")
    finally:
        stop.set()
        driver.join()
