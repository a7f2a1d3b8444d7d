"""Links for customers: what a token shows, when it ends, and all that it does not open."""

import base64
import hashlib
import json
import os
import queue
import re
import subprocess
import time
from pathlib import Path
from urllib.parse import urlsplit

import paho.mqtt.client as mqtt
import pytest
from conftest import free_port
from light_fleet import has_voters
from paho_loop import stop_loop
from plain_node import configured, running, until
from playwright.sync_api import expect
from pmtiles_file import file_of_streets

ADMIN = "the-token-of-the-administrator"
LINKS = "/api/v1/customer-links"
PHONE = {"viewport": {"width": 390, "height": 760}, "has_touch": True, "is_mobile": True}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node with a dispatcher for each of two regions, and a viewer."""
    folder = tmp_path_factory.mktemp("links")
    for name, role in [("hel", ["dispatcher", "--region", "hel"]),
                       ("oulu", ["dispatcher", "--region", "oulu"]), ("viewer", ["viewer"])]:
        for command in [["add", name], ["role", name, *role]]:
            subprocess.run([os.environ["MERIDIAN_BIN"], "user", *command, "--file", "users.toml"],
                           cwd=folder, input=b"secret-1\n", check=True, capture_output=True)
    (folder / "streets.pmtiles").write_bytes(file_of_streets())
    with running(folder, f"""
