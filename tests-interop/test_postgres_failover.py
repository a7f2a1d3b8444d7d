"""A sink writes to TimescaleDB with PostGIS, and streaming replicas take over."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest
from conftest import free_port
from plain_node import running, until

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "meridian"
PROGRAMS = (CACHE / "timescaledb").resolve()
# PostgreSQL refuses to run as root.
USER = "postgres" if os.geteuid() == 0 else None
SETTINGS = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=off",
            "shared_buffers=16MB", "dynamic_shared_memory_type=mmap",
            "shared_preload_libraries=timescaledb", "timescaledb.telemetry_level=off"]


class Server:
    def __init__(self, folder):
        self.port, self.process = free_port(), None
        self.folder, self.data = folder, f"{folder}/{self.port}"
        self.url = f"postgres://meridian@127.0.0.1:{self.port}/postgres"

    def run(self, program, *arguments, check=True):
        return subprocess.run([PROGRAMS / program, *arguments], user=USER, cwd=self.folder,
                              check=check, stdout=subprocess.PIPE, text=True, timeout=120)

    def start(self):
        command = [PROGRAMS / "postgres", "-D", self.data, "-p", str(self.port)]
        self.process = subprocess.Popen([*command, *(f"--{setting}" for setting in SETTINGS)],
                                        user=USER, cwd=self.folder)
        until(lambda: self.run("pg_isready", "-d", self.url, check=False).returncode == 0)

    def follow(self, primary):
        shutil.rmtree(self.data, ignore_errors=True)
        self.run("pg_basebackup", "-d", primary.url, "-D", self.data, "--write-recovery-conf",
                 "--checkpoint=fast", "--no-sync", "--no-manifest")
        self.start()

    def crash(self):
        """Ends all processes of the server at once, without a wait for its replica."""
        if self.process:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait()

    def query(self, *statements):
        commands = (f"--command={statement}" for statement in statements)
        return self.run("psql", "-XqAt", "-v", "ON_ERROR_STOP=1", self.url,
                        *commands).stdout.split()

    def events(self):
        return sorted(self.query(
            "select event_id from positions union all select event_id from alerts"))


@pytest.fixture(scope="module")
def servers():
    # The user of the servers cannot read the folders of pytest.
    with tempfile.TemporaryDirectory() as folder:
        if USER:
            shutil.chown(folder, USER)
        first, second = Server(folder), Server(folder)
        try:
            first.run("initdb", "-D", first.data, "--username=meridian", "--auth=trust",
                      "--no-sync", "--encoding=UTF8", "--locale=C")
            first.start()
            first.query("create extension timescaledb", "create extension postgis")
            yield first, second
        finally:
            first.crash()
            second.crash()


@pytest.fixture(scope="module")
def node(servers, tmp_path_factory):
    folder = tmp_path_factory.mktemp("failover")
    hosts = ",".join(f"127.0.0.1:{server.port}" for server in servers)
    with running(folder, f"""
[sharding]
regions = ["hel", "oulu"]
default_shards = 1
[sinks.history]
type = "timescale"
url = "postgres://meridian@{hosts}/postgres"
retention = "30d"
[sinks.reference]
type = "file"
path = "{folder}/events.ndjson"
""") as node:
        node.put_circle("Yard", 60, 25)
        drive(node, "first")
        written(node)
        yield node


def drive(node, device):
    """In each region, a device leaves the fence."""
    fixes = [(100 - 10 * step, 60 + step / 1000, 25) for step in range(10)]
    for region in ("hel", "oulu"):
        node.report(f"{device}-{region}", *fixes, region=region)


def written(node):
    """Waits until both sinks have written all events, and returns the ids in the file."""
    until(lambda: all(sink["lag_events"] == 0 for sink in node.get("/api/v1/sinks")["data"]))
    lines = (node.folder / "events.ndjson").read_text().splitlines()
    return sorted(json.loads(line)["event_id"] for line in lines)


def sink_command(node, *words):
    return subprocess.check_output([os.environ["MERIDIAN_BIN"], "sink", *words], text=True,
                                   env=os.environ | {"MERIDIAN_API": node.url})


def test_the_commands_name_what_the_apache_edition_lacks(node, servers):
    for words in (["list"], ["test", "history"]):
        said = sink_command(node, *words)
        assert "Apache edition" in said and "positions_hourly" in said
        assert "compress_after and retention have no effect" in said
        assert "could not create" not in said
    hypertables = "select hypertable_name from timescaledb_information.hypertables order by 1"
    assert servers[0].query(hypertables) == ["alerts", "positions"]


def test_failovers_lose_and_repeat_no_event(node, servers):
    first, second = servers
    second.follow(first)
    second.query("alter system set primary_conninfo = ''", "select pg_reload_conf()")
    until(lambda: not first.query("select pid from pg_stat_replication"))
    drive(node, "unreplicated")
    assert set(second.events()) < set(written(node))
    first.crash()
    second.query("select pg_promote()")
    # No new event makes the sink write.
    until(lambda: second.events() == written(node))

    # The first host of the URL is a replica when the sink connects again.
    first.follow(second)
    second.query("select pg_terminate_backend(pid) from pg_stat_activity "
                 "where application_name = 'meridian'")
    drive(node, "replicated")
    until(lambda: first.events() == written(node))

    # This replica is up to date, and events arrive during the failover.
    drive(node, "before")
    second.crash()
    drive(node, "during")
    first.query("select pg_promote()")
    drive(node, "after")
    until(lambda: first.events() == written(node))
    assert first.query("select count(location) from positions",
                       "select count(*) from alerts where type = 'geofenceExit'",
                       "select count(*) from meridian_dead_letters") == ["120", "12", "0"]
