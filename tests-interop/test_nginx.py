"""Tests the stream of positions behind nginx, with the examples of the documentation."""

import json
import re
import shutil
import socket
import ssl
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest
from conftest import Broker, free_port, make_certificates

DOCS = Path(__file__).resolve().parent.parent / "docs"
TOKEN = "0123456789abcdef"
STREAM = "/api/v1/positions/stream?bbox=24.9,60.1,25.0,60.2"


def example(page, language, word):
    """The block of code in a page of the documentation that contains `word`."""
    blocks = re.findall(f"```{language}\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)
    [block] = [block for block in blocks if word in block]
    return block


def start_nginx(broker, port):
    folder = broker.folder
    server = example("operating/api-access.md", "nginx", "proxy_pass")
    for documented, here in [("listen 443", f"listen 127.0.0.1:{port}"),
                             ("/etc/ssl/fleet.pem", f"{folder}/server.pem"),
                             ("/etc/ssl/fleet.key", f"{folder}/server.key"),
                             (":18083;", f":{broker.http};"), (":8083;", f":{broker.ws};")]:
        assert documented in server
        server = server.replace(documented, here)
    temporary = "".join(f"{kind}_temp_path {folder}/{kind};\n"
                        for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    (folder / "nginx.conf").write_text(
        f"daemon off;\nmaster_process off;\npid {folder}/nginx.pid;\nevents {{}}\n"
        f"http {{\naccess_log {folder}/access.log;\n{temporary}{server}}}\n")
    program = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    assert program, "nginx is missing: run scripts/setup --tests"
    return subprocess.Popen([program, "-e", "stderr", "-c", str(folder / "nginx.conf")])


def until(what, is_so):
    deadline = time.monotonic() + 60
    while not is_so():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def proxied(tmp_path):
    """Yields a broker, and the address of nginx before it."""
    make_certificates(tmp_path)
    broker = Broker(tmp_path, *(free_port() for _ in range(5)))
    (tmp_path / "meridian.toml").write_text(f"""
[node]
data_dir = "{tmp_path}/data"
[listeners.ws]
bind = "127.0.0.1:{broker.ws}"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[auth]
api_token = "{TOKEN}"
""")
    port = free_port()
    proxy = start_nginx(broker, port)
    try:
        broker.start()
        until("nginx", lambda: is_open(port))
        yield broker, f"https://127.0.0.1:{port}"
    finally:
        proxy.terminate()
        proxy.wait()
        broker.kill()


def request(url, body=None):
    return urllib.request.Request(url, body, {"Authorization": f"Bearer {TOKEN}"})


def report(broker, device):
    fix = json.dumps({"ts": int(time.time()), "lat": 60.15, "lon": 24.95})
    message = json.dumps({"topic": f"gps/hel/{device}/position", "qos": 1, "payload": fix})
    url = f"http://127.0.0.1:{broker.http}/api/v1/publish"
    urllib.request.urlopen(request(url, message.encode()), timeout=30).close()


def test_each_position_passes_nginx_when_it_is_reported(proxied):
    broker, address = proxied
    trust = ssl.create_default_context(cafile=broker.ca)
    with urllib.request.urlopen(request(address + STREAM), timeout=30, context=trust) as stream:
        for device in ["bus", "tram"]:
            report(broker, device)
            # A comment comes every 15 s, so the search ends.
            lines = (stream.readline().decode() for _ in range(20))
            assert any(f'"device":"{device}"' in line for line in lines)


def test_the_example_for_browsers_goes_on_after_a_502_of_nginx(proxied, open_page):
    broker, address = proxied
    page = open_page("about:blank", ignore_https_errors=True,
                     extra_http_headers={"Authorization": f"Bearer {TOKEN}"})
    # The page of an application, under the same name as the API.
    page.route(f"{address}/app", lambda route: route.fulfill(content_type="text/html", body=""))
    page.goto(f"{address}/app")
    script = example("guide/areas.md", "js", "EventSource")
    page.evaluate(f"() => {{ {script}; window.shown = devices; }}")

    def is_shown(device):
        return page.evaluate("(key) => shown.has(key)", f"hel/{device}")

    report(broker, "bus")
    until("the bus", lambda: is_shown("bus"))
    broker.kill()
    until("a 502", lambda: '" 502 ' in (broker.folder / "access.log").read_text())
    broker.start()
    report(broker, "tram")
    until("the tram", lambda: is_shown("tram"))
