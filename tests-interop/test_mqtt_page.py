"""The page MQTT and its routes, and the traffic in Operations.

The cluster has a full node and a light one, so that answers must come from the other node.
MERIDIAN_PICTURES names the folder for the pictures. Without it, none is taken.
"""

import base64
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import pytest
from fleet_api import until
from light_fleet import light_cluster
from plain_node import Node
from playwright.sync_api import Page, expect
from tenant_fleet import PASSWORD, Api, Client, add_tenant, add_user, sign_in
from test_dashboard import axe, serious_findings  # noqa: F401

OpenPage = Callable[..., Page]

RULES = {
    "vans": {"users": ["van*"], "publish": ["gps/+/%c/#", "tenants/#"],
             "subscribe": ["cmd/+/%c/#", "geo/hel/#", "tenants/#"]},
    "office": {"users": ["office"], "publish": ["#"], "subscribe": ["#"]},
    "no-secrets": {"effect": "deny", "users": ["van*"], "publish": ["gps/+/+/secret"]},
    "desks": {"effect": "bind", "users": ["office"], "clients": ["desk-*"]},
}
# In the order of their levels, which is not that of their bytes.
RETAINED = ["cmd/acme:tku/van/mode", "cmd/hel/van", "cmd/hel/van/mode", "cmd/hel/van-2/mode",
            "cmd/osl/van/mode", "doors/<b>1</b>", "tenants/acme/note"]
LOOKS = {"phone": (390, "dark"), "wide": (1280, "light")}
AREA = "$geo/bbox/24,59,26,61/geo/hel/+/position"


class Cluster(NamedTuple):
    """The provider's admin at each node, and the admin of a tenant at the light node."""

    full: Api
    light: Api
    acme: Api


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with light_cluster(tmp_path_factory.mktemp("mqtt"), ["all", "sessions"], replication=1,
                       more="[auth]\nallow_anonymous = false\n") as brokers:
        full, light = (Node(**vars(one)) for one in brokers)
        add_user(Api(light, ""), "admin", role="admin")
        admin = sign_in(light, "admin")
        acme = add_tenant(admin, "acme", "acme:tku")
        for user in "van", "van@acme", "office":
            add_user(admin, user)
        add_user(admin, "operator", role="operator", regions=["hel"])
        for name, rule in RULES.items():
            admin.done("PUT", f"access-rules/{name}?deny_others=true", rule)
        with Client(full, "van", "van-2", persistent=True) as away:
            assert away.subscribe("cmd/hel/van-2/#") == 1
        with (Client(full, "van", "van-1") as van, Client(light, "office", "desk-1") as desk,
              Client(full, "van@acme", "van-1") as of_tenant):
            for client, topics in [(van, "cmd/hel/van-1/#"), (desk, "$share/desks/cmd/#"),
                                   (desk, AREA), (desk, "$protobuf/geo/osl/#"),
                                   (of_tenant, "tenants/acme/#")]:
                assert client.subscribe(topics) <= 1
            for topic in RETAINED:
                assert desk.publish(topic, f"state of {topic}", retain=True) < 0x80
            yield Cluster(Api(full, admin.token), admin, acme)


def path(route: str, **parameters: Any) -> str:
    return f"{route}?{urlencode(parameters)}"


def listed(api: Api, route: str, member: str, limit: int = 2, **filters: str) -> list[Any]:
    """One member of each entry of a list, which is read in short pages."""
    page = api.get(path(route, limit=limit, **filters))
    found, cursor = [entry[member] for entry in page["data"]], page["meta"]["cursor"]
    assert len(found) <= limit and not page["meta"].get("missing")
    return found + (listed(api, route, member, limit, **filters | {"cursor": cursor})
                    if cursor else [])


