"""Each route of the API and each field of GraphQL shows a tenant only its own objects.

Two tenants and the provider have devices with equal names at equal places. The routes come from
/openapi.json and the fields from the schema, so a new one fails until it has a request in
`tenant_requests.py`. The last test changes and removes objects.
"""

import difflib
import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any, NamedTuple

import pytest
import tenant_requests as table
from plain_node import until
from receivers import MailServer, WebServer, mail_server, web_server
from tenant_data import (
    Fleet,
    add_fleets,
    add_settings,
    add_work,
    as_browser,
    circle,
    drive,
    lasting,
    own_regions,
    wait_for_figures,
)
from tenant_fleet import Answer, Api, provider_of_node, sign_in
from tenant_streams import Stream, Subscriptions

TYPES = """{ __schema { types { name fields { name
    type { name ofType { name ofType { name ofType { name } } } } } } } }"""
# Their answers change without a request that writes.
COUNTERS = ("metrics", "getTenantUsage", "exportTenantUsage")


class Call(NamedTuple):
    """A request with `$…` for the names of a fleet."""

    method: str
    path: str
    body: Any = None

    def send(self, caller: Fleet, about: Fleet) -> Answer:
        body = self.body
        if body is not None:
            text = body.decode() if isinstance(body, bytes) else json.dumps(body)
            body = about.fill_in(text).encode()
        answer = caller.api.call(self.method, about.fill_in(self.path), body)
        if self[:2] == ("POST", "jobs") and answer.status == 201:
            # A tenant has room for only a few running jobs. One without devices ends by itself.
            assert caller.api.call("POST", f"jobs/{answer.json['id']}/cancel").status in (200, 409)
        return answer

    @property
    def names_a_fleet(self) -> bool:
        return bool(re.search(r"\$(?!past|web|\$)[a-z]", str(self)))


@dataclass
class World:
    fleets: list[Fleet]
    smtp: MailServer
    web: WebServer

    def __post_init__(self) -> None:
        *self.tenants, self.provider = self.fleets
        paths = self.provider.api.get("/openapi.json")["paths"]
        self.operations = {one["operationId"]: one | {"method": method.upper(), "path": path}
                           for path, item in paths.items() for method, one in item.items()}
        types = self.provider.api.done("POST", "graphql", {"query": TYPES})["data"]["__schema"]
        self.types = {one["name"]: {field["name"]: field["type"] for field in one["fields"] or []}
                      for one in types["types"]}

    def others(self, fleet: Fleet) -> list[Fleet]:
        return [other for other in self.fleets if other is not fleet]

    def calls(self, name: str, requests: list[Any]) -> list[Call]:
        operation = self.operations[name]
        calls = [Call(operation["method"], *([one] if isinstance(one, str) else one))
                 for one in requests]
        route = re.sub(r"\{\w+\}", "[^/]+", operation["path"].removeprefix("/api/v1/"))
        assert all(re.fullmatch(route, call.path.split("?")[0]) for call in calls), name
        return calls

    def members(self, kind: dict[str, Any]) -> str:
        """The selection of all that a value of this type has."""
        fields = self.types.get(kind["name"]) if kind["name"] else None
        if not kind["name"]:
            return self.members(kind["ofType"])
        inner = " ".join(name + self.members(one) for name, one in (fields or {}).items())
        return f" {{ {inner} }}" if fields else ""

    def graphql(self, root: str, field: str, arguments: list[str]) -> list[Call]:
        members = self.members(self.types[root][field])
        return [Call("POST", "graphql", {"query": f"{root.lower()} {{ {field}{one}{members} }}"})
                for one in arguments]

    def reads(self) -> dict[str, list[Call]]:
        return ({name: self.calls(name, paths) for name, paths in table.READS.items()}
                | {f"Query.{field}": self.graphql("Query", field, arguments)
                   for field, arguments in table.QUERIES.items()})

    def filtered(self, name: str, call: Call) -> list[Call]:
        """The call with each further parameter that names an object."""
        described = [one["name"] for one in self.operations.get(name, {}).get("parameters", [])]
        joint = "&" if "?" in call.path else "?"
        return [call._replace(path=f"{call.path}{joint}{key}={value}")
                for key, value in table.FILTERS.items()
                if key in described and f"{key}=" not in call.path]

    def leaks(self, tenant: Fleet, place: Any, text: str) -> list[str]:
        return [f"{tenant.name} sees {other.name} in {place}: {text[:2000]}"
                for other in self.others(tenant) if other.is_named_in(text)]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("tenants")
    (folder / "push.key").write_text("5a" * 32)
    with ExitStack() as stack:
        smtp = stack.enter_context(mail_server(folder / "smtp"))
        web = stack.enter_context(web_server())
        # All fleets share one shard. One region has its own, so that there is a list of regions.
        provider = stack.enter_context(provider_of_node(folder, f"""
[sharding]
regions = ["otter:oulu", "otters:oulu"]
default_shards = 1
[geo]
proximity = "100m"
stop_after = "1h"
[push]
key_file = "push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.host}"]
{smtp.config}"""))
        fleets = add_fleets(provider)
        for fleet in fleets:
            add_settings(fleet, web.host)
        for fleet in fleets:
            drive(fleet)
        for fleet in fleets:
            stack.enter_context(add_work(fleet))
        yield World(fleets, smtp, web)


