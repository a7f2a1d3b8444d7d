"""Runs the examples of the guide for consumers."""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import time

import pytest
from paho.mqtt import publish

EXAMPLES = pathlib.Path(__file__).parent.parent / "docs/examples/mqtt-consumer"
WAIT = 60
BEGIN_MS = 1000 * (int(time.time()) - 7200)


@pytest.fixture(params=["python", "typescript"])
def command(request, own_broker, tmp_path):
    program = [sys.executable, EXAMPLES / "consumer.py"]
    if request.param == "typescript":
        # `import` does not search NODE_PATH, so a copy runs beside the packages.
        (tmp_path / "node_modules").symlink_to(os.environ["NODE_PATH"])
        program = ["node", shutil.copy(EXAMPLES / "consumer.ts", tmp_path / "consumer.mts")]
    return [*program, "127.0.0.1", str(own_broker.tcp)]


def drive(broker, steps, devices=1):
    """Publishes a position of each device for each step. Returns their devices and times."""
    # 500 m apart, so that each position is reported.
    fixes = [{"ts": BEGIN_MS + 60_000 * step, "lat": 60 + 0.005 * step, "lon": 24.94}
             for step in steps]
    names = [f"truck-{number}" for number in range(devices)]
    publish.multiple([(f"gps/hel/{name}/position", json.dumps(fixes), 1, False) for name in names],
                     hostname="127.0.0.1", port=broker.tcp)
    return [(name, fix["ts"]) for name in names for fix in fixes]


class Example:
    def __init__(self, process, output):
        self.process, self.output = process, output

    def lines(self):
        # The last line may be incomplete.
        return [line.split() for line in self.output.read_text().split("\n")[:-1]]

    def read_until(self, last):
        """Returns the devices and times of all printed positions, as soon as `last` is one."""
        deadline = time.monotonic() + WAIT
        while last not in (printed := [(device, int(ts)) for _, device, ts in self.lines()]):
            assert self.process.poll() is None, "the example has ended"
            assert time.monotonic() < deadline, f"{len(printed)} positions, without {last}"
            time.sleep(0.02)
        return printed


@contextlib.contextmanager
def running(command, output):
    with open(output, "w") as file, subprocess.Popen(command, stdout=file) as process:
        try:
            yield Example(process, output)
        finally:
            process.kill()


def test_a_stopped_example_misses_no_position(own_broker, command, tmp_path):
    # The retained position shows that the example has subscribed.
    [first] = drive(own_broker, [0])
    with running([*command, "billing"], tmp_path / "before") as example:
        example.read_until(first)
    missed = drive(own_broker, range(1, 31), devices=50)
    with running([*command, "billing"], tmp_path / "after") as example:
        # The first position may come again.
        assert [one for one in example.read_until(missed[-1]) if one != first] == missed


def test_an_example_replays_the_past_and_goes_on(own_broker, command, tmp_path):
    sent = drive(own_broker, range(5))
    with running([*command, "by-time", "2h"], tmp_path / "by-time") as example:
        assert example.read_until(sent[-1]) == sent
        sent += drive(own_broker, [5])
        assert example.read_until(sent[-1]) == sent
        event_id = example.lines()[2][0]
    with running([*command, "by-event", event_id], tmp_path / "by-event") as example:
        assert example.read_until(sent[-1]) == sent[3:]


def test_an_example_says_why_its_start_is_refused(command):
    done = subprocess.run([*command, "billing", "whenever"], capture_output=True, text=True,
                          timeout=WAIT)
    assert done.returncode == 1
    assert "refused: geo/+/+/position: " in done.stderr
