"""Records that several callers change at the same time."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from fleet_api import call, done, get, running, until
from receivers import mail_server

ADMIN = "admin"


def add_users(nodes):
    """Adds an admin, and returns the name of one dispatcher for each node."""
    done(nodes[0], "PUT", f"users/{ADMIN}", {"password": "secret-1", "role": "admin"})
    users = [f"desk-{number}" for number in range(len(nodes))]
    for node, user in zip(nodes, users, strict=True):
        dispatcher = {"password": "secret-1", "role": "dispatcher"}
        done(nodes[0], "PUT", f"users/{user}", dispatcher, ADMIN)
        until(lambda node=node, user=user: call(node, "GET", "session", user=user)[1].get("user"))
    return users


def raise_alarms(nodes, name, count):
    """Returns the ids of new alerts, when all nodes have them."""
    for number in range(count):
        fix = {"ts": int(time.time()), "lat": 60, "lon": 25, "alarm": "sos"}
        topic = f"gps/hel/{name}-{number}/position"
        done(nodes[0], "POST", "publish", {"topic": topic, "qos": 1, "payload": json.dumps(fix)},
             ADMIN)

    def ids(node):
        alerts = get(node, "alerts?type=alarm&limit=1000", ADMIN)["data"]
        return [alert["event_id"] for alert in alerts if alert["device"].startswith(f"{name}-")]

    until(lambda: all(len(ids(node)) == count for node in nodes))
    return ids(nodes[0])


def at_once(callers, method, path, body=None):
    """The answers to one call, which each user makes on the user's node."""
    with ThreadPoolExecutor(len(callers)) as pool:
        return list(pool.map(lambda pair: done(pair[0], method, path, body, pair[1]), callers))


@pytest.fixture(scope="module")
def callers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("records")
    with mail_server(folder / "smtp") as smtp, running(folder, 3, smtp.config) as nodes:
        yield list(zip(nodes, add_users(nodes), strict=True))


def test_the_first_acknowledgement_counts_on_all_nodes(callers):
    nodes = [node for node, _ in callers]
    for alert in raise_alarms(nodes, "single", 10):
        first, *others = at_once(callers, "PUT", f"alerts/{alert}/acknowledged")
        assert others == [first, first]


def test_the_first_acknowledgement_counts_for_each_alert_of_a_list(callers):
    nodes = [node for node, _ in callers]
    alerts = raise_alarms(nodes, "listed", 60)
    first, *others = at_once(callers, "POST", "alerts/acknowledged", {"event_ids": alerts})
    assert len(first["data"]) == len(alerts)
    assert others == [first, first]
    for node in nodes:
        stored = get(node, "alerts/acknowledged?limit=1000", ADMIN)["data"]
        assert all(one in stored for one in first["data"])


def test_requests_to_one_node_do_not_exceed_a_limit_together(callers):
    node, user = callers[1]
    rule = {"name": "rule", "enabled": False,
            "recipients": [{"channel": "mail", "to": "desk@example.com"}]}
    with ThreadPoolExecutor(16) as pool:
        statuses = list(pool.map(
            lambda number: call(node, "PUT", f"alert-rules/r{number}", rule, user)[0], range(120)))
    assert sorted(statuses) == 100 * [200] + 20 * [409]
