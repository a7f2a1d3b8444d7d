"""An Apache Kafka with its data in a temporary folder, on free ports of loopback."""

import contextlib
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import moving_fleet

PROPERTIES = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
controller.listener.names=CONTROLLER
log.dirs=data
num.partitions=3
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
"""


def java(main_class: str, *arguments: str) -> list[str]:
    cache = pathlib.Path(os.environ.get("XDG_CACHE_HOME", pathlib.Path.home() / ".cache"))
    folder = max(cache.glob("meridian/kafka-*[0-9]"), default=None)
    if folder is None:
        sys.exit("Kafka is missing: run scripts/setup --tests")
    return ["java", "-Xmx1g", "-XX:+UseSerialGC", "-cp", f"{folder}/*", main_class, *arguments]


@contextlib.contextmanager
def running() -> Iterator[str]:
    """Runs a new Kafka, and yields its address."""
    port, controller = moving_fleet.free_ports(2)
    with tempfile.TemporaryDirectory() as folder:
        settings = pathlib.Path(folder, "server.properties")
        settings.write_text(PROPERTIES.format(port=port, controller=controller))
        subprocess.run(java("kafka.tools.StorageTool", "format", "-t", "A" * 21 + "Q", "-c",
                            settings.name), cwd=folder, check=True, capture_output=True)
        server = subprocess.Popen(java("kafka.Kafka", settings.name), cwd=folder,
                                  stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            deadline = time.monotonic() + 120
            while True:
                with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                    break
                if server.poll() is not None or time.monotonic() > deadline:
                    sys.exit("Kafka did not start")
                time.sleep(0.2)
            yield f"127.0.0.1:{port}"
        finally:
            server.kill()
            server.wait()


def keys_and_times(address: str, topic: str) -> Iterator[tuple[str, int]]:
    """The key and the time in milliseconds of each record of a topic."""
    options = ["print.timestamp=true", "print.key=true", "print.value=false"]
    command = java("org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", address,
                   "--topic", topic, "--from-beginning", "--timeout-ms", "5000",
                   *(word for option in options for word in ["--formatter-property", option]))
    for line in subprocess.run(command, capture_output=True, text=True,
                               check=True).stdout.splitlines():
        if line.startswith("CreateTime:"):
            created, key = line.split("\t")
            yield key, int(created.removeprefix("CreateTime:"))
