"""A removed user, device or tenant leaves nothing in answers, stored records and files.

The objects and the requests are those of the tests of tenants, which must cover each route. The
marks have rare letters, so that the compression of the tables leaves them readable.
"""

import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import tenant_requests as table
from conftest import Broker
from plain_node import Node, until
from receivers import (
    MailServer,
    WebServer,
    change,
    cluster,
    kill_leader,
    mail_server,
    text_of,
    web_server,
)
from tenant_data import Fleet, add_settings, add_work, browser_keys, circle, drive
from tenant_fleet import (
    PASSWORD,
    PROVIDER_TOKEN,
    Api,
    Client,
    add_tenant,
    add_user,
    position,
    provider_of_node,
    sign_in,
)

# The name of the author in a record of the company, and an entry of the audit log.
LISTED_AS_STAYING = re.compile(r'by":"[^"]*"|\{[^{}]*"action":(?:[^{}]|\{[^{}]*\})*\}')


class World(NamedTuple):
    api: Api
    node: Node
    smtp: MailServer
    web: WebServer

    def subscribe_browser(self, user: str, path: str) -> None:
        browser = {"endpoint": f"http://{self.web.host}{path}", "keys": browser_keys()}
        sign_in(self.node, user).done("POST", "push/subscriptions", {"subscription": browser})

    def records(self) -> str:
        """All states and event logs, as a backup has them."""
        answer = self.api.call("POST", "backup")
        assert answer.status == 200, answer
        return answer.text

    def answers(self, fleet: Fleet) -> dict[str, str]:
        """What the provider reads about a fleet. An answer may repeat a name of its request."""
        paths = {fleet.fill_in(path) for paths in (table.READS | table.NEUTRAL).values()
                 for path in paths if isinstance(path, str)} - {"/openapi.json"}
        answers = {path: self.api.call("GET", path) for path in paths}
        return {path: answer.text for path, answer in answers.items() if answer.status == 200}

    def scrub(self) -> None:
        subprocess.run([os.environ["MERIDIAN_BIN"], "device", "scrub", "--api", self.node.url],
                       env=os.environ | {"MERIDIAN_API_TOKEN": PROVIDER_TOKEN}, check=True)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("removal")
    (folder / "push.key").write_text("5a" * 32)
    with ExitStack() as stack:
        smtp = stack.enter_context(mail_server(folder / "smtp"))
        web = stack.enter_context(web_server())
        api = stack.enter_context(provider_of_node(folder, f"""
[sharding]
default_shards = 1
[push]
key_file = "push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.host}"]
{smtp.config}"""))
        add_user(api, "watcher", role="viewer")
        yield World(api, api.node, smtp, web)


def publish(api: Api, topic: str, payload: str, retain: bool = False) -> None:
    api.done("POST", "publish", {"topic": topic, "payload": payload, "qos": 1, "retain": retain})


def leave_session(node: Node, user: str, client_id: str, *filters: str) -> None:
    with Client(node, user, client_id, persistent=True) as client:
        assert all(client.subscribe(one) == 1 for one in filters)


def files_with(node: Broker, mark: str) -> set[str]:
    """The endings of the files of a node that contain a mark."""
    def has_it(file: Path) -> bool:
        try:
            return mark.encode() in file.read_bytes()
        except (FileNotFoundError, IsADirectoryError):
            return False

    return {file.suffix or file.name for file in (node.folder / "data").rglob("*") if has_it(file)}


def places(mark: str, text: str) -> list[str]:
    text = LISTED_AS_STAYING.sub("", text)
    return [text[max(0, one.start() - 60):one.end() + 60] for one in re.finditer(mark, text)]


@pytest.mark.parametrize("cause", ["removal", "password"])
def test_a_browser_gets_nothing_after_its_user_or_its_password_is_replaced(
        world: World, cause: str) -> None:
    user = f"browser-{cause}"
    add_user(world.api, user, role="viewer")
    world.subscribe_browser(user, f"/old-{cause}")
    if cause == "removal":
        world.api.done("DELETE", f"users/{user}")
    add_user(world.api, user, role="viewer")
    assert sign_in(world.node, user).get("push/subscriptions")["data"] == []
    world.subscribe_browser(user, f"/new-{cause}")
    world.api.report("hel", user, alarm="sos")
    until(lambda: world.web.at(f"/new-{cause}"))
    assert not world.web.at(f"/old-{cause}")