def succeeds(answer: Answer) -> bool:
    return answer.status < 300 and '"errors":' not in answer.text


def differences(call: Call, tenant: Fleet, other: Fleet) -> list[str]:
    """Compares the answer about objects of `other` with that about objects that do not exist."""
    def general(answer: Answer) -> Answer:
        text = lasting(answer.text)
        if call.method != "GET":
            # A change in the caller's own objects gets a new revision, id or token.
            text = re.sub(r'"(id|token|url|rev)":("[^"]*"|\d+)|ETag \S+', "NEW", text)
        return Answer(answer.status, text)

    theirs, absent = call.send(tenant, other), call.send(tenant, other.ghost())
    if general(Answer(theirs.status, other.as_ghost(theirs.text))) == general(absent):
        return []
    return [f"{tenant.name} about {other.name}: {call}\n  {theirs}\n  {absent}"]


def expect_none(findings: list[str]) -> None:
    if findings:
        pytest.fail("\n".join(finding[:3000] for finding in findings), pytrace=False)


def test_each_route_and_each_field_of_graphql_has_a_request(world: World) -> None:
    listed = [*table.READS, *table.writes(), *table.NEUTRAL, *table.CLOSED, *table.ELSEWHERE]
    assert sorted(listed) == sorted(world.operations)
    assert table.QUERIES.keys() == world.types["Query"].keys()
    assert table.MUTATIONS.keys() == world.types["Mutation"].keys()
    assert table.SUBSCRIPTIONS.keys() == world.types["Subscription"].keys()


def test_the_other_routes_show_no_fleet_or_are_the_providers_alone(world: World) -> None:
    findings = []
    for tenant in world.tenants:
        for name, requests in table.NEUTRAL.items():
            for call in world.calls(name, requests):
                answer = call.send(tenant, tenant)
                # The node has neither a server for addresses nor a company sign-in.
                assert answer.status in (200, 409), (call, answer)
                findings += world.leaks(tenant, call, answer.text)
        for operation in map(world.operations.get, table.CLOSED):
            path = operation["path"].replace("tenants/{name}", f"tenants/{tenant.name}")
            answer = tenant.api.call(operation["method"], re.sub(r"\{\w+\}", "1", path))
            if answer.status != 403:
                findings.append(f"{operation['operationId']} is open to a tenant: {answer}")
    expect_none(findings)


def test_a_tenant_gets_only_metrics_with_its_own_name(world: World) -> None:
    for tenant in world.tenants:
        lines = tenant.api.call("GET", "/metrics").text.splitlines()
        samples = [line for line in lines if line and not line.startswith("#")]
        assert samples and all(f'tenant="{tenant.name}"' in line for line in samples), samples


def test_sessions_tokens_and_links_stay_inside_their_tenant(world: World) -> None:
    node = world.provider.api.node
    for tenant in world.tenants:
        token = tenant.api.done("POST", "tokens", {"name": "program", "role": "admin"})["token"]
        viewer = sign_in(node, tenant.fill_in("$user"))
        for api in Api(node, token), viewer:
            devices = api.call("GET", "devices").text
            assert tenant.secret in devices and not world.leaks(tenant, "devices", devices)
            assert api.call("GET", "nodes").status == 403
        viewer.done("DELETE", "session")
        view = Api(node, tenant.chosen["link_token"]).call("GET", "/track/vehicle").text
        assert tenant.secret in view and not world.leaks(tenant, "the link", view)