def test_each_node_finds_the_clients_and_the_subscriptions_of_all(cluster: Cluster) -> None:
    for api in cluster.full, cluster.light:
        assert listed(api, "clients", "client_id", search="VAN-") == [
            "acme:van-1", "van-1", "van-2"]
        assert listed(api, "clients", "client_id", search="offi") == ["desk-1"]
        assert listed(api, "subscriptions", "filter") == [
            AREA, "$protobuf/geo/osl/#", "$share/desks/cmd/#", "cmd/hel/van-1/#",
            "cmd/hel/van-2/#", "tenants/acme/#"]
        assert listed(api, "subscriptions", "node", topic="cmd/+/+/lock") == [2, 1, None]
        for topic, clients in [("cmd/hel/van-1/lock", ["desk-1", "van-1"]), ("nothing", []),
                               ("geo/hel/bus/position", ["desk-1"]), ("geo/osl/x", ["desk-1"])]:
            assert listed(api, "subscriptions", "client_id", topic=topic) == clients
        assert api.get("subscriptions?client=van-1")["data"] == [
            {"filter": "cmd/hel/van-1/#", "client_id": "van-1", "user": "van", "qos": 1, "node": 1}]
    assert listed(cluster.acme, "clients", "client_id", search="-1") == ["acme:van-1"]
    assert listed(cluster.acme, "subscriptions", "filter") == ["tenants/acme/#"]
    assert listed(cluster.acme, "subscriptions", "filter", client="van-1") == ["tenants/acme/#"]
    assert listed(cluster.acme, "subscriptions", "filter", client="desk-1") == []


def test_a_slow_reader_is_found_from_another_node(cluster: Cluster) -> None:
    with Client(cluster.full.node, "office", "desk-slow") as slow:
        slow.paho.manual_ack_set(True)
        slow.subscribe("flood")
        for _ in range(40):
            cluster.full.done("POST", "publish", {"topic": "flood", "qos": 1})
        found = until(lambda: cluster.light.get("clients?slow=true&details=true")["data"])
        assert [client["client_id"] for client in found] == ["desk-slow"]
        assert cluster.acme.get("clients?slow=true&details=true")["data"] == []


def test_retained_messages_are_those_of_the_callers_regions(cluster: Cluster) -> None:
    for api in cluster.full, cluster.light:
        for limit in 1, 3, 100:
            assert listed(api, "retained", "topic", limit) == RETAINED
        assert listed(api, "retained", "topic", topic="cmd/hel/+/mode") == RETAINED[2:4]
        for topic in RETAINED:
            message = api.get(path("retained/message", topic=topic))
            assert base64.b64decode(message["payload_base64"]).decode() == f"state of {topic}"
            assert message["client_id"] == "desk-1"
    operator = sign_in(cluster.light.node, "operator")
    assert listed(operator, "retained", "topic") == RETAINED[1:4]
    assert "payload_base64" not in operator.get("retained")["data"][0]
    for route in "retained/message", "access-check":
        assert operator.call("GET", path(route, topic="cmd/hel/van")).status == 403
    own = [RETAINED[0], RETAINED[-1]]
    assert listed(cluster.acme, "retained", "topic", 1) == own
    assert listed(cluster.acme, "retained", "client_id") == [None, None]
    for topic in RETAINED:
        status = cluster.acme.call("GET", path("retained/message", topic=topic)).status
        assert status == (200 if topic in own else 404)


def test_a_mistake_names_its_parameter(cluster: Cluster) -> None:
    for request, field in [("retained?topic=a/%23/b", "topic"), ("retained/message", "topic"),
                           ("retained/message?topic=%23", "topic"),
                           ("subscriptions?cursor=1.%C3%A4", "cursor"),
                           ("access-check?topic=a/%2B", "topic"),
                           ("access-check?topic=a&user=%00", "user")]:
        assert cluster.light.call("GET", request).json["field"] == field, request
    assert cluster.light.call("GET", "retained/message?topic=$share/x").status == 404


def test_the_check_of_access_gives_the_answers_that_real_clients_get(cluster: Cluster) -> None:
    topics = ["gps/hel/van-9/state", "gps/hel/van-8/state", "gps/hel/van-9/secret", "geo/hel/x",
              "gps/acme:tku/van-9/state", "tenants/acme/x", "tenants/other/x", "$SYS/x"]
    filters = ["#", "cmd/hel/van-9/#", "$share/g/cmd/acme:tku/van-9/#", AREA, "$geo/bbox/1/geo/#",
               AREA.replace("hel", "osl"), "$protobuf/geo/hel/#", "$protobuf/cmd/#"]
    outcomes = set()
    for user, client_id in [("van", "van-9"), ("van@acme", "van-9"), ("office", "desk-9"),
                            ("van", ""), ("van", "desk-9"), ("van", "acme:x"), ("office", "van-2")]:
        with Client(cluster.light.node, user, client_id) as real:
            for topic in topics + filters:
                subscribes = topic in filters
                check = cluster.light.get(path("access-check", user=user, client=client_id,
                                               topic=topic, subscribe=str(subscribes).lower()))
                code = real.code or (
                    real.subscribe(topic) if subscribes else real.publish(topic, "x"))
                outcome = check["may_connect"], check["allowed"]
                assert outcome == (real.code == 0, code < 0x80), (user, client_id, topic, check)
                outcomes.add(outcome)
    assert len(outcomes) == 3
    assert "allow_anonymous" in cluster.light.get("access-check?topic=a")["reason"]


