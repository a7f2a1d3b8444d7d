"""Receives the events of a Meridian cluster and keeps them in SQLite, each exactly once.

    pip install grpcio grpcio-tools
    python -m grpc_tools.protoc -I ../../../proto/schema --python_out=. --grpc_python_out=. \
        meridian/sink/sink.proto meridian/v1/position.proto
    python receiver.py --database events.db

and in the configuration of the nodes:

    [sinks.own]
    type = "grpc"
    url = "http://127.0.0.1:50051"

Events and cursors are written in one transaction, which is flushed before the answer. So the
cursors in the database are always right, also after the broker or the receiver was killed, and the
broker continues from them.
"""

import argparse
import signal
import sqlite3
import threading
from concurrent import futures

import grpc
from meridian.sink import sink_pb2, sink_pb2_grpc

TABLES = """
create table if not exists events (
    event_id text    primary key,
    kind     text    not null,  -- position, message, correction, figures, or the type of alert
    device   text    not null,
    ts_ms    integer not null,  -- of the fix, or else the time at which the event was logged
    shard    text    not null,
    "offset" integer not null,
    body     blob    not null   -- protobuf: EnrichedPosition, Alert, Message, Correction or Figures
);
create table if not exists cursors (
    sink        text    not null,
    shard       text    not null,
    next_offset integer not null,
    primary key (sink, shard)
);
"""


def row(event: sink_pb2.Event) -> tuple[object, ...]:
    """An event as a row of the table."""
    if event.HasField("position"):
        body, kind, ts_ms = event.position, "position", event.position.position.ts_ms
    elif event.HasField("message"):
        body, kind, ts_ms = event.message, "message", event.message.received_ts_ms
    elif event.HasField("correction"):
        body, kind, ts_ms = event.correction, "correction", event.taken_ms
    elif event.HasField("figures"):
        body, kind, ts_ms = event.figures, "figures", event.taken_ms
    else:
        body, kind, ts_ms = event.alert, event.alert.type, event.alert.ts_ms
    place = (event.shard, event.offset, body.SerializeToString())
    return (event.event_id, kind, body.device, ts_ms, *place)


class Receiver(sink_pb2_grpc.EventReceiverServicer):
    def __init__(self, path: str) -> None:
        # Transactions are begun by hand; calls come from several threads, and one works at a time.
        self.database = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        self.database.execute("pragma journal_mode = wal")
        self.database.execute("pragma synchronous = full")
        self.database.executescript(TABLES)
        self.lock = threading.Lock()

    def Open(
        self, request: sink_pb2.OpenRequest, context: grpc.ServicerContext
    ) -> sink_pb2.OpenResponse:
        with self.lock:
            cursors = self.cursors(request.sink)
            return sink_pb2.OpenResponse(keeps_cursors=True, cursors=cursors, takes_messages=True)

    def Write(
        self, request: sink_pb2.WriteRequest, context: grpc.ServicerContext
    ) -> sink_pb2.WriteResponse:
        with self.lock:
            stands = self.cursors(request.sink)
            for shard, before in request.cursors_before.items():
                if stands.get(shard, 0) != before:
                    why = f"{shard} stands at {stands.get(shard, 0)}, and not at {before}"
                    context.abort(grpc.StatusCode.FAILED_PRECONDITION, why)
            self.database.execute("begin immediate")
            try:
                # A replay brings what is there already.
                self.database.executemany(
                    "insert or ignore into events values (?, ?, ?, ?, ?, ?, ?)",
                    map(row, request.events),
                )
                self.database.executemany(
                    "insert or replace into cursors values (?, ?, ?)",
                    [(request.sink, shard, at) for shard, at in request.cursors_after.items()],
                )
                self.database.execute("commit")
            except BaseException:
                self.database.execute("rollback")
                raise
            return sink_pb2.WriteResponse()

    def cursors(self, sink: str) -> dict[str, int]:
        select = "select shard, next_offset from cursors where sink = ?"
        return dict(self.database.execute(select, (sink,)))


def main() -> None:
    parser = argparse.ArgumentParser(
        description="Keeps the events of a Meridian cluster in SQLite."
    )
    parser.add_argument("--listen", default="127.0.0.1:50051", metavar="HOST:PORT")
    parser.add_argument("--database", default="events.db", metavar="FILE")
    arguments = parser.parse_args()
    server = grpc.server(futures.ThreadPoolExecutor(max_workers=4))
    sink_pb2_grpc.add_EventReceiverServicer_to_server(Receiver(arguments.database), server)
    server.add_insecure_port(arguments.listen)
    server.start()
    print(f"listening on {arguments.listen}", flush=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: server.stop(grace=5))
    server.wait_for_termination()


if __name__ == "__main__":
    main()