def test_equal_names_at_one_place_are_devices_that_never_meet(world: World) -> None:
    for tenant in world.tenants:
        only = tenant.fill_in("$only")
        devices = tenant.api.get("devices")["data"]
        assert sorted(device["device"] for device in devices) == [only, "van"]
        for device in devices:
            assert device["position"]["attrs"] == {"load": tenant.secret}
            assert device["fences"] == [tenant.whole_id(only), tenant.whole_id("yard")]
        assert len(tenant.api.get("devices/van/track")["data"]) == 5
    # The vans of the other fleets would give further alerts, with the same name as their reason.
    meetings = [[(alert["device"].split("-")[0], alert["type"]) for alert in
                 world.provider.api.get(f"alerts?region={fleet.region}&type=proximityEnter")["data"]]
                for fleet in world.fleets]
    assert meetings[0] and meetings[0] == meetings[1] == meetings[2]


def test_mails_and_notifications_tell_a_tenant_only_of_its_own(world: World) -> None:
    for tenant in world.tenants:
        address = f"{tenant.name}@example.com"
        until(lambda: world.smtp.to(address) and world.web.at(f"/{tenant.name}"))  # noqa: B023
        tenant.api.done("POST", "report-schedules/yard/test")
        parts = [str(part.get_content()) for mail in world.smtp.to(address) for part in mail.walk()
                 if not part.is_multipart()]
        pushed = [as_browser(post.body) for post in world.web.at(f"/{tenant.name}")]
        for text in "\n".join(parts), "\n".join(pushed):
            assert tenant.secret in text
            expect_none(world.leaks(tenant, "a notification", text))


def open_streams(world: World, fleet: Fleet) -> list[Stream]:
    """The first two streams are about all that the fleet may see, the others about one fleet."""
    everyone = [fleet, *world.others(fleet)]
    queries = [about.fill_in(call.body["query"]) for about in everyone
               for field, arguments in table.SUBSCRIPTIONS.items()
               for call in world.graphql("Subscription", field, arguments)
               if about is fleet or call.names_a_fleet]
    paths = [f"positions/stream?{table.BOX}"]
    paths += [about.fill_in(path) for about in everyone for path in (
        "positions/stream?fence=$id", "positions/stream?circle=25,60,900&filter=geo/$region/%23")]
    return [Subscriptions(fleet.api, queries), *(Stream(fleet.api, path) for path in paths)]


def test_streams_and_subscriptions_carry_only_a_tenants_own_events(world: World) -> None:
    def act(fleet: Fleet, number: int) -> None:
        mark = f"{fleet.name}-{number}"
        fleet.api.report(fleet.region, mark, attrs={"load": fleet.secret})
        fleet.api.report(fleet.region, mark, -1, alarm=f"alarm-{mark}")
        # The van moves, so that the subscriptions to it have events.
        fleet.api.report(fleet.region, "van", -10 * number, lat=60 + number / 1000, alarm="again")
        far = circle(fleet.secret, devices=["none"], **own_regions(fleet))
        fleet.api.done("PUT", f"fences/fence-{mark}", far)

    with ExitStack() as stack:
        streams = {fleet.name: [stack.enter_context(closing(stream))
                                for stream in open_streams(world, fleet)]
                   for fleet in world.tenants}
        control = stack.enter_context(closing(Stream(
            world.provider.api, f"positions/stream?{table.BOX}")))
        for graphql, *_ in streams.values():
            graphql.wait_for('"keep"')
        # A stream that has the events of the second round has passed all those of the first.
        for number in 1, 2:
            for fleet in world.fleets:
                act(fleet, number)
        control.wait_for(*(f"{fleet.name}-2" for fleet in world.fleets))
        for tenant in world.tenants:
            graphql, area, *_ = streams[tenant.name]
            graphql.wait_for(f"alarm-{tenant.name}-2", f"fence-{tenant.name}-2")
            area.wait_for(f"{tenant.name}-2")
            own = sum(map(len, table.SUBSCRIPTIONS.values()))
            until(lambda: graphql.answered() >= set(range(own)))  # noqa: B023
            for stream in streams[tenant.name]:
                # A refusal may repeat the names in its request, but has no contents of objects.
                for other in world.others(tenant):
                    shown = (other.secret, f"{other.name}-1")
                    assert not any(text in stream.heard() for text in shown), stream.heard()