def test_a_tenant_checks_only_its_users_and_learns_no_rule_of_others(cluster: Cluster) -> None:
    secret = "access-check?user=van@acme&client=v&topic=gps/acme:tku/v/secret"
    assert "no-secrets" in cluster.light.get(secret)["reason"]
    assert "secret" not in cluster.acme.get(secret)["reason"]
    own, other, absent = (cluster.acme.get(path("access-check", user=user, topic="tenants/acme/x"))
                          for user in ("van", "office", "nobody"))
    assert own["allowed"] and not own["unknown_user"]
    assert other == absent and absent["unknown_user"] and not absent["allowed"]
    assert cluster.acme.call("GET", "access-check?topic=a").json["field"] == "user"


def test_the_traffic_is_the_sum_of_all_nodes(cluster: Cluster) -> None:
    def periods() -> list[Any]:
        return cluster.light.get("cluster/activity")["traffic"]

    until(lambda: any(period["connections"] == 3 for period in periods()))
    # A period can end between the connects and the first message.
    until(lambda: any(period["received_per_s"] > 0 for period in periods()))
    activity = cluster.light.get("cluster/activity")
    assert [node["id"] for node in activity["nodes"]] == [1, 2] and activity["missing"] == []
    assert all(1e6 < node["memory_bytes"] < node["memory_max_bytes"] for node in activity["nodes"])


def open_as(open_page: OpenPage, cluster: Cluster, user: str) -> Page:
    # The policy of the page forbids foreign scripts, such as axe.
    page = open_page(f"{cluster.light.node.url}/#/mqtt", map_kind="none", bypass_csp=True,
                     viewport={"width": 1280, "height": 800})
    form = page.get_by_role("dialog")
    form.get_by_label("User").fill(user)
    form.get_by_label("Password").fill(PASSWORD)
    form.get_by_role("button", name="Sign in", exact=True).click()
    expect(form).to_be_hidden()
    expect(page.get_by_role("rowheader", name="acme:van-1")).to_be_visible()
    return page


def inspect(page: Page, view: str, look: str = "wide") -> None:
    """Runs axe in one of the looks. For pictures, it does so in each."""
    folder = os.environ.get("MERIDIAN_PICTURES")
    for name in LOOKS if folder else [look]:
        width, theme = LOOKS[name]
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=theme)
        page.wait_for_selector(f"html[data-theme={theme}]")
        if folder:
            page.screenshot(path=Path(folder) / f"mqtt-{view}-{name}.png")
        assert serious_findings(page, view) == []
        assert page.locator("#panel").evaluate("panel => panel.scrollWidth <= panel.clientWidth")


@pytest.fixture
def page(open_page: OpenPage, cluster: Cluster, axe: Path) -> Page:  # noqa: F811
    opened = open_as(open_page, cluster, "admin")
    opened.add_script_tag(path=axe)
    return opened


def test_an_admin_finds_out_why_a_client_is_refused(cluster: Cluster, page: Page) -> None:
    Client(cluster.full.node, "nobody", "van-7").leave()
    with Client(cluster.full.node, "van", "van-7") as van:
        van.subscribe("cmd/hel/van-7/#")
        inspect(page, "clients")
        page.get_by_label("Client id or user").fill("van-7")
        expect(page.locator("tbody tr")).to_have_text(
            [re.compile(r"van-7Connected to node\s1van127.0.0.1:\d+MQTT 5.0 \(tcp\).*\d:\d\d")])
        page.get_by_role("link", name="van-7", exact=True).click()
        expect(page.get_by_role("rowheader", name="cmd/hel/van-7/#")).to_be_visible()
        expect(page.get_by_role("group", name="Last refusals")).to_contain_text("has no user")
        page.get_by_role("button", name="Start the trace").click()
        expect(page.get_by_text("on nodes 1, 2")).to_be_visible()
        van.publish("gps/hel/van-7/secret", "x")
        expect(page.get_by_role("group", name="Live trace")).to_contain_text("rule no-secrets")
        inspect(page, "client", "phone")
        page.get_by_role("button", name="Disconnect").click()
        page.get_by_role("dialog").get_by_role("button", name="Disconnect").click()
        assert until(lambda: van.end_code) == 0x98

    page.get_by_role("link", name="Check access").click()
    for label, text in ("User", "van"), ("Client id", "van-7"), ("Topic", "cmd/hel/van-7/lock"):
        page.get_by_role("textbox", name=label).fill(text)
    page.keyboard.press("Enter")
    expect(page.get_by_text("The client may not publish here.")).to_be_visible()
    expect(page.get_by_text("The client may subscribe here.")).to_be_visible()
    inspect(page, "check", "phone")

    page.get_by_role("link", name="Audit log").click()
    page.get_by_role("searchbox", name="User, action or object").fill("kick")
    expect(page.locator("tbody tr")).to_have_text([re.compile("adminclient.kickvan-7Done")])
    inspect(page, "audit")

    page.get_by_role("link", name="Operations").click()
    expect(page.get_by_role("cell", name=re.compile(r"\d\s% of \d+ core"))).to_have_count(2)
    expect(page.get_by_role("figure", name="Connections")).to_contain_text(re.compile(r"\d:\d\d"))
    inspect(page, "operations")


