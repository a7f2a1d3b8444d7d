"""The fleet whose PUBACKs are measured. It has its own process, so that the load cannot delay it.

Its devices keep their pace however late the answers are. Otherwise a long pause of the node would
count as a single slow answer. Each position is 55 m from the last one, so it goes through the log.
"""

import itertools
import resource
import select
import time
from multiprocessing.connection import Connection

import mqtt

from .tenant import Tenant, acknowledged, encode, fix

DEVICES = 200
# These send nothing. Work that visits each connection of the node takes longer with them.
PARKED = 10_000
RATE = 400


def drive(tenant: Tenant, control: Connection) -> None:
    """Sends positions until `control` has a message. Answers with the time at which each position
    was sent, and its wait for the PUBACK in seconds."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    _parked = tenant.connect_many("parked-", PARKED)
    peers = tenant.connect_many("van-", DEVICES)
    by_socket = {peer.socket.fileno(): peer for peer in peers}
    readable = select.epoll()
    for peer in peers:
        readable.register(peer.socket, select.EPOLLIN)
    unanswered: dict[tuple[mqtt.Peer, int], float] = {}
    waits: list[tuple[float, float]] = []

    def receive(timeout_s: float) -> None:
        for socket, _ in readable.poll(timeout_s):
            peer, has_more = by_socket[socket], True
            while has_more:
                sent = unanswered.pop((peer, acknowledged(peer)))
                waits.append((sent, time.monotonic() - sent))
                has_more = bool(peer.buffer)

    begun, first_ts = time.monotonic(), time.time() - 600
    for count in itertools.takewhile(lambda _: not control.poll(), itertools.count()):
        while (left_s := begun + count / RATE - time.monotonic()) > 0:
            receive(left_s)
        step, device = divmod(count, DEVICES)
        payload = encode(fix(first_ts + 3 * step, 60 + step / 2000))
        unanswered[peers[device], step + 1] = time.monotonic()
        peers[device].send(mqtt.publish(tenant.topic(f"van-{device}"), payload, 1, step + 1))
        if count == 2 * DEVICES:
            control.send("all devices are on their way")
    while unanswered:
        receive(1)
    control.send(waits)
