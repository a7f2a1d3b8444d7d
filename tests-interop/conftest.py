"""Starts the real binary on free loopback ports, with certificates that are made for each run."""

import asyncio
import functools
import json
import os
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
from browser_pages import browser, open_page  # noqa: F401

# These files have few tests, and a long one among them.
LONG_FILES = {
    "test_backup_faults.py", "test_customer_links.py", "test_day_copy.py", "test_figures.py",
    "test_jobs.py", "test_phone_app.py",
}


def pytest_collection_modifyitems(items):
    """Lets the longest files begin first. Otherwise the last one would run while a core is idle."""
    counts = Counter(item.path for item in items)
    items.sort(key=lambda item: (item.path.name not in LONG_FILES, -counts[item.path], item.path))


def run_async(coroutine):
    """Like `asyncio.run`, but in another thread: Playwright keeps its event loop in this one."""
    with ThreadPoolExecutor() as pool:
        return pool.submit(asyncio.run, coroutine).result()


def free_ports():
    """Yields ports that no other test process uses at the same time: each process binds abstract
    socket names as locks for blocks of 50 ports. The ports are below the ephemeral range, and
    above those of the Rust tests, which run at the same time."""
    # Kept until the process ends, because servers restart on their ports.
    claims = []
    for first in range(27000, 32000, 50):
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0meridian-test-ports-{first}")
        except OSError:
            claim.close()
            continue
        claims.append(claim)
        for port in range(first, first + 50):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("127.0.0.1", port))
                except OSError:
                    continue
            yield port


ports = free_ports()


def free_port():
    return next(ports)


def openssl(*arguments, folder):
    subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True)


def make_certificates(folder, names="DNS:localhost,IP:127.0.0.1"):
    """Makes an authority, and a certificate for `names`: ca.pem, server.pem and server.key."""
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    # Python's default context refuses an authority without a key usage.
    openssl("req", "-x509", *new_key, "-keyout", "ca.key", "-days", "2", "-subj", "/CN=Test CA",
            "-addext", "keyUsage=critical,keyCertSign,cRLSign", "-out", "ca.pem", folder=folder)
    openssl("req", "-new", *new_key, "-keyout", "server.key", "-subj", "/CN=localhost",
            "-out", "server.csr", folder=folder)
    extensions = f"subjectAltName={names}\nbasicConstraints=CA:FALSE\n"
    (folder / "san").write_text(extensions)
    openssl("x509", "-req", "-in", "server.csr", "-CA", "ca.pem", "-CAkey", "ca.key",
            "-CAcreateserial", "-days", "2", "-extfile", "san", "-out", "server.pem", folder=folder)


@functools.cache
def shared_certificates():
    """The files of `make_certificates` by their names, made once for all brokers of a process."""
    with tempfile.TemporaryDirectory() as folder:
        make_certificates(Path(folder))
        return {file.name: file.read_bytes() for file in Path(folder).iterdir()}


@dataclass
class Broker:
    folder: object
    tcp: int
    tls: int
    ws: int
    wss: int
    http: int
    process: object = None
    # Another program than the one under test.
    program: str = ""
    # Linux divides the processors among sessions first (sched(7), "autogroup"), and each browser
    # has its own. A node under load would otherwise share one part with all other tests.
    has_own_cpu_share: bool = False

    @property
    def ca(self):
        return str(self.folder / "ca.pem")

    def start(self):
        self.launch()
        self.wait_until_ready()

    def launch(self):
        log = open(self.folder / "log", "a")
        program = self.program or os.environ["MERIDIAN_BIN"]
        self.process = subprocess.Popen(
            [program, "serve", "-c", str(self.folder / "meridian.toml")],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            start_new_session=self.has_own_cpu_share)

    def wait_until_ready(self):
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            try:
                urllib.request.urlopen(f"http://127.0.0.1:{self.http}/readyz", timeout=1)
                return
            except OSError:
                assert self.process.poll() is None, (self.folder / "log").read_text()
                time.sleep(0.05)
        raise AssertionError("not ready in time: " + (self.folder / "log").read_text())

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(timeout=30) == 0

    def get(self, path):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http}{path}", timeout=10) as answer:
            text = answer.read().decode()
        return json.loads(text) if path.startswith("/api") else text

    def metric(self, name):
        lines = [line for line in self.get("/metrics").splitlines() if line.startswith(name)]
        return float(lines[0].rsplit(" ", 1)[1]) if lines else 0.0


def configure(folder):
    """Writes the files of a broker into `folder`."""
    for name, content in shared_certificates().items():
        (folder / name).touch(mode=0o600)
        (folder / name).write_bytes(content)
    broker = Broker(folder, *(free_port() for _ in range(5)))
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
[listeners.tcp]
bind = "127.0.0.1:{broker.tcp}"
[listeners.tls]
bind = "127.0.0.1:{broker.tls}"
cert = "server.pem"
key = "server.key"
[listeners.ws]
bind = "127.0.0.1:{broker.ws}"
[listeners.wss]
bind = "127.0.0.1:{broker.wss}"
cert = "server.pem"
key = "server.key"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[sharding]
regions = ["hel"]
""")
    return broker


@pytest.fixture(scope="session")
def broker(tmp_path_factory):
    broker = configure(tmp_path_factory.mktemp("meridian"))
    broker.start()
    yield broker
    broker.kill()


@pytest.fixture
def own_broker(tmp_path):
    """A broker that no other test uses, so that this one may stop it."""
    (tmp_path / "meridian").mkdir()
    broker = configure(tmp_path / "meridian")
    broker.start()
    yield broker
    broker.kill()


@pytest.fixture
def unique(request):
    """Returns a name that no other test uses."""
    return "".join(c if c.isalnum() else "-" for c in request.node.name)