def test_a_postponed_alert_is_not_sent_after_its_user_has_lost_the_role(world: World) -> None:
    def ended() -> list[str]:
        page = world.api.call("GET", "/metrics").text
        return re.findall(r'^meridian_push_messages_total\{result="gone"\} [1-9].*', page, re.M)

    add_user(world.api, "demoted", role="viewer")
    world.subscribe_browser("demoted", "/broken-demoted")
    world.api.report("hel", "demoted", alarm="sos")
    until(lambda: world.web.at("/broken-demoted"))
    before = ended()
    world.api.done("PUT", "users/demoted", {"role": "none"})
    until(lambda: ended() != before)
    world.api.done("DELETE", "users/demoted")


def test_a_session_outlasts_a_password_but_not_its_user(world: World) -> None:
    add_user(world.api, "mover")
    leave_session(world.node, "mover", "phone", "news")
    publish(world.api, "news", "first")
    world.api.done("PUT", "users/mover", {"password": f"another-{PASSWORD}"})
    add_user(world.api, "mover")
    with Client(world.node, "mover", "phone", persistent=True) as client:
        client.wait_for("first")
    with Client(world.node, "mover", "tablet", persistent=True):
        world.api.done("DELETE", "users/mover")
        add_user(world.api, "mover")
    for client_id in "phone", "tablet":
        with Client(world.node, "mover", client_id, persistent=True) as client:
            assert (client.code, client.has_session) == (0, False)


def test_a_tenant_takes_the_session_of_a_user_that_has_left_it(world: World) -> None:
    world.api.done("PUT", "tenants/former", {})
    add_user(world.api, "changer", tenant="former")
    leave_session(world.node, "changer", "van", "tenants/former/news")
    world.api.done("PUT", "users/changer", {"tenant": "", "password": f"another-{PASSWORD}"})
    assert "former:van" in world.api.call("GET", "clients").text
    world.api.done("DELETE", "tenants/former")
    until(lambda: "former:van" not in world.api.call("GET", "clients").text)


def test_a_will_needs_a_user_that_exists_and_a_tenant_that_is_active(world: World) -> None:
    world.api.done("PUT", "tenants/paused", {})
    with ExitStack() as stack:
        watcher = stack.enter_context(Client(world.node, "watcher"))
        watcher.subscribe("tenants/paused/will")

        def connect(user: str, client_id: str, delay_s: int) -> Client:
            will = "tenants/paused/will", client_id
            return stack.enter_context(Client(world.node, user, client_id, True, will, delay_s))

        connected = []
        for user in "leaver", "van@paused":
            add_user(world.api, user)
            connected.append(connect(user, f"connected-{user}", 0))
            connect(user, f"delayed-{user}", 3600).leave(with_will=True)
        world.api.done("DELETE", "users/leaver")
        world.api.done("PUT", "tenants/paused", {"suspended": True})
        until(lambda: all(client.end_code for client in connected))
        add_user(world.api, "leaver")
        # The end of a session makes its delayed will due.
        world.api.call("DELETE", "clients/delayed-leaver?end_session=true")
        world.api.done("DELETE", "clients/paused:delayed-van@paused?end_session=true")
        connect("leaver", "successor", 0).leave(with_will=True)
        watcher.wait_for("successor")
        assert [message.payload for message in watcher.messages] == [b"successor"]


def test_the_delayed_will_of_a_user_that_has_left_the_file_is_dropped(tmp_path: Path) -> None:
    def change_file(*words: str) -> None:
        subprocess.run([os.environ["MERIDIAN_BIN"], "user", *words, "--file", "users.toml"],
                       cwd=tmp_path, input=f"{PASSWORD}\n", text=True, check=True)

    users = "leaver", "stayer"
    for user in users:
        change_file("add", user)
    with (provider_of_node(tmp_path, 'users_file = "users.toml"') as api,
          Client(api.node, "stayer") as watcher):
        watcher.subscribe("will")
        for user in users:
            Client(api.node, user, user, True, ("will", user), 3600).leave(with_will=True)
        change_file("rm", "leaver")
        api.done("POST", "reload")
        for user in users:
            api.done("DELETE", f"clients/{user}?end_session=true")
        watcher.wait_for("stayer")
        assert "leaver" not in watcher.heard()


def test_rules_and_schedules_name_their_removed_author(world: World) -> None:
    add_user(world.api, "author", role="admin")
    author, to = sign_in(world.node, "author"), "author@example.com"
    for kind, recipient in ("alert-rules", {"channel": "mail", "to": to}), ("report-schedules", to):
        author.done("PUT", f"{kind}/left",
                    {"name": "Left", "regions": ["nowhere"], "recipients": [recipient]})
    world.api.done("DELETE", "users/author")
    for kind in "alert-rules", "report-schedules":
        assert {one["id"]: one.get("by") for one in world.api.get(kind)["data"]}["left"] == "author"


