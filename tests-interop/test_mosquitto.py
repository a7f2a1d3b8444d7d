"""Tests with mosquitto_pub and mosquitto_sub."""

import subprocess
import time

import pytest
from fleet_api import WAIT_S


def place(broker, transport):
    if transport == "tls":
        return ["-h", "127.0.0.1", "-p", str(broker.tls), "--cafile", broker.ca,
                "--tls-version", "tlsv1.3"]
    return ["-h", "127.0.0.1", "-p", str(broker.tcp)]


@pytest.mark.parametrize("qos", ["0", "1", "2"])
@pytest.mark.parametrize("transport", ["tcp", "tls"])
@pytest.mark.parametrize("version", ["mqttv311", "mqttv5"])
def test_what_mosquitto_pub_sends_mosquitto_sub_prints(broker, unique, version, transport, qos):
    subscriber = subprocess.Popen(
        ["mosquitto_sub", *place(broker, transport), "-V", version, "-t", unique + "/#",
         "-q", qos, "-C", "20", "-W", str(WAIT_S), "-v"],
        stdout=subprocess.PIPE, text=True)
    deadline = time.monotonic() + WAIT_S
    while not any(unique + "/#" in client["subscriptions"]
                  for client in broker.get("/api/v1/clients")["data"]):
        assert time.monotonic() < deadline
        time.sleep(0.02)
    lines = "".join(f"line {number}\n" for number in range(20))
    subprocess.run(
        ["mosquitto_pub", *place(broker, transport), "-V", version, "-t", unique + "/x",
         "-q", qos, "-l"],
        input=lines, text=True, check=True, timeout=WAIT_S)
    out, _ = subscriber.communicate(timeout=WAIT_S)
    assert out.splitlines() == [f"{unique}/x line {number}" for number in range(20)]


def test_sys_topics_are_there(broker):
    out = subprocess.run(
        ["mosquitto_sub", *place(broker, "tcp"), "-t", "$SYS/broker/version", "-C", "1",
         "-W", str(WAIT_S)],
        capture_output=True, text=True, check=True)
    assert out.stdout.startswith("meridian version")


@pytest.mark.parametrize("options", [["-V", "5"], ["-V", "5", "-c", "-i", "lasting", "-x", "600"],
                                     ["-V", "311"]])
def test_mosquitto_sub_stays_when_the_node_restarts(own_broker, options):
    def subscribed():
        deadline = time.monotonic() + 30
        while not any(client["subscriptions"] and client["connected"]
                      for client in own_broker.get("/api/v1/clients")["data"]):
            assert subscriber.poll() is None, f"ended with {subscriber.returncode}"
            assert time.monotonic() < deadline
            time.sleep(0.05)

    subscriber = subprocess.Popen(
        ["mosquitto_sub", *place(own_broker, "tcp"), *options, "-q", "1", "-t", "t"],
        stdout=subprocess.PIPE, text=True)
    subscribed()
    own_broker.stop()
    own_broker.start()
    subscribed()
    subprocess.run(["mosquitto_pub", *place(own_broker, "tcp"), "-q", "1", "-t", "t", "-m", "x"],
                   check=True, timeout=WAIT_S)
    assert subscriber.stdout.readline() == "x\n"
    subscriber.terminate()
    subscriber.wait()
