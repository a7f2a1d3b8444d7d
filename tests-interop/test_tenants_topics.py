"""The clients of a tenant get and send only its own messages, over MQTT, HTTP and CoAP."""

import base64
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import pytest
from conftest import free_port
from plain_node import Node, until
from tenant_data import TENANTS, Fleet, add_fleets
from tenant_fleet import NOT_AUTHORIZED, PASSWORD, WAIT_S, Client, position, provider_of_node

KEY = "a key of 16 byte"
AREA = "$$geo/bbox/24,59,26,61"
# Filters that lie inside the topics of one fleet.
OWN = ["gps/$region/#", "geo/$region/#", "cmd/$region/+/#", "tenants/$name/#",
       "$$share/workers/geo/$region/+/alert/#", "$$share/workers/tenants/$name/#",
       "$$protobuf/geo/$region/+/position", f"{AREA}/geo/$region/+/position",
       "$$geo/fence/$id/geo/$region/+/position", f"$$share/workers/{AREA}/geo/$region/+/position"]
WIDE = ["#", "+/#", "+/+/+/position", "geo/#", "geo/+/van/position", "gps/+/+/position", "cmd/#",
        "tenants/#", "tenants/+/news", "news", "response/#", "$SYS/#", "$SYS/broker/clients/total",
        "$SYS/broker/connection/+/state", "$share/workers/#", "$share/workers/geo/#",
        "$protobuf/#", "$protobuf/geo/+/+/position", "$share/workers/$protobuf/geo/#",
        "$geo/bbox/24,59,26,61/#", "$geo/circle/25,60,900/geo/+/+/position", "$geo/fence/yard/#",
        "$share/workers/$geo/bbox/24,59,26,61/#"]
TOPICS = ["gps/$region/van/position", "cmd/$region/van/open", "tenants/$name/news"]


@dataclass
class World:
    node: Node
    fleets: list[Fleet]
    ingest: int
    coaps: int

    def pairs(self) -> list[tuple[Fleet, Fleet]]:
        """Each tenant with each other fleet."""
        return [(tenant, other) for tenant in self.fleets[:-1] for other in self.fleets
                if other is not tenant]

    def connect(self, fleet: Fleet, client_id: str = "", **options: object) -> Client:
        client = Client(self.node, fleet.user("van"), client_id, **options)
        assert client.code == 0
        return client


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("tenant-topics")
    (folder / "keys").write_text("".join(f"van@{name}:{KEY.encode().hex()}\n" for name in TENANTS))
    ingest, coaps = free_port(), free_port()
    with provider_of_node(folder, f"""
[listeners.http_ingest]
bind = "127.0.0.1:{ingest}"
[listeners.coaps]
bind = "127.0.0.1:{coaps}"
psk_file = "keys"
[sharding]
regions = ["otter:oulu"]
default_shards = 1
""") as provider:
        fleets = add_fleets(provider)
        # One tenant has no rule. The other one allows itself all that a rule can name.
        everything = ["#", "geo/#", "$SYS/#"]
        fleets[0].api.done("PUT", "access-rules/all?deny_others=true",
                           {"subscribe": everything, "publish": everything[:2]})
        yield World(provider.node, fleets, ingest, coaps)


def test_a_filter_is_granted_only_inside_the_topics_of_the_tenant(world: World) -> None:
    for tenant, other in world.pairs():
        with world.connect(tenant) as client:
            assert {one: client.subscribe(one) for one in WIDE} == dict.fromkeys(
                WIDE, NOT_AUTHORIZED)
            fence = f"$$geo/fence/$id/geo/{tenant.region}/+/position"
            for template in [*OWN, fence]:
                theirs = client.subscribe(other.fill_in(template)), other.as_ghost(client.reason)
                absent = client.subscribe(other.ghost().fill_in(template)), client.reason
                assert theirs == absent and theirs[0] >= 0x80, (template, theirs, absent)
            response = getattr(client.properties, "ResponseInformation", "")
            assert not response or tenant.is_named_in(response)