def test_an_arrival_in_late_positions_ends_a_link(world: World) -> None:
    api = world.api
    api.done("PUT", "fences/door", circle("Door", regions=["late"]))
    api.report("late", "courier", lat=60.006)
    link = api.done("POST", "customer-links", {"device": "courier", "fence": "door",
                                               "until": int(time.time() + 600) * 1000})
    customer = Api(world.node, link["url"].split("#")[1])
    api.report("late", "courier", -100, lat=60.008)
    assert "60.008" in customer.call("GET", "/track/vehicle").text
    api.report("late", "courier", -50, lat=60.002)
    until(lambda: api.get("alerts?device=courier&type=geofenceEnter")["data"])
    assert "60.008" not in customer.call("GET", "/track/vehicle").text


def test_a_device_whose_fixes_were_all_refused_can_be_erased(world: World) -> None:
    publish(world.api, "gps/hel/ahead/position", position(-86_400))
    until(lambda: world.api.call("GET", "devices/ahead/explain").status == 200)
    world.api.done("DELETE", "devices/ahead")
    assert world.api.call("GET", "devices/ahead/explain").status == 404


def test_an_erased_device_is_not_in_the_mail_after_quiet_hours(world: World) -> None:
    begin, end = (time.strftime("%H:%M", time.gmtime(time.time() + at_s)) for at_s in (-3600, 3600))
    rule = {"name": "Night", "regions": ["night"], "types": ["geofenceEnter"],
            "recipients": [{"channel": "mail", "to": "night@example.com"}]}
    world.api.done("PUT", "fences/gate", circle("Gate", regions=["night"]))
    world.api.done("PUT", "alert-rules/night", rule | {"quiet": {"from": begin, "to": end}})
    for device in "erased-van", "kept-van":
        world.api.report("night", device)
    until(lambda: '"vehicle":"kept-van"' in world.records())
    world.api.done("DELETE", "devices/erased-van")
    world.api.done("PUT", "alert-rules/night", rule)
    text = text_of(until(lambda: world.smtp.to("night@example.com"))[0])
    assert "kept-van" in text and "erased-van" not in text


def test_an_alert_on_its_way_to_a_rule_is_erased_with_its_device(world: World) -> None:
    api = world.api
    api.done("PUT", "fences/ramp", circle("Ramp", regions=["haste"]))
    api.done("PUT", "alert-rules/haste", {
        "name": "Haste", "regions": ["haste"], "types": ["geofenceEnter"],
        "recipients": [{"channel": "page"}]})
    api.report("haste", "first-van")
    until(lambda: '"vehicle":"first-van"' in world.records())
    # The sink now pauses for a second, with the next alert in its hands.
    api.report("haste", "hasty-van")
    api.done("DELETE", "devices/hasty-van")
    api.report("haste", "last-van")
    until(lambda: '"vehicle":"last-van"' in world.records())
    assert not places('"vehicle":"hasty-van"', world.records())
    api.done("DELETE", "alert-rules/haste")


def use_every_feature(world: World, name: str) -> Fleet:
    fleet = Fleet(name, add_tenant(world.api, name, f"{name}:hel"))
    api, only, region = fleet.api, fleet.fill_in("$only"), fleet.region
    add_user(api, fleet.user("van"))
    add_settings(fleet, world.web.host)
    api.done("PUT", f"vehicles/{only}?region={region}", {"name": f"of-{only}", "group": "north"})
    api.done("PUT", "fences/yard", circle(fleet.secret, vehicle_groups=["north"]))
    api.done("PUT", "alert-rules/page", {"name": fleet.secret, "recipients": [{"channel": "page"}]})
    api.done("PUT", "alert-severities",
             {"choices": [{"type": "alarm", "reason": fleet.secret, "severity": "critical"}]})
    drive(fleet)
    add_work(fleet).leave()
    alarms = api.get("alerts?type=alarm")["data"]
    api.done("POST", "alerts/acknowledged", {"event_ids": [one["event_id"] for one in alarms]})
    for topic in f"gps/{region}/{only}/answer/ring", f"cmd/{region}/{only}/settings":
        publish(api, topic, f"of-{only}", retain=True)
    publish(api, f"tenants/{name}/{fleet.secret}", fleet.secret, retain=True)
    until(lambda: api.get("rule-messages")["data"])
    return fleet