[auth]
api_token = "{ADMIN}"
users_file = "users.toml"
allow_anonymous = false
[dashboard]
map = "streets.pmtiles"
""") as node:
        yield node


def session(node, name):
    credentials = {"username": name, "password": "secret-1"}
    return node.call("POST", "/api/v1/session", credentials)[1]["token"]


def ask(node, device, token=ADMIN, seconds=3600, **more):
    wanted = {"device": device, "until": int((time.time() + seconds) * 1000), **more}
    return node.call("POST", LINKS, wanted, token)


def link_of(node, device, **more):
    """Returns the id and the token of a new link."""
    status, link = ask(node, device, **more)
    assert status == 201, link
    return link["id"], link["url"].split("#")[1]


def view(node, token):
    return node.call("GET", "/track/vehicle", token=token)


def test_a_link_shows_the_present_position_and_nothing_about_the_fleet(node):
    node.report("secret-van", (60, 60.1, 24.9), token=ADMIN)
    _, token = link_of(node, "secret-van", label="Order 4711")
    node.report("secret-van", (0, 60.11, 24.9), token=ADMIN)
    status, seen = view(node, token)
    assert (status, seen["label"], seen["position"]["lat"]) == (200, "Order 4711", 60.11)
    assert seen.keys() == {"label", "until", "has_destination", "arrived", "position", "map"}
    assert seen["position"].keys() == {"ts", "lat", "lon", "course_deg", "is_parked"}
    assert not re.search("secret-van|hel|pmtiles", json.dumps(seen))
    # Parameters of other routes change nothing.
    assert node.call("GET", "/track/vehicle?device=other&at=1", token=token)[1] == seen


def test_the_token_opens_no_other_route_and_no_mqtt_connection(node):
    node.report("van-1", (0, 60.1, 24.9), token=ADMIN)
    link_id, token = link_of(node, "van-1")
    basic = base64.b64encode(f"van-1:{token}".encode()).decode()
    opened = set()
    for path, item in node.call("GET", "/openapi.json", token=ADMIN)[1]["paths"].items():
        url = re.sub(r"\{\w+\}", link_id if path.startswith(LINKS) else "van-1", path)
        for method in map(str.upper, item):
            for credentials in [f"Bearer {token}", f"Basic {basic}"]:
                body = None if method == "GET" else {"token": token}
                with node.open(method, url, body, Authorization=credentials) as answer:
                    if answer.status != 401:
                        opened.add(path)
    # These routes come before a sign-in, and need no credentials.
    signing_in = {f"/api/v1/session/{step}" for step in ("methods", "oidc", "oidc/code")}
    assert opened == {"/track/vehicle", "/healthz", "/readyz", "/readyz/ordered", *signing_in}

    for port, transport in [(node.tcp, "tcp"), (node.ws, "websockets")]:
        for name, password in [("van-1", token), (token, token), (token, None)]:
            client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5,
                                 transport=transport, reconnect_on_failure=False)
            reasons = queue.Queue()
            client.on_connect = lambda *given, reasons=reasons: reasons.put(given[3])
            client.username_pw_set(name, password)
            client.connect("127.0.0.1", port)
            client.loop_start()
            assert reasons.get(timeout=60).is_failure
            stop_loop(client)

    # Neither the id, nor the token of a user, nor a similar token opens the link.
    for wrong in ["", link_id, ADMIN, token[:-1], token + "A", token.swapcase()]:
        assert view(node, wrong)[0] == 404
    assert view(node, token)[0] == 200


def test_only_a_hash_of_the_token_is_stored(node):
    node.report("van-2", (0, 60.1, 24.9), token=ADMIN)

    def stored():
        logs = [path for name in ["log", "*.raft", "*.log"] for path in node.folder.rglob(name)]
        return b"".join(path.read_bytes() for path in logs)

    def token_with_readable_hash():
        token = link_of(node, "van-2")[1]
        return hashlib.sha256(token.encode()).hexdigest().encode() in stored() and token

    # In its first seconds, a cluster writes facts as numbers, which a search would not find.
    token = until(token_with_readable_hash)
    assert token.encode() not in stored()
    for path in [LINKS, "/api/v1/audit"]:
        assert token not in json.dumps(node.call("GET", path, token=ADMIN)[1])


def test_roles_and_regions_decide_and_the_audit_log_has_the_changes(node):
    hel, oulu, viewer = (session(node, name) for name in ["hel", "oulu", "viewer"])
    node.report("van-3", (60, 60.1, 24.9), token=ADMIN)
    assert ask(node, "van-3", viewer)[0] == node.call("GET", LINKS, token=viewer)[0] == 403
    assert ask(node, "van-3", oulu)[0] == 404
    link_id, token = link_of(node, "van-3", token=hel)
    assert node.call("GET", LINKS, token=oulu)[1]["data"] == []
    assert node.call("DELETE", f"{LINKS}/{link_id}", token=oulu)[0] == 404
    [listed] = node.call("GET", f"{LINKS}?device=van-3", token=hel)[1]["data"]
    assert (listed["id"], listed["by"]) == (link_id, "hel")

    node.report("van-3", (0, 60.11, 24.9), token=ADMIN, region="oulu")
    until(lambda: node.call("GET", "/api/v1/devices/van-3", token=oulu)[0] == 200)
    assert "position" not in view(node, token)[1]
    assert [link["id"] for link in node.call("GET", LINKS, token=oulu)[1]["data"]] == [link_id]

    for user, expected in [(viewer, 403), (hel, 204), (hel, 404)]:
        assert node.call("DELETE", f"{LINKS}/{link_id}", token=user)[0] == expected
    assert view(node, token)[0] == 404

    def done():
        changes = node.call("GET", "/api/v1/audit", token=ADMIN)[1]["data"]
        return {(one["action"], one["user"]) for one in changes
                if one["object"] == f"{link_id} device=van-3" and one["result"] == "done"}

    until(lambda: done() == {("customer_link.add", "hel"), ("customer_link.revoke", "hel")})


def test_a_link_ends_when_the_vehicle_has_driven_through_the_fence_unseen(node):
    node.put_circle("Dock", 61, 25, ADMIN)
    # The visit before the link does not count.
    node.report("van-4", (600, 61, 25), (400, 60.98, 25), token=ADMIN)
    _, token = link_of(node, "van-4", fence="dock", seconds=86_400)
    node.report("van-4", (300, 60.99, 25), token=ADMIN)
    assert view(node, token)[1]["position"]["lat"] == 60.99

    node.report("van-4", (200, 61, 25), (100, 61.02, 25), token=ADMIN)
    seen = view(node, token)[1]
    assert "position" not in seen
    assert seen["arrived"] == pytest.approx((time.time() - 200) * 1000, abs=60_000)
    # The link itself then has the arrival, and needs no history.
    listed = f"{LINKS}?device=van-4"
    until(lambda: node.call("GET", listed, token=ADMIN)[1]["data"][0]["arrived"] == seen["arrived"])
    assert view(node, token)[1]["until"] <= (time.time() + 3600) * 1000


def test_a_link_ends_at_its_time_and_with_its_device(node):
    node.report("van-5", (0, 60.1, 24.9), token=ADMIN)
    link = until(lambda: (made := ask(node, "van-5", seconds=5))[0] == 201 and made[1])
    link_id, token = link["id"], link["url"].split("#")[1]
    until(lambda: view(node, token)[0] == 404)
    assert link_id not in json.dumps(node.call("GET", LINKS, token=ADMIN)[1])

    _, token = link_of(node, "van-5")
    until(lambda: node.call("DELETE", "/api/v1/devices/van-5", token=ADMIN)[0] == 200)
    node.report("van-5", (0, 60.1, 24.9), token=ADMIN)
    assert view(node, token)[0] == 404


def test_a_wrong_request_names_its_field(node):
    node.put_circle("Yard", 62, 25, ADMIN)
    node.report("van-6", (0, 62, 25), token=ADMIN)
    for wrong, field in [({"seconds": -1}, "/until"), ({"seconds": 31 * 86_400}, "/until"),
                         ({"label": "x" * 101}, "/label"), ({"fence": "nowhere"}, "/fence"),
                         ({"fence": "yard"}, "/fence")]:
        status, problem = ask(node, "van-6", **wrong)
        assert (status, problem["field"]) == (422, field)
    assert ask(node, "no-such-van")[0] == 404


def test_all_nodes_know_a_link_and_its_end_when_its_own_node_is_lost(tmp_path):
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = []
    for number, seed in enumerate(seeds, 1):
        (tmp_path / str(number)).mkdir()
        nodes.append(configured(tmp_path / str(number), f"""
