"""Rules for alerts, with a real SMTP server and an HTTP receiver."""

import datetime
import json
import os
import pathlib
import re
import subprocess
import time
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from conftest import Broker
from playwright.sync_api import Page, expect
from receivers import (
    MailServer,
    WebServer,
    as_browser,
    browser_at,
    call,
    change,
    cluster,
    kill_leader,
    mail_server,
    problems,
    text_of,
    until,
    web_server,
)


@pytest.fixture(scope="module")
def smtp(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MailServer]:
    with mail_server(tmp_path_factory.mktemp("rules") / "smtp") as server:
        yield server


@pytest.fixture(scope="module")
def web() -> Iterator[WebServer]:
    with web_server() as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, smtp: MailServer,
         web: WebServer) -> Iterator[Broker]:
    folder = tmp_path_factory.mktemp("rules")
    (folder / "push.key").write_text("5a" * 32)
    with cluster(folder, 1, f"""
[push]
key_file = "../push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.host}"]
[notifications]
dashboard_url = "https://fleet.example.com/"
{smtp.config}
[notifications.services.chat]
url = "http://{web.host}/chat"
body = '{{"text": "{{{{text}}}}"}}'
[notifications.services.sms]
url = "http://{web.host}/sms"
format = "form"
body = "To={{{{to}}}}&Body={{{{subject}}}}"
headers = {{ Authorization = "Bearer hunter2" }}
[notifications.services.broken]
url = "http://{web.host}/broken/hunter2hunter2"
body = '["key-hunter2", "{{{{text}}}}"]'
headers = {{ Authorization = "Bearer hunter2-token" }}
""") as (only,):
        yield only


def by_mail(*addresses: str) -> list[dict[str, str]]:
    return [{"channel": "mail", "to": address} for address in addresses]


def put_rule(node: Broker, name: str, **settings: object) -> None:
    """Saves a rule for the vehicles whose names begin with `name`."""
    rule = {"name": name, "devices": [f"{name}*"], "types": ["alarm"], "interval_s": 1}
    change(node, "PUT", f"alert-rules/{name}", rule | settings)


def report(node: Broker, device: str, region: str = "hel", user: str = "", **fix: object) -> None:
    payload = json.dumps({"ts": int(time.time() * 1000), "lat": 50, "lon": 9} | fix)
    message = {"topic": f"gps/{region}/{device}/position", "qos": 1, "payload": payload}
    change(node, "POST", "publish", message, user)


def ring(node: Broker, device: str, region: str = "hel", user: str = "") -> None:
    report(node, device, region, user, alarm="door")


def alerts(node: Broker, query: str, user: str = "") -> list[dict[str, Any]]:
    return list(change(node, "GET", f"alerts?{query}", user=user)["data"])


def circle(name: str, lat: float, **properties: object) -> dict[str, object]:
    return {"type": "Feature", "properties": {"name": name, "radius_m": 500} | properties,
            "geometry": {"type": "Point", "coordinates": [9, lat]}}