def remove_all(api: Api, kind: str, key: str, *kept: str) -> None:
    for name in {one[key] for one in api.get(kind)["data"]} - set(kept):
        api.done("DELETE", f"{kind}/{name}")


def test_a_user_a_device_and_a_tenant_leave_nothing(world: World) -> None:
    gone, kept = (use_every_feature(world, name) for name in ("qzxjv", "wkyfq"))
    device, user = kept.fill_in("$only"), kept.user("jxqzk")
    # The settings and the client with the name of the device are not the device's.
    for kind in "users", "tokens", "access-rules", "report-schedules", "alert-rules":
        kept.api.done("DELETE", f"{kind}/{device}")
    kept.api.done("DELETE", f"clients/{device}?end_session=true")
    add_user(kept.api, user, role="admin")
    sign_in(world.node, user).done("POST", "devices/van/commands", {"name": "ring"})
    world.subscribe_browser(user, "/of-jxqzk")
    leave_session(world.node, user, "of-jxqzk", f"gps/{kept.region}/#")
    until(lambda: gone.api.get(gone.fill_in("figures?fence=yard&until=$past"))["data"])
    # The audit log keeps the names of the user and of the device, but none of their data.
    contents = ["of-jxqzk", f"of-{device}", gone.secret, gone.fill_in("$only")]
    names = ["jxqzk", device, gone.secret, gone.fill_in("$only"), f"{gone.name}[/:](?!hel\")",
             f"@{gone.name}", f"-{gone.name}"]
    before = world.records()
    assert all(places(mark, before) for mark in names)
    world.node.stop()
    world.node.start()
    assert all(".sst" in files_with(world.node, mark) for mark in ("jxqzk", gone.name))

    kept.api.done("DELETE", f"users/{user}")
    kept.api.done("DELETE", f"devices/{device}")
    for kind, key in ("fences", "id"), ("tokens", "name"), ("access-rules", "id"):
        remove_all(gone.api, kind, key)
    remove_all(gone.api, "users", "name", gone.user("admin"))
    world.api.done("DELETE", f"users/{gone.user('admin')}")
    world.api.done("DELETE", f"tenants/{gone.name}")
    assert world.api.get(f"devices/van/track?region={gone.region}")["data"]
    for kind in "vehicles", "alert-rules", "report-schedules", "jobs", "customer-links":
        assert gone.name not in world.api.call("GET", kind).text
    world.api.done("DELETE", f"tenants/{gone.name}?erase_devices=true")
    found: list[Any] = [
        (path, places(mark, text)[:2])
        for path, text in (world.answers(gone) | world.answers(kept)).items()
        for mark in names + contents if places(mark, text) and not re.search(mark, path)]
    assert not found, json.dumps(found, indent=1)
    assert world.api.get("scrub")["due_ts"] <= (time.time() + 86_400) * 1000
    assert ".raft" in files_with(world.node, gone.secret)

    world.scrub()
    after = world.records()
    found = [place for mark in names for place in places(mark, after)]
    assert not found, json.dumps(found, indent=1)
    assert not {mark: files for mark in contents if (files := files_with(world.node, mark))}
    world.node.kill()
    world.node.start()
    assert world.api.get(f"devices/van/track?region={kept.region}")["data"]
    assert world.api.get(f"vehicles/van?region={kept.region}")["name"] == kept.secret


def test_a_node_that_was_down_scrubs_its_files_when_it_returns(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "") as nodes:
        for device, load in ("erased", "zqjxkv"), ("kept", "sand"):
            change(nodes[0], "POST", "publish", {"topic": f"gps/hel/{device}/position", "qos": 1,
                                                 "payload": position(attrs={"load": load})})
        until(lambda: all(files_with(node, "zqjxkv") for node in nodes))
        change(nodes[0], "DELETE", "devices/erased")
        rest = kill_leader(nodes)
        (lost,) = (node for node in nodes if node not in rest)
        request = change(rest[0], "POST", "scrub")["requested"]
        lost_id = nodes.index(lost) + 1
        until(lambda: change(rest[0], "GET", "scrub")["unfinished_nodes"] == [lost_id])
        assert [node for node in nodes if files_with(node, "zqjxkv")] == [lost]
        lost.start()
        until(lambda: change(lost, "GET", "scrub")["completed"] == request)
        assert not files_with(lost, "zqjxkv")
        assert change(lost, "GET", "devices/kept/track")["data"]