[cluster]
bind = "{seed}"
seeds = {json.dumps(seeds)}
bootstrap = ["{seeds[0]}"]
[dashboard]
customer_url = "https://track.example.com/"
""", number))
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        first, second, third = nodes
        until(lambda: has_voters(first, 3))
        first.report("van", (0, 60.1, 24.9))
        link = until(lambda: (made := ask(first, "van", ""))[0] == 201 and made[1])
        page, token = link["url"].split("#")
        assert page == "https://track.example.com/track.html"
        first.kill()
        until(lambda: "position" in view(second, token)[1] and "position" in view(third, token)[1])
        until(lambda: third.call("DELETE", f"{LINKS}/{link['id']}")[0] in (204, 404))
        until(lambda: view(second, token)[0] == 404)
    finally:
        for node in nodes:
            node.kill()


def test_a_dispatcher_makes_a_link_and_a_customer_follows_it_on_a_phone(node, open_page):
    node.put_circle("Harbour", 63, 25, ADMIN)
    node.report("van-7", (300, 62.97, 25), token=ADMIN)
    page = open_page(f"{node.url}/#/fleet/van-7", permissions=["clipboard-read", "clipboard-write"])
    page.get_by_label("User name").fill("hel")
    page.get_by_label("Password").fill("secret-1")
    page.get_by_role("button", name="Sign in").click()
    page.get_by_role("button", name="Link for a customer").click()
    page.get_by_label("Title that the customer sees").fill("Order <b>7</b>")
    page.get_by_label("End earlier on arrival in").select_option("harbour")
    page.get_by_role("button", name="Create link").click()
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_text("The link is copied.")).to_be_visible()
    expect(page.get_by_text("or the arrival in Harbour. Created by hel.")).to_be_visible()

    phone = open_page("about:blank", map_kind="towns", has_service_worker=True, **PHONE)
    asked = []
    phone.on("request", lambda request: asked.append(request.url))
    phone.goto(page.evaluate("navigator.clipboard.readText()"))
    expect(phone.get_by_role("heading")).to_have_text("Order <b>7</b>")
    place = phone.get_by_text(re.compile(r"Last position .* km [a-z-]+ of \w"))
    first_place = place.inner_text().split("): ")[1]
    phone.wait_for_selector(".map[data-ready]")
    assert phone.evaluate("document.documentElement.scrollWidth") == PHONE["viewport"]["width"]
    node.report("van-7", (200, 62.98, 25), token=ADMIN)
    expect(place).not_to_contain_text(first_place)
    node.report("van-7", (0, 63, 25), token=ADMIN)
    expect(phone.get_by_role("status")).to_contain_text("The vehicle has arrived")
    expect(phone.locator(".map")).to_have_count(0)

    # The proxy of the guide forwards all that the page has asked for, and no route of the API.
    guide = (Path(__file__).parent.parent / "docs/guide/customer-links.md").read_text()
    forwarded = re.compile(re.search(r"location ~ (\S+)", guide)[1])
    paths = {urlsplit(url).path for url in asked if url.startswith("http")}
    assert "/map.pmtiles" in paths and [path for path in paths if not forwarded.match(path)] == []
    routes = node.call("GET", "/openapi.json", token=ADMIN)[1]["paths"]
    assert [path for path in routes if forwarded.match(path)] == ["/track/vehicle"]

    page.get_by_role("button", name="Revoke").click()
    expect(page.get_by_role("button", name="Revoke")).to_have_count(0)
    phone.reload()
    expect(phone.get_by_role("status")).to_contain_text("This link has ended.")