def test_each_message_reaches_its_own_tenant_and_the_provider(world: World) -> None:
    def speak(fleet: Fleet, mark: str) -> None:
        will = fleet.fill_in("tenants/$name/will"), f"will-{mark}"
        client = world.connect(fleet, "van", will=will)
        for topic in TOPICS:
            fix = position(alarm=f"alarm-{mark}", attrs={"load": fleet.secret})
            assert client.publish(fleet.fill_in(topic), fix, retain=True) < 0x80
        client.publish(f"gps/{fleet.region}/van/position", f"unreadable {fleet.secret}")
        client.leave(with_will=True)

    def listen(fleet: Fleet) -> dict[str, Client]:
        clients = {one: stack.enter_context(world.connect(fleet)) for one in OWN}
        for template, client in clients.items():
            assert client.subscribe(fleet.fill_in(template)) < 0x80, (template, client.reason)
        return clients

    with ExitStack() as stack:
        *tenants, provider = world.fleets
        control = stack.enter_context(world.connect(provider))
        assert control.subscribe("#") == 1 and control.subscribe("$SYS/#") == 1
        live = {tenant.name: listen(tenant) for tenant in tenants}
        # A client that has the messages of the second round has passed all those of the first.
        for number in 1, 2:
            for fleet in world.fleets:
                speak(fleet, f"{fleet.name}-{number}")
        control.wait_for(*(f"{kind}-{fleet.name}-2" for fleet in world.fleets
                           for kind in ("will", "alarm")))
        for tenant in tenants:
            clients = live[tenant.name]
            clients["tenants/$name/#"].wait_for(f"will-{tenant.name}-2")
            clients["geo/$region/#"].wait_for(
                f"alarm-{tenant.name}-2", f"/alert/geofenceEnter/{tenant.name}:yard", "/rejected")
            retained = stack.enter_context(world.connect(tenant))
            for template in OWN[:4]:
                retained.subscribe(tenant.fill_in(template))
            retained.wait_for(f"geo/{tenant.region}/van/position", f"tenants/{tenant.name}/news")
            for client in [*clients.values(), retained]:
                client.wait_for(tenant.name)
                for other in world.fleets:
                    assert other is tenant or not other.is_named_in(client.heard()), client.heard()


def over_http(world: World, tenant: Fleet, path: str, body: str) -> int:
    login = base64.b64encode(f"{tenant.user('van')}:{PASSWORD}".encode()).decode()
    command = ["curl", "-sS", "-o", "/dev/null", "-w", "%{http_code}", "-d", body,
               "-H", f"Authorization: Basic {login}", "-H", "Content-Type: application/json",
               f"http://127.0.0.1:{world.ingest}/{path}"]
    return int(subprocess.check_output(command, timeout=WAIT_S))


def over_coap(world: World, tenant: Fleet, topic: str, body: str) -> str:
    """The code and the words of a refusal, or nothing."""
    command = ["coap-client-openssl", "-u", tenant.user("van"), "-k", KEY, "-m", "post", "-t", "50",
               "-e", body, f"coaps://127.0.0.1:{world.coaps}/{topic}"]
    return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True, timeout=WAIT_S)


def test_no_protocol_lets_a_tenant_publish_outside_its_topics(world: World) -> None:
    with world.connect(world.fleets[-1]) as control:
        assert control.subscribe("#") == 1
        for tenant, other in world.pairs():
            fix = position(attrs={"load": "foreign"})
            foreign = [other.fill_in(topic) for topic in [*TOPICS, "geo/$region/van/position"]]
            with world.connect(tenant) as client:
                for topic in [*foreign, "news", "tenants/news", "$SYS/broker/connection/van/state"]:
                    assert client.publish(topic, fix, retain=True) == NOT_AUTHORIZED, topic
            with Client(world.node, tenant.user("van"), will=(foreign[0], fix)) as refused:
                assert refused.code == NOT_AUTHORIZED
            for path in f"gps/{other.region}/van", *(f"publish/{topic}" for topic in foreign):
                assert over_http(world, tenant, path, fix) == 403, path
            osmand = f"osmand/{other.region}?id=foreign&lat=60&lon=25"
            assert over_http(world, tenant, osmand, "") == 403
            assert "4.03" in over_coap(world, tenant, foreign[0], fix)
        for tenant in world.fleets[:-1]:
            assert over_http(world, tenant, f"gps/{tenant.region}/by-http", position()) == 200
            topic = f"gps/{tenant.region}/by-coap/position"
            assert over_coap(world, tenant, topic, position()).strip() == ""
            control.wait_for(f"geo/{tenant.region}/by-http/", f"geo/{tenant.region}/by-coap/")
        assert "foreign" not in control.heard()