@pytest.fixture(scope="module")
def figures(world: World) -> None:
    """Waits until each fleet has figures. The tests above run meanwhile."""
    for fleet in world.fleets:
        wait_for_figures(fleet)


@pytest.mark.usefixtures("figures")
def test_a_tenant_reads_its_own_objects_and_no_others(world: World) -> None:
    findings = []
    for name, calls in world.reads().items():
        for tenant in world.tenants:
            for call in [*calls, *world.filtered(name, calls[0])]:
                own = call.send(tenant, tenant)
                findings += world.leaks(tenant, call, own.text)
                if call in calls and not succeeds(own):
                    findings.append(f"{tenant.name} cannot read its own: {call} {own}")
                for other in world.others(tenant) if call.names_a_fleet else []:
                    findings += differences(call, tenant, other)
    expect_none(findings)


@pytest.mark.usefixtures("figures")
def test_the_same_requests_show_each_object_to_its_owner_and_to_the_provider(world: World) -> None:
    """Without this, the test above would also pass if the node had none of the objects."""
    findings = []
    for name, (call, *_) in world.reads().items():
        for tenant in world.tenants:
            for caller in tenant, world.provider:
                answer = call.send(caller, tenant)
                if call.names_a_fleet:
                    absent = call.send(caller, tenant.ghost())
                    is_shown = lasting(tenant.as_ghost(answer.text)) != lasting(absent.text)
                else:
                    is_shown = tenant.is_named_in(answer.text)
                if not (succeeds(answer) and is_shown):
                    findings.append(f"{name} shows {caller.name} no {tenant.name}: {answer}")
    expect_none(findings)


def test_a_tenant_cannot_withdraw_the_command_of_another(world: World) -> None:
    """Comes after the reads, because the audit log of a tenant repeats its requests."""
    for owner in world.fleets:
        command = owner.api.get(f"devices/van/commands?region={owner.region}")["data"][-1]["id"]
        for tenant in world.tenants:
            for query in "", f"?region={owner.region}":
                answer = tenant.api.call("POST", f"devices/van/commands/{command}/withdraw{query}")
                # No session keeps the command, so its owner comes too late.
                assert answer.status == (409 if tenant is owner else 404), answer


@pytest.mark.usefixtures("figures")
def test_no_change_by_a_tenant_reaches_the_objects_of_others(world: World) -> None:
    def state(fleet: Fleet) -> dict[str, str]:
        """The provider's lists have the objects of all, so it is asked for single ones."""
        firsts = [calls[0] for name, calls in world.reads().items() if name not in COUNTERS]
        return {str(call): lasting(call.send(fleet, fleet).text) for call in firsts
                if fleet.is_tenant or call.names_a_fleet}

    writes = {name: world.calls(name, requests) for name, requests in table.writes().items()}
    mutations = {field: world.graphql("Mutation", field, arguments)
                 for field, arguments in table.MUTATIONS.items()}
    tenant = world.tenants[0]
    for other in world.others(tenant):
        # The history gets the positions of the test above a moment later.
        other.api.report(other.region, "last", lat=10)
        until(lambda other=other: other.api.call(
            "GET", f"devices/last/track?region={other.region}").json.get("data"))
    before = {other.name: state(other) for other in world.others(tenant)}
    findings = []
    for calls in (writes | mutations).values():
        own = calls[0].send(tenant, tenant)
        if not succeeds(own):
            findings.append(f"{tenant.name} cannot change its own: {calls[0]} {own}")
        for call in calls:
            for other in world.others(tenant) if call.names_a_fleet else []:
                findings += differences(call, tenant, other)
        for call in calls[1:]:
            if not call.names_a_fleet:
                findings += world.leaks(tenant, call, call.send(tenant, tenant).text)
    for other in world.others(tenant):
        for call, text in state(other).items():
            lines = difflib.ndiff(before[other.name][call].split(","), text.split(","))
            if changed := [line for line in lines if line[0] in "+-"]:
                findings.append(f"{call} of {other.name} has changed: {changed}")
    expect_none(findings)
