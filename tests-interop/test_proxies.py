"""Tests the PROXY protocol with HAProxy, in both versions and before each kind of listener."""

import subprocess
import time
import urllib.request

import paho.mqtt.client as mqtt
import pytest
from conftest import Broker, free_port, make_certificates
from paho_loop import stop_loop

VERSIONS = {1: "send-proxy", 2: "send-proxy-v2"}


@pytest.fixture(scope="module")
def proxied(tmp_path_factory):
    folder = tmp_path_factory.mktemp("proxied")
    make_certificates(folder)
    broker = Broker(folder, *(free_port() for _ in range(5)))
    ingest = free_port()
    certificate = 'cert = "server.pem"\nkey = "server.key"'
    listeners = {"tcp": (broker.tcp, ""), "tls": (broker.tls, certificate),
                 "ws": (broker.ws, ""), "wss": (broker.wss, certificate),
                 "http_ingest": (ingest, "")}
    sections = "".join(
        f'[listeners.{name}]\nbind = "127.0.0.1:{port}"\nproxy_protocol = true\n{more}\n'
        for name, (port, more) in listeners.items())
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
{sections}
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[auth]
allow_anonymous = true
""")
    broker.start()
    # The port of HAProxy by listener and version of the header.
    entries = {(name, version): free_port() for name in listeners for version in VERSIONS}
    configuration = ["defaults", "  mode tcp", "  timeout connect 5s", "  timeout client 60s",
                     "  timeout server 60s"]
    for (name, version), port in entries.items():
        configuration += [f"listen {name}-{version}", f"  bind 127.0.0.1:{port}",
                          f"  server node 127.0.0.1:{listeners[name][0]} {VERSIONS[version]}"]
    (folder / "haproxy.cfg").write_text("\n".join(configuration) + "\n")
    proxy = subprocess.Popen(["haproxy", "-db", "-f", str(folder / "haproxy.cfg")])
    yield broker, entries
    proxy.terminate()
    proxy.wait()
    broker.kill()


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("listener", ["tcp", "tls", "ws", "wss"])
def test_a_client_behind_haproxy_connects_with_its_own_address(proxied, listener, version):
    broker, entries = proxied
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=f"{listener}-{version}",
                         transport="websockets" if listener.startswith("ws") else "tcp")
    client.ws_set_options(path="/mqtt")
    if listener in ["tls", "wss"]:
        client.tls_set(broker.ca)
    deadline = time.monotonic() + 20
    while True:
        try:
            client.connect("localhost", entries[listener, version])
            break
        except ConnectionRefusedError:  # HAProxy is starting.
            assert time.monotonic() < deadline
            time.sleep(0.05)
    client.loop_start()
    while not client.is_connected():
        assert time.monotonic() < deadline, (broker.folder / "log").read_text()
        time.sleep(0.02)
    own = client.socket().getsockname()[1] if not listener.startswith("ws") else None
    known = broker.get(f"/api/v1/clients/{listener}-{version}")
    assert known["connected"] and known["address"].startswith("127.0.0.1:")
    # The node has accepted another port, that of HAProxy.
    assert own is None or known["address"] == f"127.0.0.1:{own}"
    client.disconnect()
    stop_loop(client)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_device_over_http_behind_haproxy_is_served(proxied, version):
    _, entries = proxied
    address = f"http://127.0.0.1:{entries['http_ingest', version]}"
    query = f"id=truck-{version}&lat=60.17&lon=24.94&timestamp={int(time.time())}"
    with urllib.request.urlopen(f"{address}/osmand?{query}", timeout=20) as answer:
        assert answer.status == 200
