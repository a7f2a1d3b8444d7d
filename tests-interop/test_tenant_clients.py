"""Names, rules and limits of the clients of a tenant, and a user that moves into a tenant."""

import base64
import json
import subprocess
from collections.abc import Iterator

import pytest
from conftest import free_port
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from plain_node import Node, until
from tenant_fleet import (
    NOT_AUTHORIZED,
    PASSWORD,
    WAIT_S,
    Api,
    Client,
    add_user,
    position,
    provider_of_node,
)

QUOTA_EXCEEDED = 0x97
ADMINISTRATIVE_ACTION = 0x98


@pytest.fixture(scope="module")
def ports() -> dict[str, int]:
    return {"http_ingest": free_port(), "coap": free_port()}


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory, ports: dict[str, int]) -> Iterator[Api]:
    with provider_of_node(tmp_path_factory.mktemp("tenant-clients"), f"""
[listeners.http_ingest]
bind = "127.0.0.1:{ports["http_ingest"]}"
[listeners.coap]
bind = "127.0.0.1:{ports["coap"]}"
[sharding]
default_shards = 1
client_region = "^(?<region>[a-z]+)[.]"
[geo]
device_scope = "region"
[geo.payloads.gateway]
input = ["tenants/+/gateway"]
[geo.payloads.gateway.fields]
device = "/id"
lat = "/lat"
lon = "/lon"
""") as admin:
        add_user(admin, "operator")
        yield admin


def add_tenant_with_van(provider: Api, name: str, **limits: int) -> str:
    """Adds a tenant with the region `NAME:hel`, and returns the name of its user."""
    provider.done("PUT", f"tenants/{name}", {"regions": [f"{name}:hel"], "limits": limits})
    add_user(provider, f"van@{name}")
    return f"van@{name}"


def post(ports: dict[str, int], user: str, path: str) -> int:
    login = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
    listener = Node(None, tcp=0, tls=0, ws=0, wss=0, http=ports["http_ingest"])
    with listener.open("POST", path, Authorization=f"Basic {login}") as answer:
        return int(answer.status)


def test_a_user_that_moves_into_a_tenant_keeps_its_session(provider: Api) -> None:
    add_user(provider, "fleet")
    with Client(provider.node, "fleet", "bus", persistent=True) as before:
        assert before.subscribe("cmd/south/bus/#") == 1 and before.subscribe("cmd/north/#") == 1
        provider.done("PUT", "tenants/mover", {"regions": ["south"]})
        add_user(provider, "van@mover")
        provider.done("PUT", "users/fleet", {"tenant": "mover"})
        assert until(lambda: before.end_code) == ADMINISTRATIVE_ACTION
    for region in "north", "south":
        message = {"topic": f"cmd/{region}/bus/open", "qos": 1, "payload": region}
        provider.done("POST", "publish", message)
    with Client(provider.node, "van@mover", "bus") as other:
        assert other.code == NOT_AUTHORIZED
    with Client(provider.node, "fleet", "bus", persistent=True) as after:
        after.wait_for("south")
        assert after.has_session and "north" not in after.heard()
    with Client(provider.node, "operator", "mover:car") as foreign:
        assert foreign.code == NOT_AUTHORIZED


def test_rules_use_the_names_without_the_tenant(provider: Api) -> None:
    user = add_tenant_with_van(provider, "ruled")
    provider.done("PUT", "access-rules/ruled:own?deny_others=true", {
        "tenant": "ruled", "users": ["van"], "clients": ["hel.*"],
        "publish": ["gps/${region}/%u/#"], "subscribe": ["tenants/ruled/response/%c/#"]})
    with Client(provider.node, user, "hel.7") as client:
        assert client.properties.ResponseInformation == "tenants/ruled/response/hel.7"
        assert client.publish("gps/ruled:hel/van/state", "") < 0x80
        assert client.publish("gps/ruled:hel/bus/state", "") == NOT_AUTHORIZED
        for topic, is_allowed in ("tenants/ruled/answer", True), ("cmd/north/bus/open", False):
            properties = Properties(PacketTypes.PUBLISH)
            properties.ResponseTopic = topic
            client.paho.publish("gps/ruled:hel/van/state", "", 1, properties=properties)
            assert (client.acks.get(timeout=WAIT_S).value < 0x80) == is_allowed


def test_groups_feeds_and_apps_stay_inside_the_tenant(provider: Api, ports: dict[str, int]) -> None:
    user = add_tenant_with_van(provider, "acme")
    with Client(provider.node, user) as own, Client(provider.node, "operator") as operator:
        for client in own, operator:
            assert client.subscribe("$share/workers/tenants/acme/jobs") == 1
        for job in "first", "second":
            assert own.publish("tenants/acme/jobs", job) < 0x80
        for client in own, operator:
            client.wait_for("first", "second")

        assert operator.subscribe("geo/+/+/position") == 1
        for device in "north.ship", "acme.ship":
            report = json.dumps({"id": device, "lat": 60, "lon": 25})
            assert own.publish("tenants/acme/gateway", report) < 0x80
        assert post(ports, user, "/osmand?id=phone&lat=60&lon=25") == 200
        operator.wait_for("geo/acme/acme.ship/position", "geo/acme:hel/phone/position")
        assert "north.ship" not in operator.heard()


def test_a_device_of_a_tenant_observes_over_coap(provider: Api, ports: dict[str, int]) -> None:
    user = add_tenant_with_van(provider, "quiet")
    topic = "cmd/quiet:hel/van/open"
    provider.done("POST", "publish", {"topic": topic, "qos": 1, "retain": True, "payload": "now"})
    address = f"coap://127.0.0.1:{ports['coap']}/{topic}?username={user}&password={PASSWORD}"
    command = ["coap-client-openssl", "-w", "-s", str(WAIT_S), "-B", str(WAIT_S), address]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as observer:
        try:
            assert observer.stdout and b"now\n" in observer.stdout
            assert provider.get("clients/quiet:van")
        finally:
            observer.kill()


def test_the_limits_of_connections_and_devices_hold(provider: Api, ports: dict[str, int]) -> None:
    user = add_tenant_with_van(provider, "small", connections=1, devices=1)
    with Client(provider.node, user, "one") as first:
        with Client(provider.node, user, "two") as second:
            assert (first.code, second.code) == (0, QUOTA_EXCEEDED)
        with Client(provider.node, user, "one") as again:
            assert again.publish("gps/small:hel/van/position", position(60)) < 0x80
            until(lambda: provider.call("GET", "positions/van?region=small:hel").status == 200)
            until(lambda: 'meridian_tenant_devices{tenant="small"} 1'
                  in provider.call("GET", "/metrics").text)
            assert again.publish("gps/small:hel/bus/position", position()) == QUOTA_EXCEEDED
            assert post(ports, user, "/osmand?id=bus&lat=60&lon=25") == 403
            assert again.publish("gps/small:hel/van/position", position()) < 0x80

    def is_accepted() -> bool:
        with Client(provider.node, user, "two") as client:
            return client.code == 0

    until(is_accepted)


def test_all_protocols_share_the_rate_of_a_tenant(provider: Api, ports: dict[str, int]) -> None:
    user = add_tenant_with_van(provider, "slow", publish_rate=1)
    with Client(provider.node, user) as client:
        # The client alone then uses the whole rate for longer than the test waits.
        for _ in range(2 * WAIT_S):
            client.paho.publish("tenants/slow/count", "")
        until(lambda: post(ports, user, "/publish/tenants/slow/count") == 429)
