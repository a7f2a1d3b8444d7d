"""Users, vehicles, jobs and acknowledgements, while a cluster of the last release is upgraded.

`make mixed-cluster` runs this file, with the program of that release in MERIDIAN_LAST_RELEASE.
"""

import json
import os

from fleet_api import WAIT_S, call, done, drive, get, running, until
from test_jobs import listening, states
from test_records import ADMIN, add_users, at_once, raise_alarms
from test_travel import Tracker


def lead_meta(nodes, number):
    def is_agreed():
        call(nodes[0], "POST", f"shards/meta/transfer/{number}", user=ADMIN)
        return [group["leader"] for one in get(nodes[0], "nodes", ADMIN)["data"]
                for group in one.get("groups") or [] if group["group"] == "meta"] == 3 * [number]

    until(is_agreed)


def change_everything(node, nodes, name):
    """Makes the changes on `node`, and finds them on all `nodes`."""
    done(node, "PUT", f"users/{name}", {"password": "secret-1", "role": "dispatcher"}, ADMIN)
    drive(node, name, 60, user=ADMIN)
    done(node, "PUT", f"vehicles/{name}", {"plate": name}, name)
    device = listening(node, name)
    job = done(node, "POST", "jobs", {"name": "lock", "devices": [name]}, name)["id"]
    assert device.message(WAIT_S).topic == f"cmd/hel/{name}/lock"
    until(lambda: all(call(one, "GET", f"jobs/{job}", user=name)[0] == 200 for one in nodes))
    until(lambda: all(states(one, job, name) == {name: "delivered"} for one in nodes))
    assert [get(one, f"vehicles/{name}", name)["plate"] for one in nodes] == 3 * [name]
    device.leave()

    (alert,) = raise_alarms(nodes, name, 1)
    done(node, "PUT", f"alerts/{alert}/acknowledged", user=name)
    until(lambda: all(
        get(one, f"alerts?type=alarm&device={name}-0", name)["data"][0].get("acknowledged")
        for one in nodes))
    answers = at_once([(one, ADMIN) for one in nodes], "PUT", f"alerts/{alert}/acknowledged")
    assert [answer["by"] for answer in answers] == 3 * [name]


def assert_equal_replicas(node, name):
    """Only this release knows tunnels, towing, and the earlier drivers of a vehicle."""
    car = Tracker(node, name).go(450, 22, ignition=True).go(780, 0, speed_mps=22).skip(0, 17_160)
    car.go(450, 22).go(600, 0, ignition=False).go(450, 27, ignition=False)
    message = {"topic": f"gps/hel/{name}/position", "qos": 1, "payload": json.dumps(car.fixes)}
    done(node, "POST", "publish", message, ADMIN)
    for driver in "Early shift", "Late shift":
        done(node, "PUT", f"vehicles/{name}", {"driver": driver}, ADMIN)
    for group in "hel", "meta":
        compared = done(node, "POST", f"shards/{group}/verify", user=ADMIN)
        assert compared["equal"], compared


def test_each_release_takes_changes_whichever_release_leads(tmp_path):
    anonymous = "[auth]\nallow_anonymous = true\n"
    with running(tmp_path, 3, anonymous, os.environ["MERIDIAN_LAST_RELEASE"]) as nodes:
        add_users(nodes)
        for upgraded, node in enumerate(nodes, 1):
            node.stop()
            node.program = ""
            node.start()
            # The first node has this release, and the last one is upgraded last.
            for leader in 1, 3:
                lead_meta(nodes, leader)
                for asked in 1, 3:
                    change_everything(nodes[asked - 1], nodes, f"van{upgraded}{leader}{asked}")
            assert_equal_replicas(node, f"car{upgraded}")
