"""Rules choose and send alerts by their meaning, and not by their arrival."""

import datetime
import json
import pathlib
import time
import urllib.parse
from collections.abc import Iterator
from typing import Any

import pytest
from conftest import Broker
from receivers import (
    MailServer,
    WebServer,
    as_browser,
    browser_at,
    call,
    change,
    cluster,
    mail_server,
    text_of,
    until,
    web_server,
)

Fix = dict[str, Any]
DEPOT = {"type": "Feature", "properties": {"name": "Depot", "radius_m": 500},
         "geometry": {"type": "Point", "coordinates": [9, 50]}}
PAGE = [{"channel": "page"}]


@pytest.fixture(scope="module")
def smtp(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MailServer]:
    with mail_server(tmp_path_factory.mktemp("messages") / "smtp") as server:
        yield server


@pytest.fixture(scope="module")
def web() -> Iterator[WebServer]:
    with web_server() as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, smtp: MailServer,
         web: WebServer) -> Iterator[Broker]:
    folder = tmp_path_factory.mktemp("messages")
    (folder / "push.key").write_text("5a" * 32)
    with cluster(folder, 1, f"""
[push]
key_file = "../push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.host}"]
{smtp.config}
[notifications.services.sms]
url = "http://{web.host}/sms"
format = "form"
body = "Body={{{{subject}}}}"
""") as (only,):
        change(only, "PUT", "fences/depot", DEPOT)
        yield only


def put_rule(node: Broker, name: str, **settings: object) -> dict[str, object]:
    """Saves a rule for the devices whose ids begin with `name`."""
    rule = {"name": name, "devices": [f"{name}*"], "types": ["alarm"], "interval_s": 1,
            "recipients": [{"channel": "mail", "to": f"{name}@example.com"}]} | settings
    change(node, "PUT", f"alert-rules/{name}", rule)
    return rule


def send(node: Broker, device: str, fixes: list[Fix]) -> None:
    change(node, "POST", "publish",
           {"topic": f"gps/hel/{device}/position", "qos": 1, "payload": json.dumps(fixes)})


def ring(node: Broker, device: str, *reasons: str) -> None:
    now_ms = int(time.time() * 1000)
    send(node, device, [{"ts": now_ms + at, "lat": 50, "lon": 9, "alarm": reason}
                        for at, reason in enumerate(reasons)])


def mailed(smtp: MailServer, name: str, last: str) -> str:
    """The text of all mails of a rule, once it contains `last`."""
    def text() -> str:
        return "".join(map(text_of, smtp.to(f"{name}@example.com")))

    until(lambda: last in text())
    return text()


def test_an_sos_passes_a_flood_and_quiet_hours_by_each_channel(
        node: Broker, smtp: MailServer, web: WebServer) -> None:
    now = datetime.datetime.now(datetime.UTC)
    quiet = {end: f"{now + datetime.timedelta(hours=step):%H:%M}"
             for end, step in [("from", -1), ("to", 1)]}
    change(node, "PUT", "vehicles/sos-1", {"name": "Van 7", "plate": "AB-1", "driver": "Driver 12"})
    put_rule(node, "sos", interval_s=3600, quiet=quiet, recipients=[
        {"channel": "mail", "to": "sos@example.com"}, {"channel": "service", "service": "sms"}])
    change(node, "POST", "push/subscriptions", {
        "subscription": browser_at(f"http://{web.host}/own"), "devices": ["sos-1"],
        "types": ["alarm"]})
    ring(node, "sos-1", "door", "SOS", "vibration,crash", *["vibration", "door"] * 30)

    details = "Plate: AB-1. Driver: Driver 12. Place: Depot (50.00000, 9.00000)."
    lines = [f"Van 7 raised an alarm: {reason}. {details}" for reason in ("SOS", "vibration,crash")]
    text = mailed(smtp, "sos", lines[1])
    assert lines[0] in text and "door" not in text
    until(lambda: len(web.at("/sms")) == 2 and len(web.at("/own")) >= 3)
    for line, sms in zip(lines, web.at("/sms"), strict=True):
        assert urllib.parse.parse_qs(sms.body.decode())["Body"][0].startswith(line)
    pushed = [json.loads(as_browser(post.body)).get("alert") for post in web.at("/own")]
    assert {(one["reason"], one["vehicle"]["plate"], one["place"]) for one in pushed if one} == {
        (reason, "AB-1", "Depot (50.00000, 9.00000)") for reason in ("SOS", "vibration,crash")}


def test_an_sos_without_a_place_gives_the_time_of_the_last_known_one(
        node: Broker, smtp: MailServer) -> None:
    put_rule(node, "garage")
    then = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=3)
    send(node, "garage-1", [{"ts": int(then.timestamp()), "lat": 40, "lon": 9}])
    for device in ("garage-1", "garage-new"):
        send(node, device, [{"alarm": "sos"}])
    text = mailed(smtp, "garage", "garage-new raised an alarm: sos.")
    assert f"Place: 40.00000, 9.00000, {then:%Y-%m-%d %H:%M}." in text
    assert text.count("Place") == 1


def test_a_button_that_sends_nothing_else_is_heard_at_each_press(
        node: Broker, smtp: MailServer) -> None:
    put_rule(node, "button")
    now = int(time.time())
    for ago in (7200, 7190, 3600, 3600, 3590):
        send(node, "button-outside", [{"ts": now - ago, "lat": 40, "lon": 9, "alarm": "sos"}])
        send(node, "button-inside", [{"ts": now - ago, "alarm": "sos"}])
    ring(node, "button-last", "sos")
    text = mailed(smtp, "button", "button-last")
    assert (text.count("button-outside"), text.count("button-inside")) == (2, 2)


