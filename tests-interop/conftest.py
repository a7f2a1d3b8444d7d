"""Starts the real binary on free loopback ports, with certificates that are made for each run."""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from playwright.sync_api import expect, sync_playwright

# A busy machine draws the map slowly, because the tests have no graphics card.
WAIT_TIMEOUT_MS = 120_000
UNUSED_FEATURES = [
    # Parts of the browser's own window, each of which would start a process for each test.
    "SpareRendererForSitePerProcess", "InitialWebUI", "PreloadTopChromeWebUI",
    "WebUIOmniboxPopup", "WebUIOmniboxAimPopup", "WebUIReloadButton",
    # This list replaces that of Playwright. These features would ask other hosts,
    "AimEnabled", "LensOverlay", "MediaRouter", "NetworkTimeServiceQuerying", "OptimizationHints",
    "PreconnectToSearch", "Translate",
    # and these would change how a test opens and closes its pages.
    "DestroyProfileOnBrowserClose", "HttpsFirstBalancedModeAutoEnable", "HttpsUpgrades",
    "PaintHolding",
]
BROWSER_OPTIONS = [
    # The map needs an emulated graphics card. The rest of the page is drawn faster without it.
    "--use-angle=swiftshader", "--enable-unsafe-swiftshader", "--in-process-gpu",
    "--disable-gpu-compositing", "--disable-gpu-rasterization",
    "--disable-quic", "--disable-background-networking", "--disable-component-update",
    "--disable-sync", f"--disable-features={','.join(UNUSED_FEATURES)}",
]
KEEPS_PICTURES = "MERIDIAN_PICTURES" in os.environ
# The processor draws the map. So a page has few frames, and few pixels unless pictures are kept.
PAGE_OPTIONS = {
    "locale": "en-IE", "reduced_motion": "reduce",
    "device_scale_factor": 1 if KEEPS_PICTURES else 0.5,
}
# Answers the requests for the coasts of the world with an atlas that has none. Cutting the real one
# into tiles takes longer than most tests.
WITHOUT_COASTS = """{
    const nothing = { type: 'GeometryCollection', geometries: [] };
    const atlas = { type: 'Topology', arcs: [], objects: { countries: nothing, land: nothing } };
    const fetchFromNode = fetch;
    const isAtlas = (resource) => /\\/countries-\\d+m\\.json$/.test(resource);
    window.fetch = async (resource, options) =>
        isAtlas(resource) ? Response.json(atlas) : fetchFromNode(resource, options);
}"""


def run_async(coroutine):
    """Like `asyncio.run`, but in another thread: Playwright keeps its event loop in this one."""
    with ThreadPoolExecutor() as pool:
        return pool.submit(asyncio.run, coroutine).result()


def free_ports():
    """Yields ports that no other test process uses at the same time: each process binds abstract
    socket names as locks for blocks of 50 ports. The ports are below the ephemeral range."""
    # Kept until the process ends, because servers restart on their ports.
    claims = []
    for first in range(22000, 27000, 50):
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
    openssl("req", "-x509", *new_key, "-keyout", "ca.key", "-days", "2", "-subj", "/CN=Test CA",
            "-out", "ca.pem", folder=folder)
    openssl("req", "-new", *new_key, "-keyout", "server.key", "-subj", "/CN=localhost",
            "-out", "server.csr", folder=folder)
    extensions = f"subjectAltName={names}\nbasicConstraints=CA:FALSE\n"
    (folder / "san").write_text(extensions)
    openssl("x509", "-req", "-in", "server.csr", "-CA", "ca.pem", "-CAkey", "ca.key",
            "-CAcreateserial", "-days", "2", "-extfile", "san", "-out", "server.pem", folder=folder)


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
            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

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
    make_certificates(folder)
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


@pytest.fixture(scope="session")
def browser():
    with sync_playwright() as playwright:
        program = shutil.which("chromium-headless-shell")
        assert program, "Chromium is missing: run scripts/setup --tests"
        browser = playwright.chromium.launch(executable_path=program, args=BROWSER_OPTIONS)
        yield browser
        browser.close()


@pytest.fixture
def open_page(browser):
    """Returns a function that opens pages. An error in one of them fails the test. Only a page
    with `is_whole` has the service worker, which copies all files and hides requests from a test.
    Only such a page, or one for a picture, has the coasts of the map."""
    errors, contexts = [], []

    def open_page(url, is_whole=False, **options):
        context = browser.new_context(**PAGE_OPTIONS | options)
        contexts.append(context)
        if not is_whole:
            context.add_init_script("delete Navigator.prototype.serviceWorker")
        if not is_whole and not KEEPS_PICTURES:
            context.add_init_script(WITHOUT_COASTS)
        page = context.new_page()
        page.set_default_timeout(WAIT_TIMEOUT_MS)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(url)
        return page

    expect.set_options(timeout=WAIT_TIMEOUT_MS)
    yield open_page
    for context in contexts:
        context.close()
    assert errors == []
