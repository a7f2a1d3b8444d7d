"""Runs the examples of the guide for devices over MQTT, through a restart of the broker."""

import os
import pathlib
import subprocess
import sys
import time
import urllib.error

import pytest

EXAMPLES = pathlib.Path(__file__).parent.parent / "docs/examples/mqtt-device"
WAIT = 60


@pytest.fixture(scope="session")
def programs(tmp_path_factory):
    """Returns the command of each example."""
    compiled = str(tmp_path_factory.mktemp("examples") / "device")
    subprocess.run(["cc", "-std=gnu23", "-Wall", "-Wextra", "-Werror", "-o", compiled,
                    str(EXAMPLES / "device.c"), "-lmosquitto", "-lm"], check=True)
    return {"c": [compiled], "python": [sys.executable, str(EXAMPLES / "device.py")],
            "shell": ["sh", str(EXAMPLES / "device.sh")]}


def wait_for_track(broker, *times):
    """Waits until the device was reported at exactly these times."""
    expected = [ts * 1000 for ts in times]
    deadline = time.monotonic() + WAIT
    while True:
        path = "/api/v1/devices/truck-7/track?since=2020-01-01T00:00:00Z"
        try:
            track = [position["ts"] for position in broker.get(path)["data"]]
        except urllib.error.HTTPError:
            track = []
        if track == expected:
            return
        assert time.monotonic() < deadline, track
        time.sleep(0.1)


@pytest.mark.parametrize("language", ["c", "python", "shell"])
def test_an_example_loses_no_position_when_the_broker_restarts(own_broker, programs, language):
    command = [*programs[language], "127.0.0.1", str(own_broker.tcp), "hel", "truck-7"]
    device = subprocess.Popen(command, stdin=subprocess.PIPE, text=True, cwd=own_broker.folder)
    begin = int(time.time()) - 1000

    def send(number):
        # 500 m apart, so that each position is reported.
        device.stdin.write(
            f'{{"ts":{begin + 60 * number},"lat":{60 + 0.005 * number:.3f},"lon":24.94}}\n')
        device.stdin.flush()

    send(0)
    wait_for_track(own_broker, begin)
    own_broker.kill()
    send(1)
    send(2)
    time.sleep(1)
    own_broker.start()
    device.stdin.close()
    assert device.wait(WAIT) == 0
    wait_for_track(own_broker, begin, begin + 60, begin + 120)


@pytest.mark.parametrize("language", ["c", "python", "shell"])
def test_an_example_uses_tls_and_a_user(own_broker, programs, language):
    subprocess.run([os.environ["MERIDIAN_BIN"], "user", "add", "truck-7", "--file", "users.toml"],
                   cwd=own_broker.folder, input=b"secret\n", check=True, capture_output=True)
    with open(own_broker.folder / "meridian.toml", "a") as config:
        config.write('[auth]\nusers_file = "users.toml"\nallow_anonymous = false\n')
    own_broker.stop()
    own_broker.start()
    command = [*programs[language], "localhost", str(own_broker.tls), "hel", "truck-7",
               own_broker.ca, "truck-7", "secret"]
    now = int(time.time())
    subprocess.run(command, input=f'{{"ts":{now},"lat":60.17,"lon":24.94}}\n', text=True,
                   timeout=WAIT, check=True, cwd=own_broker.folder)
    wait_for_track(own_broker, now)
