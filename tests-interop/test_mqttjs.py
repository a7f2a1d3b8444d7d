"""Tests with MQTT.js over every transport."""

import pathlib
import subprocess

import pytest
from fleet_api import WAIT_S


@pytest.mark.parametrize("transport", ["tcp", "tls", "ws", "wss"])
@pytest.mark.parametrize("version", ["3", "4", "5"])
def test_mqttjs_publishes_and_receives(broker, unique, version, transport):
    scheme = {"tcp": "mqtt", "tls": "mqtts", "ws": "ws", "wss": "wss"}[transport]
    path = "/mqtt" if "ws" in transport else ""
    run_client(f"{scheme}://127.0.0.1:{getattr(broker, transport)}{path}", version, unique, broker)


@pytest.mark.parametrize("path", ["", "/", "/ws", "/mqtt/", "/some/path?query=1"])
def test_mqttjs_may_use_any_path(broker, unique, path):
    run_client(f"ws://127.0.0.1:{broker.ws}{path}", "4", unique, broker)


def run_client(url, version, unique, broker):
    program = pathlib.Path(__file__).with_name("client.js")
    run = subprocess.run(["node", str(program), url, version, unique, broker.ca],
                         capture_output=True, text=True, timeout=WAIT_S)
    assert run.stdout.strip() == "ok", run.stderr
