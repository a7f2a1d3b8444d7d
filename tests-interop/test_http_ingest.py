"""Tests the listener for devices over HTTP with curl and h2load."""

import gzip
import json
import re
import subprocess
import time
from collections import Counter

import pytest
from conftest import Broker, free_port, make_certificates


@pytest.fixture(scope="module")
def ingest(tmp_path_factory):
    """Yields a broker, and the address of its listener for devices."""
    folder = tmp_path_factory.mktemp("ingest")
    make_certificates(folder)
    broker = Broker(folder, *(free_port() for _ in range(5)), has_own_cpu_share=True)
    port = free_port()
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
[listeners.http_ingest]
bind = "127.0.0.1:{port}"
cert = "server.pem"
key = "server.key"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[limits]
publish_rate = "off"
""")
    broker.start()
    yield broker, f"https://localhost:{port}"
    # The connections that clients keep open do not delay the end.
    broker.process.terminate()
    assert broker.process.wait(timeout=30) == 0


def curl(broker, url, *arguments):
    """Returns the HTTP version, the status and the body of the answer."""
    form = "\n%{http_version} %{http_code}"
    done = subprocess.run(
        ["curl", "-sS", "--cacert", broker.ca, "-w", form, *arguments, url],
        check=True, capture_output=True, text=True, timeout=60)
    body, _, rest = done.stdout.rpartition("\n")
    version, status = rest.split()
    return version, int(status), body


@pytest.mark.parametrize("version", ["1.1", "2"])
def test_curl_sends_positions_with_both_versions(ingest, version, tmp_path):
    broker, address = ingest
    device = f"curl-{version}"
    url = f"{address}/gps/hel/{device}"
    now = int(time.time())

    def position():
        return broker.get(f"/api/v1/positions/{device}")["lat"]

    fix = json.dumps({"ts": now - 30, "lat": 60.1, "lon": 24.9})
    answer = curl(broker, url, f"--http{version}", "-d", fix)
    assert answer == (version, 200, '{"fixes":1}')
    assert position() == 60.1

    fixes = [{"ts": now - 20 + at, "lat": round(60.101 + at / 10_000, 4), "lon": 24.9}
             for at in range(10)]
    packed = tmp_path / "fixes.json.gz"
    packed.write_bytes(gzip.compress(json.dumps(fixes).encode()))
    answer = curl(broker, url, f"--http{version}", "--data-binary", f"@{packed}",
                  "-H", "Content-Type: application/json", "-H", "Content-Encoding: gzip")
    assert answer == (version, 200, '{"fixes":10}')
    assert position() == fixes[-1]["lat"]

    query = f"id={device}&lat=60.103&lon=24.9&timestamp={now}"
    answer = curl(broker, f"{address}/osmand/hel?{query}", f"--http{version}")
    assert answer == (version, 200, "")
    assert position() == 60.103


def test_curl_is_told_that_a_message_is_too_large(ingest, tmp_path):
    broker, address = ingest
    large = tmp_path / "large"
    large.write_bytes(b"x" * 3_000_000)
    # It asks first, with `Expect: 100-continue`.
    _, status, body = curl(broker, f"{address}/publish/t", "--http1.1",
                           "--data-binary", f"@{large}")
    assert status == 413
    assert "limits.max_packet" in json.loads(body)["detail"]


def results(broker):
    """Returns how many fixes the broker has judged, by result."""
    line = re.compile(r'^meridian_positions_total{result="(\w+)"} (\d+)$', re.MULTILINE)
    return Counter({result: int(count) for result, count in line.findall(broker.get("/metrics"))})


@pytest.mark.parametrize("version", [[], ["--h1"]], ids=["http2", "http1"])
def test_each_fix_of_hundreds_of_connections_is_answered_and_counted_once(
        ingest, version, tmp_path, unique):
    broker, address = ingest
    fix = tmp_path / "fix.json"
    fix.write_text(json.dumps({"ts": int(time.time()), "lat": 60.1, "lon": 24.9}))
    # Each of the 300 connections sends the fix of all 20 devices.
    urls = tmp_path / "urls"
    urls.write_text("".join(f"{address}/gps/hel/{unique}-{number}\n" for number in range(20)))
    before = results(broker)
    done = subprocess.run(
        ["h2load", *version, "-n", "6000", "-c", "300", "-m", "5", "-d", str(fix), "-i", str(urls),
         "-H", "content-type: application/json"],
        check=True, capture_output=True, text=True, timeout=300, start_new_session=True)
    codes = re.search(r"^status codes: (.*)$", done.stdout, re.MULTILINE)
    assert codes and codes[1] == "6000 2xx, 0 3xx, 0 4xx, 0 5xx", done.stdout
    assert results(broker) - before == {"reported": 20, "duplicate": 5980}