def test_an_sos_that_a_push_service_has_postponed_outlasts_the_node(
        node: Broker, web: WebServer) -> None:
    change(node, "POST", "push/subscriptions", {
        "subscription": browser_at(f"http://{web.host}/broken"), "devices": ["busy-1"],
        "types": ["alarm"]})
    ring(node, "busy-1", "sos")
    # By the third attempt, the sink has stored its cursors.
    until(lambda: len(web.at("/broken")) >= 3)
    node.kill()
    before = len(web.at("/broken"))
    node.launch()
    node.wait_until_ready()
    until(lambda: len(web.at("/broken")) > before)


def test_a_bundle_names_each_vehicle_and_reason(node: Broker, smtp: MailServer) -> None:
    put_rule(node, "flood", interval_s=3600)
    put_rule(node, "witness", devices=["flood*"])
    ring(node, "flood-0", "vibration")
    mailed(smtp, "flood", "vibration")
    ring(node, "flood-1", "powerCut")
    ring(node, "flood-2", *["vibration", "door"] * 30)
    mailed(smtp, "witness", "door")
    put_rule(node, "flood")
    text = mailed(smtp, "flood", "reports 61 alerts")
    assert "flood-1 raised an alarm: powerCut." in text
    assert "flood-2 raised an alarm: vibration (30 times)." in text
    assert "powerCut" in smtp.to("flood@example.com")[1]["Subject"]


def test_a_visit_is_told_once_in_each_order_of_arrival(node: Broker, smtp: MailServer) -> None:
    put_rule(node, "order", types=["geofenceEnter", "geofenceExit"])
    # The drive is newer than the fence, and within the limit for clocks that are ahead.
    begin_ms = int(time.time() * 1000)
    drive = [{"ts": begin_ms + 10_000 * at, "lat": 49.988 + 0.003 * at, "lon": 9}
             for at in range(9)]
    orders = {"oldest": drive, "newest": drive[::-1], "live": drive[-1:] + drive[:-1],
              "mixed": drive[::4] + drive[1::2] + drive[2::4]}
    for name, fixes in orders.items():
        for fix in fixes:
            send(node, f"order-{name}", [fix])

    def times() -> list[int]:
        found = change(node, "GET", f"alerts?fence=depot&until={begin_ms + 100_000}")["data"]
        return sorted(alert["ts"] for alert in found if alert["device"].startswith("order"))

    until(lambda: times() == [drive[3]["ts"]] * 4 + [drive[6]["ts"]] * 4)
    send(node, "order-last", [drive[4]])
    text = mailed(smtp, "order", "order-last")
    for name in orders:
        mark = " (reported late)" if name in ("newest", "live") else ""
        for verb in ("entered", "left"):
            assert text.count(f"order-{name} {verb}") == 1, text
            assert f"order-{name} {verb} Depot{mark}." in text


def test_a_rule_selects_by_the_local_hour_of_the_event(node: Broker, smtp: MailServer) -> None:
    rule = put_rule(node, "night", types=["deviceMoving"], time_zone="Asia/Kolkata",
                    hours={"from": "17:00", "to": "08:00"})
    day = datetime.date.today() - datetime.timedelta(days=2)
    for clock in ("0810", "1650", "0750", "1710"):
        ts = int(datetime.datetime.fromisoformat(f"{day}T{clock}+0530").timestamp())
        send(node, f"night-{clock}", [
            {"ts": ts + 60 * minute, "lat": 40 + 0.006 * max(minute, 0), "lon": 9}
            for minute in range(-8, 4)])
    text = mailed(smtp, "night", "night-1710 set off")
    assert "night-0750 set off" in text and text.count("set off") == 2
    assert change(node, "POST", "rule-preview", rule)["alerts"] == 2


def test_the_preview_counts_by_reason_severity_and_group(node: Broker) -> None:
    for device in ("pick-1", "pick-silent"):
        change(node, "PUT", f"vehicles/{device}", {"group": "North"})
    ring(node, "pick-1", "door", "SOS", "door, sos")
    ring(node, "pick-2", "vibration")

    def preview(**conditions: object) -> tuple[int, int]:
        rule = {"devices": ["pick*"], "types": ["alarm"]} | conditions
        answer = change(node, "POST", "rule-preview", rule)
        return answer["vehicles"], answer["alerts"]

    until(lambda: preview() == (3, 4))
    assert preview(reasons=["Sos"]) == preview(severities=["critical"]) == (3, 2)
    assert preview(except_reasons=["door"]) == (3, 3)
    assert preview(groups=["North"]) == preview(groups=["north"]) == (2, 3)
    assert preview(groups=["South"]) == (0, 0)


def test_the_page_gets_messages_without_configuration_until_their_device_is_erased(
        tmp_path: pathlib.Path) -> None:
    with cluster(tmp_path, 1, "") as (node,):
        def told() -> str:
            return "".join(one["text"] for one in change(node, "GET", "rule-messages")["data"])

        by_mail = {"name": "Mail", "recipients": [{"channel": "mail", "to": "a@example.com"}]}
        assert call(node, "PUT", "alert-rules/mail", by_mail)[0] == 409
        put_rule(node, "van", recipients=PAGE, interval_s=3600)
        ring(node, "van-0", "door")
        until(told)
        for device in ("van-1", "van-2"):
            ring(node, device, "powerCut", "sos")
        until(lambda: told().count("sos") == 2)
        assert node.get("/api/v1/sinks")["data"] == []

        node.kill()
        node.launch()
        node.wait_until_ready()
        change(node, "DELETE", "devices/van-1")
        put_rule(node, "van", recipients=PAGE)
        until(lambda: "van-2 raised an alarm: powerCut" in told())
        assert "van-1" not in told() and told().count("sos") == 1
        change(node, "DELETE", "alert-rules/van")
        assert not told()