def test_an_alert_reaches_each_channel_in_the_language_of_its_recipient(
        node: Broker, smtp: MailServer, web: WebServer) -> None:
    subscription = browser_at(f"http://{web.host}/browser")
    browser = change(node, "POST", "push/subscriptions",
                     {"subscription": subscription, "only_rules": True, "language": "fr"})
    put_rule(node, "all", language="de", time_zone="Asia/Tokyo", recipients=[
        *by_mail("all@example.com"), {"channel": "service", "service": "chat"},
        {"channel": "service", "service": "sms", "to": "+358 40"}, {"channel": "browser"}])
    name = 'All "ä"&=\\'
    ring(node, "other")
    ring(node, name)

    sentence = f"{name} hat Alarm ausgelöst: door"
    (mail,) = until(lambda: smtp.to("all@example.com"))
    (alert,) = until(lambda: alerts(node, f"type=alarm&device={urllib.parse.quote(name)}"))
    tokyo = datetime.datetime.fromtimestamp(alert["ts"] // 1000 + 9 * 3600, datetime.UTC)
    assert mail["Subject"] == sentence and mail["From"] == "Fleet <fleet@example.com>"
    assert f"{tokyo:%Y-%m-%d %H:%M}  {sentence}." in text_of(mail)
    assert f"https://fleet.example.com/#/alerts/{alert['event_id']}?" in text_of(mail)
    (chat,), (sms,), (pushed,) = (
        until(lambda path=path: web.at(path)) for path in ("/chat", "/sms", "/browser"))
    assert json.loads(chat.body)["text"].split() == text_of(mail).split()
    assert urllib.parse.parse_qs(sms.body.decode()) == {"To": ["+358 40"], "Body": [sentence]}
    assert sms.headers["authorization"] == "Bearer hunter2"
    title = json.loads(as_browser(pushed.body))["title"]
    assert title == f"{name} a déclenché une alarme\xa0: door"
    until(lambda: node.metric('meridian_notifications_total{channel="service",result="sent"}') == 2)
    change(node, "DELETE", f"push/subscriptions/{browser['id']}")


def test_a_rule_selects_by_group_and_uses_the_name_of_the_vehicle(
        node: Broker, smtp: MailServer) -> None:
    change(node, "PUT", "vehicles/3520", {"name": "Courier 1", "group": "North"})
    put_rule(node, "north", devices=[], groups=["North"], recipients=by_mail("north@example.com"))
    ring(node, "3519")
    ring(node, "3520")
    (mail,) = until(lambda: smtp.to("north@example.com"))
    assert mail["Subject"] == "Courier 1 raised an alarm: door"


def test_200_alerts_of_quiet_hours_are_one_mail_and_are_acknowledged_with_one_request(
        node: Broker, smtp: MailServer) -> None:
    now = datetime.datetime.now(datetime.UTC)
    hours = {name: f"{now + datetime.timedelta(hours=step):%H:%M}"
             for name, step in [("from", -1), ("to", 1)]}
    put_rule(node, "many", recipients=by_mail("many@example.com"), quiet=hours)
    put_rule(node, "witness", devices=["many*"], recipients=by_mail("witness@example.com"))
    for number in range(200):
        ring(node, f"many-{number}", ["hel", "oulu"][number % 2])

    def count(address: str) -> int:
        return sum(int(re.findall(r"reports (\d+)", text_of(mail))[0]) for mail in smtp.to(address))

    until(lambda: count("witness@example.com") == 200)
    assert not smtp.to("many@example.com")
    put_rule(node, "many", recipients=by_mail("many@example.com"))
    (mail,) = until(lambda: smtp.to("many@example.com"))
    assert mail["Subject"].startswith("The rule “many” reports 200 alerts. many-")
    assert text_of(mail).count("raised an alarm") == 200

    def open_ids() -> list[str]:
        found = alerts(node, "type=alarm&acknowledged=false")
        return [alert["event_id"] for alert in found if alert["device"].startswith("many")]

    ids = open_ids()
    first = change(node, "PUT", f"alerts/{ids[0]}/acknowledged")
    done = change(node, "POST", "alerts/acknowledged", {"event_ids": [*ids, "hel-999999"]})["data"]
    assert len(ids) == len(done) == 200 and first | {"event_id": ids[0]} in done
    assert open_ids() == []
    assert call(node, "POST", "alerts/acknowledged", {"event_ids": ["a"] * 1001})[0] == 422


def test_only_an_alert_that_stays_open_escalates(node: Broker, smtp: MailServer) -> None:
    def escalate_after(seconds: int) -> None:
        put_rule(node, "late", recipients=by_mail("desk@example.com"),
                 escalation={"after_s": seconds, "recipients": by_mail("chief@example.com")})

    escalate_after(3600)
    ring(node, "late-1")
    ring(node, "late-2")
    until(lambda: any("late-2" in text_of(mail) for mail in smtp.to("desk@example.com")))
    (first,) = until(lambda: alerts(node, "type=alarm&device=late-1"))
    change(node, "PUT", f"alerts/{first['event_id']}/acknowledged")
    assert not smtp.to("chief@example.com")
    escalate_after(1)
    (mail,) = until(lambda: smtp.to("chief@example.com"))
    assert mail["Subject"] == "Not acknowledged: late-2 raised an alarm: door"


def test_a_failure_is_a_problem_without_secrets_until_the_rule_is_corrected(
        node: Broker, smtp: MailServer) -> None:
    working = by_mail("working@example.com")
    put_rule(node, "broken", recipients=[{"channel": "service", "service": "broken"}, *working])
    failed, sent = change(node, "POST", "alert-rules/broken/test")["data"]
    assert "500" in failed["error"] and sent["error"] is None
    assert smtp.to("working@example.com")[0]["Subject"] == "This is a test of the rule “broken”."
    ring(node, "broken-1")
    until(lambda: "notification_failed" in problems(node))
    until(lambda: node.metric('meridian_notifications_total{channel="service",result="failed"}'))
    until(lambda: len(smtp.to("working@example.com")) >= 2)
    assert len(smtp.to("working@example.com")) == 2
    shown = [node.get(f"/api/v1/{path}") for path in ("alert-rules", "problems", "config")]
    assert "answered 500" in str(shown[0]) and "the rule broken" in str(shown[1])
    assert "hunter2" not in str(shown) + (node.folder / "log").read_text()
    put_rule(node, "broken", recipients=working)
    until(lambda: "notification_failed" not in problems(node))


@pytest.mark.parametrize(("wrong", "field"), [
    ({"name": " "}, "/name"),
    ({"types": ["enter"]}, "/types/0"),
    ({"recipients": []}, "/recipients"),
    ({"recipients": by_mail("a@example.com\r\nBcc: b@example.com")}, "/recipients/0"),
    ({"recipients": [{"channel": "service", "service": "sms"}]}, "/recipients/0"),
    ({"recipients": [{"channel": "service", "service": "fax"}]}, "/recipients/0"),
    ({"recipients": [{"channel": "page", "to": "desk"}]}, "/recipients/0"),
    ({"reasons": ["sos,door"]}, "/reasons/0"),
    ({"hours": {"from": "17:00", "to": "08:00", "days": [0]}}, "/hours/days"),
    ({"time_zone": "Helsinki"}, "/time_zone"),
    ({"quiet": {"from": "25:00", "to": "06:00"}}, "/quiet/from"),
    ({"escalation": {"after_s": 0, "recipients": []}}, "/escalation/after_s"),
])
def test_a_wrong_rule_is_refused_with_its_field(
        node: Broker, wrong: dict[str, object], field: str) -> None:
    rule = {"name": "Wrong", "recipients": by_mail("a@example.com")} | wrong
    status, problem = call(node, "PUT", "alert-rules/wrong", rule)
    assert (status, problem["field"]) == (422, field)


def test_a_dispatcher_of_a_region_has_rules_only_for_it(tmp_path: pathlib.Path) -> None:
    roles = {"viewer": ["viewer"], "local": ["dispatcher", "--region", "hel"], "admin": ["admin"]}
    for name, role in roles.items():
        for command in (["add", name], ["role", name, *role]):
            subprocess.run([os.environ["MERIDIAN_BIN"], "user", *command, "--file", "users.toml"],
                           cwd=tmp_path, input=name * 3, text=True, check=True)
    with (mail_server(tmp_path / "smtp", "tls") as smtp,
          cluster(tmp_path, 1, f'[auth]\nusers_file = "../users.toml"\n{smtp.config}') as (node,)):
        rule = {"name": "Alarms", "types": ["alarm"], "recipients": by_mail("local@example.com")}
        change(node, "PUT", "alert-rules/whole", rule | {"enabled": False}, "admin")
        for user, method, path, body, status in [
            ("viewer", "GET", "alert-rules", None, 403),
            ("viewer", "PUT", "alert-rules/own", rule, 403),
            ("local", "PUT", "alert-rules/own", rule | {"regions": ["oulu"]}, 403),
            ("local", "PUT", "alert-rules/whole", rule, 409),
            ("local", "DELETE", "alert-rules/whole", None, 404),
            ("local", "POST", "alert-rules/whole/test", None, 404),
            ("local", "PUT", "alert-rules/own", rule, 200),
        ]:
            assert call(node, method, path, body, user)[0] == status, (user, method, path)
        (own,) = change(node, "GET", "alert-rules", user="local")["data"]
        assert own["settings"]["regions"] == ["hel"]
        ring(node, "far", "oulu", "admin")
        ring(node, "near", "hel", "admin")
        (mail,) = until(lambda: smtp.to("local@example.com"))
        assert mail["Subject"] == "near raised an alarm: door"
        (far,) = until(lambda: alerts(node, "type=alarm&device=far", "admin"))
        ids = {"event_ids": [far["event_id"]]}
        assert change(node, "POST", "alerts/acknowledged", ids, "local")["data"] == []
        until(lambda: ("local", "alert_rule.put", "own", "done") in [
            (entry["user"], entry["action"], entry["object"], entry["result"])
            for entry in change(node, "GET", "audit", user="admin")["data"]])


def test_a_killed_leader_loses_no_notification(tmp_path: pathlib.Path) -> None:
    with mail_server(tmp_path / "smtp") as smtp, cluster(tmp_path, 3, smtp.config) as nodes:
        put_rule(nodes[1], "van", recipients=by_mail("desk@example.com"))
        until(lambda: all(node.get("/api/v1/alert-rules")["data"] for node in nodes))
        smtp.refused.add("desk@example.com")
        names = [f"van-{number:02}" for number in range(30)]

        def ring_all(node: Broker, some: list[str]) -> None:
            for at, name in enumerate(some):
                ring(node, name, ["hel", "oulu"][at % 2])

        ring_all(nodes[1], names[:10])
        until(lambda: "notification_failed" in problems(nodes[0]))
        ring_all(nodes[1], names[10:20])
        survivor = kill_leader(nodes)[0]
        smtp.refused.clear()
        ring_all(survivor, names[20:])
        until(lambda: set(re.findall(r"van-\d+", "".join(map(text_of, smtp.mails)))) == set(names))
        until(lambda: "notification_failed" not in problems(survivor))


def test_the_page_makes_a_rule_and_a_place(
        node: Broker, smtp: MailServer, open_page: Callable[..., Page],
        tmp_path: pathlib.Path) -> None:
    change(node, "PUT", "fences/town", circle("Town", 40))
    change(node, "PUT", "fences/gate", circle("Gate", 41))
    page = open_page(f"http://127.0.0.1:{node.http}/#/fences/town", map_kind="none")
    page.get_by_label("Only a place").check()
    page.screenshot(path=tmp_path / "place.png")
    page.get_by_role("button", name="Save").click()
    until(lambda: node.get("/api/v1/fences/town")["properties"].get("place_only"))

    page.get_by_role("link", name="Alerts").click()
    page.get_by_role("button", name="Rules").click()
    page.get_by_role("button", name="New rule").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name", exact=True).fill("Arrivals")
    form.get_by_label("Only these kinds").select_option("geofenceEnter")
    form.get_by_label("Only these vehicles").fill("bus-*, tram-*")
    expect(form).to_contain_text("The rule matches 0 vehicles.")
    form.get_by_label("Mail address").fill("page@example.com")
    form.get_by_label("Tell others").check()
    form.get_by_label("Channel").last.select_option(label="sms")
    form.get_by_label("Number or address").fill("+1")
    page.screenshot(path=tmp_path / "rule.png")
    form.get_by_label("Tell others").uncheck()
    form.get_by_role("button", name="Add a recipient").click()
    form.get_by_label("Channel").last.select_option(label="Dashboard")
    form.get_by_role("button", name="Save").click()
    item = page.get_by_role("listitem", name="Arrivals")
    expect(item).to_contain_text("Only these vehicles: bus-*, tram-*")
    item.get_by_role("button", name="Send a test").click()
    expect(item).to_contain_text("The message to page@example.com was sent.")
    page.screenshot(path=tmp_path / "rules.png")
    page.keyboard.press("Escape")

    report(node, "bus-1", lat=40)
    report(node, "bus-2", lat=41)
    expect(page.get_by_role("option", name="bus-2 entered Gate")).to_be_visible()
    expect(page.get_by_role("option", name="entered Town")).to_have_count(0)
    page.screenshot(path=tmp_path / "alerts.png")
    _, mail = until(lambda: len(mails := smtp.to("page@example.com")) > 1 and mails)
    assert mail["Subject"] == "bus-2 entered Gate"
    assert alerts(node, "fence=town") and not alerts(node, "fence=town&acknowledged=false")

    page.get_by_role("button", name="Messages").click()
    expect(form).to_contain_text("bus-2 entered Gate")
    form.get_by_role("button", name="Edit the rules").click()
    item.get_by_role("button", name="Remove").click()
    item.get_by_role("button", name="Yes, remove it").click()
    expect(item).to_have_count(0)
    assert "Arrivals" not in str(node.get("/api/v1/alert-rules"))