def test_the_test_client_is_a_real_client(page: Page) -> None:
    page.get_by_role("link", name="Test client").click()
    connect, subscribe, publish = (
        page.get_by_role("form", name=name) for name in ("Connect", "Subscribe", "Publish"))
    connect.get_by_role("button").click()
    expect(connect.get_by_role("alert")).to_contain_text("Not authorized")
    connect.get_by_label("User").fill("office")
    connect.get_by_label("Password").fill(PASSWORD)
    page.keyboard.press("Enter")
    for topics, outcome in ("$SYS/#", "Not authorized"), ("doors/#", "doors/#"):
        subscribe.get_by_label("Topic filter").fill(topics)
        page.keyboard.press("Enter")
        expect(subscribe).to_contain_text(outcome)
    publish.get_by_label("Payload").fill('{"open": true}')
    for topic, outcome in ("geo/x", "Not authorized"), ("a/#", "cannot"), ("doors/2", "accepted"):
        publish.get_by_label("Topic").fill(topic)
        page.keyboard.press("Enter")
        expect(publish).to_contain_text(outcome)
    expect(page.get_by_role("rowheader")).to_have_text(["doors/2", "doors/<b>1</b>"])
    inspect(page, "test", "phone")

    page.get_by_role("link", name="Subscriptions").click()
    page.get_by_role("searchbox", name="Topic, or filter").fill("doors/3")
    expect(page.get_by_role("rowheader")).to_have_text(["doors/#"])
    inspect(page, "subscriptions")

    page.get_by_role("link", name="Retained messages").click()
    expect(page.get_by_role("rowheader")).to_have_text(RETAINED)
    inspect(page, "retained")
    page.get_by_role("searchbox").fill("doors")
    expect(page.get_by_role("rowheader")).to_have_count(1)
    page.get_by_role("button", name="doors/").click()
    expect(page.get_by_role("dialog")).to_contain_text("state of doors/<b>1</b>")
    inspect(page, "payload")


def test_an_operator_turns_pages_and_reads_no_payload(cluster: Cluster,
                                                      open_page: OpenPage) -> None:
    page = open_as(open_page, cluster, "operator")
    expect(page.get_by_role("link", name="Check access")).to_have_count(0)
    with Client(cluster.full.node, "office", "desk-many") as many:
        for number in range(52):
            many.subscribe(f"many/{number:02}")
        page.get_by_role("link", name="Subscriptions").click()
        page.get_by_role("searchbox", name="Topic, or filter").fill("many/#")
        expect(page.get_by_role("rowheader").first).to_have_text("many/00")
        page.get_by_role("button", name="Next").click()
        expect(page.get_by_role("rowheader")).to_have_text(["many/50", "many/51"])
        page.get_by_role("searchbox").fill("many/07")
        expect(page.get_by_role("rowheader")).to_have_text(["many/07"])
    page.get_by_role("link", name="Retained messages").click()
    expect(page.get_by_role("rowheader")).to_have_text(RETAINED[1:4])
    expect(page.get_by_role("table").get_by_role("button")).to_have_count(0)

    # A node of release 0.3 lacks these routes.
    page.context.route(re.compile("/api/v1/(subscriptions|cluster/activity)"),
                       lambda route: route.fulfill(status=404, json={"detail": "no such page"}))
    for view in "Subscriptions", "Operations":
        page.get_by_role("link", name=view).click()
        expect(page.get_by_text("This node runs an earlier release")).to_be_visible()
    expect(page.get_by_text("running for")).to_have_count(2)
