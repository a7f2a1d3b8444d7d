"""Tests the listeners for CoAP with the client of libcoap, and with aiocoap."""

import asyncio
import json
import subprocess
import time
from contextlib import asynccontextmanager

import aiocoap
import pytest
from conftest import Broker, free_port, make_certificates, openssl, run_async
from fleet_api import until

KEY = "a key of 16 byte"
WAIT = 60


@pytest.fixture(scope="module")
def coap(tmp_path_factory):
    """Yields a broker, and the addresses of its listeners without and with DTLS."""
    folder = tmp_path_factory.mktemp("coap")
    make_certificates(folder)
    openssl("req", "-new", "-key", "server.key", "-subj", "/CN=van", "-out", "van.csr",
            folder=folder)
    openssl("x509", "-req", "-in", "van.csr", "-CA", "ca.pem", "-CAkey", "ca.key",
            "-CAcreateserial", "-days", "2", "-extfile", "san", "-out", "van.pem", folder=folder)
    (folder / "keys").write_text(f"bus:{KEY.encode().hex()}\n")
    broker = Broker(folder, *(free_port() for _ in range(5)))
    plain, secured = free_port(), free_port()
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
[listeners.tcp]
bind = "127.0.0.1:{broker.tcp}"
[listeners.coap]
bind = "127.0.0.1:{plain}"
[listeners.coaps]
bind = "127.0.0.1:{secured}"
psk_file = "keys"
cert = "server.pem"
key = "server.key"
client_ca = "ca.pem"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
""")
    broker.start()
    yield broker, f"coap://127.0.0.1:{plain}", f"coaps://127.0.0.1:{secured}"
    broker.process.terminate()
    assert broker.process.wait(timeout=30) == 0


def client(*arguments):
    """Runs the client, and returns its output: payloads, and the errors of the broker."""
    done = subprocess.run(["coap-client-openssl", *arguments], check=True, capture_output=True,
                          text=True, timeout=120)
    return (done.stdout + done.stderr).strip()


def fix(lat, ago_s=0):
    return json.dumps({"ts": int(time.time()) - ago_s, "lat": lat, "lon": 24.9})


def latitude(broker, device):
    return broker.get(f"/api/v1/positions/{device}")["lat"]


def test_positions_arrive_although_datagrams_are_lost(coap, tmp_path):
    broker, address, _ = coap
    url = f"{address}/gps/hel/truck/position"
    assert client("-m", "post", "-t", "50", "-e", fix(60.1, 60), url) == ""
    assert latitude(broker, "truck") == 60.1
    fixes = [json.loads(fix(round(60.1005 + at / 10_000, 4), 50 - at)) for at in range(50)]
    journey = tmp_path / "journey.json"
    journey.write_text(json.dumps(fixes))
    # The client loses its first, third and fifth datagram. Three blocks of 1 KB are sent.
    assert client("-l", "1,3,5", "-m", "put", "-t", "50", "-f", str(journey), url) == ""
    assert latitude(broker, "truck") == fixes[-1]["lat"]
    assert "4.22" in client("-m", "post", "-t", "50", "-e", "{}", url)


def test_devices_prove_their_users_with_keys_and_certificates(coap):
    broker, _, address = coap
    key = ["-u", "bus", "-k", KEY]
    folder = broker.folder
    certificate = ["-c", str(folder / "van.pem"), "-j", str(folder / "server.key"),
                   "-C", broker.ca]
    for device, proof in (("bus", key), ("van", certificate)):
        url = f"{address}/gps/hel/{device}/position"
        assert client(*proof, "-m", "post", "-t", "50", "-e", fix(60.2), url) == ""
        assert latitude(broker, device) == 60.2


def test_a_device_observes_its_commands(coap):
    broker, address, _ = coap
    url = f"{address}/cmd/hel/tram/do"
    with subprocess.Popen(["coap-client-openssl", "-s", "300", "-B", "300", url],
                          stdout=subprocess.PIPE, text=True) as device:
        until(lambda: broker.get("/api/v1/subscriptions?client=tram")["data"])
        subprocess.run(["mosquitto_pub", "-p", str(broker.tcp), "-t", "cmd/hel/tram/do", "-q", "1",
                        "-m", "ring the bell"], check=True, timeout=60)
        # There may be no line break.
        text = ""
        while "bell" not in text and (letter := device.stdout.read(1)):
            text += letter
        device.kill()
    assert "ring the bell" in text


@asynccontextmanager
async def aiocoap_client():
    """Yields a function that sends a request. Each client has an address of its own."""
    context = await aiocoap.Context.create_client_context()

    async def ask(code, url, payload=b"", **options):
        def send(**more):
            message = aiocoap.Message(code=code, uri=url, payload=payload, **options, **more)
            request = context.request(message)
            return request, asyncio.wait_for(request.response, WAIT)

        request, response = send()
        answer = await response
        if answer.opt.echo is not None:
            # Proves the address (RFC 9175).
            request, response = send(echo=answer.opt.echo)
            answer = await response
        return request, answer

    yield ask
    await context.shutdown()


def test_aiocoap_sends_positions_alone_and_in_blocks(coap):
    broker, address, _ = coap
    url = f"{address}/gps/hel/bike/position"
    journey = [json.loads(fix(round(60.1005 + at / 10_000, 4), 50 - at)) for at in range(50)]

    async def run():
        async with aiocoap_client() as ask:
            latest = journey[-1]["lat"]
            for payload, lat in ((fix(60.1, 60), 60.1), (json.dumps(journey), latest)):
                _, answer = await ask(aiocoap.POST, url, payload.encode(), content_format=50)
                assert answer.code == aiocoap.CHANGED, answer.payload
                assert latitude(broker, "bike") == lat
            _, answer = await ask(aiocoap.POST, url, b"{}", content_format=50)
            assert answer.code == aiocoap.UNPROCESSABLE_ENTITY

    run_async(run())


def test_aiocoap_observes_commands_and_gets_those_from_its_absence(coap):
    broker, address, _ = coap

    def command(text):
        subprocess.run(["mosquitto_pub", "-p", str(broker.tcp), "-t", "cmd/hel/scooter/do",
                        "-q", "1", "-m", text], check=True, timeout=WAIT)

    async def observe(ask):
        request, answer = await ask(aiocoap.GET, f"{address}/cmd/hel/scooter/do", observe=0)
        assert answer.code == aiocoap.CONTENT and answer.opt.observe is not None
        # The observation lasts as long as the request is referenced.
        return request, aiter(request.observation)

    async def text_of_next(notifications):
        return (await asyncio.wait_for(anext(notifications), WAIT)).payload.decode()

    async def run():
        async with aiocoap_client() as ask:
            _request, notifications = await observe(ask)
            # The second command comes in blocks.
            for text in ("unlock", "route " * 500):
                command(text)
                assert await text_of_next(notifications) == text
        command("lock")
        async with aiocoap_client() as ask:
            _request, notifications = await observe(ask)
            assert await text_of_next(notifications) == "lock"

    run_async(run())