def test_equal_client_ids_are_separate_sessions(world: World) -> None:
    for fleet in world.fleets:
        with world.connect(fleet, "sleeper", persistent=True) as client:
            assert not client.has_session
            assert client.subscribe(f"cmd/{fleet.region}/sleeper/#") == 1
    for fleet in world.fleets:
        fleet.api.done("POST", "publish", {"topic": f"cmd/{fleet.region}/sleeper/wake", "qos": 1,
                                           "payload": fleet.secret})
    # A clean start under the whole id would end the session.
    for fleet in world.fleets:
        for other in world.fleets[:-1]:
            if other is not fleet:
                Client(world.node, fleet.user("van"), other.whole_id("sleeper")).leave()
    with ExitStack() as stack:
        clients = [stack.enter_context(world.connect(fleet, "sleeper", persistent=True))
                   for fleet in world.fleets]
        for fleet, client in zip(world.fleets, clients, strict=True):
            client.wait_for(fleet.secret)
            assert client.has_session and len(client.messages) == 1
            assert client.publish(f"cmd/{fleet.region}/none/ping", "still connected") < 0x80


def test_a_device_is_one_in_all_regions_of_its_tenant(world: World) -> None:
    for fleet in world.fleets:
        fleet.api.report(fleet.region, "ferry", 60, attrs={"load": fleet.secret})
    for tenant in world.fleets[:-1]:
        tenant.api.report(f"{tenant.name}:oulu", "ferry", lat=60.001)
        until(lambda tenant=tenant: len(
            tenant.api.call("GET", "devices/ferry/track").json.get("data", [])) == 2)
        assert len(tenant.api.get("alerts?device=ferry&fence=yard&type=geofenceEnter")["data"]) == 1
    ferries = world.fleets[-1].api.get("devices?q=ferry")["data"]
    assert sorted(one["region"] for one in ferries) == ["hoster", "otter:oulu", "otters:oulu"]


def test_a_binding_of_a_whole_user_name_reserves_the_ids_of_its_short_name(world: World) -> None:
    tenant, other, provider = world.fleets
    for owner in tenant, provider:
        rule = {"effect": "bind", "users": [tenant.user("ann")], "clients": ["%u-*"]}
        owner.api.done("PUT", "access-rules/of-ann", rule)
        with Client(world.node, tenant.user("van"), "ann-phone") as refused:
            assert refused.code == NOT_AUTHORIZED
        with Client(world.node, other.user("van"), "ann-phone") as stranger:
            assert stranger.code == 0
        owner.api.done("DELETE", "access-rules/of-ann")


def test_the_rules_and_the_suspension_of_a_tenant_stop_only_its_own_clients(world: World) -> None:
    tenant, other, provider = world.fleets
    regions = {"regions": [tenant.region, f"{tenant.name}:oulu"]}
    with ExitStack() as stack:
        own, *others = [stack.enter_context(world.connect(fleet)) for fleet in world.fleets]
        tenant.api.done("PUT", "access-rules/none", {"effect": "deny", "publish": ["#"]})
        until(lambda: own.publish(f"tenants/{tenant.name}/a", "") == NOT_AUTHORIZED)
        tenant.api.done("PUT", "access-rules/ids",
                        {"effect": "bind", "users": ["nobody"], "clients": ["*"]})
        with Client(world.node, tenant.user("van"), "any") as refused:
            assert refused.code == NOT_AUTHORIZED
        for fleet in other, provider:
            with world.connect(fleet, "any") as client:
                assert client.publish(f"tenants/{fleet.name}/a", "") < 0x80
        for rule in "none", "ids":
            tenant.api.done("DELETE", f"access-rules/{rule}")

        own = stack.enter_context(world.connect(tenant))
        provider.api.done("PUT", f"tenants/{tenant.name}", regions | {"suspended": True})
        assert until(lambda: own.end_code) == NOT_AUTHORIZED
        with Client(world.node, tenant.user("van")) as refused:
            assert refused.code >= 0x80
        assert tenant.api.call("GET", "devices").status in (401, 403)
        for fleet, client in zip((other, provider), others, strict=True):
            assert client.publish(f"tenants/{fleet.name}/a", "") < 0x80
        provider.api.done("PUT", f"tenants/{tenant.name}", regions | {"suspended": False})
