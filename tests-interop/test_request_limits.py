"""The memory of requests and of access rules, and the checks of trials, mutations and passwords."""

import json
import os
import select
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from fleet_api import yard
from plain_node import configured, until
from request_memory import MIB, PUT_FENCES, costly_bodies, peak
from tenant_fleet import NOT_AUTHORIZED, WAIT_S, Api, Client, add_user, provider_of_node
from tenant_streams import Subscriptions


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    limits = '[limits]\nmax_retained_bytes_per_tenant = "100KB"'
    with provider_of_node(tmp_path_factory.mktemp("request-limits"), limits) as api:
        api.done("PUT", "tenants/acme",
                 {"regions": ["acme:hel", "acme:oulu"], "limits": {"fences": 3}})
        api.done("PUT", "tenants/zeta", {"regions": ["zeta:hel", "zeta:oulu"]})
        yield api


def program(provider: Api, name: str, role: str = "admin", **more: Any) -> Api:
    token = provider.done("POST", "tokens", {"name": name, "role": role} | more)
    return Api(provider.node, token["token"])


def collection(*features: Any) -> dict[str, Any]:
    return {"type": "FeatureCollection", "features": features}


def test_short_rows_need_little_memory(provider: Api) -> None:
    body = "\n".join(["device", *(f"d{at}" for at in range(40_000)), "d7"]).encode()
    with peak(provider.node) as growth:
        answer = provider.done("POST", "vehicles?dry_run=true", body)
    assert growth.bytes < 5 * len(body) + 8 * MIB
    (mistake,) = answer["preview"]["mistakes"]
    assert (answer["added"], mistake["line"], mistake["first_line"]) == (40_000, 40_002, 9)


def test_all_users_and_tokens_of_a_tenant_have_one_share_of_retained_bytes(provider: Api) -> None:
    def retain(api: Api, topic: str, size: int = 40_000) -> int:
        message = {"topic": f"tenants/{topic}", "qos": 1, "retain": True, "payload": "x" * size}
        return api.call("POST", "publish", message).status

    acme, zeta = program(provider, "acme:retains"), program(provider, "zeta:retains")
    add_user(acme, "sensor")
    with Client(provider.node, "sensor@acme") as sensor:
        assert retain(acme, "acme/a") == retain(acme, "acme/small", 1) == 204
        assert sensor.publish("tenants/acme/b", "x" * 40_000, retain=True) < 0x80
        assert sensor.publish("tenants/acme/c", "x" * 40_000, retain=True) == 0x97
        assert retain(acme, "acme/c") == retain(acme, "acme/small") == 429
        assert retain(acme, "acme/a") == retain(zeta, "zeta/a") == 204
        assert retain(acme, "acme/b", 0) == 204
        # Only the next count of the shards finds the room, and it must find the other messages.
        until(lambda: retain(acme, "acme/c") == 204)
        assert retain(acme, "acme/d") == 429


def test_connections_share_their_rules_and_one_client_has_a_limit(provider: Api) -> None:
    zeta = program(provider, "zeta:rules")
    rules = [{"publish": [f"tenants/zeta/{rule}/{at}" for at in range(200)]} for rule in range(100)]
    rules += [{"clients": [f"c{at}"], "publish": [f"tenants/zeta/c{at}"]} for at in range(60)]
    rules += [{"effect": "deny", "publish": ["tenants/zeta/7/+"]}]
    zeta.done("POST", "accounts?deny_others=true", {"rules": rules})
    add_user(zeta, "van")
    with ExitStack() as clients:
        first = clients.enter_context(Client(zeta.node, "van@zeta", "c0"))
        with peak(zeta.node) as growth:
            for at in range(1, 60):
                assert clients.enter_context(Client(zeta.node, "van@zeta", f"c{at}")).code == 0
        assert growth.bytes < 24 * MIB
        for topic, is_allowed in {"99/199": True, "c0": True, "c1": False, "7/1": False}.items():
            assert (first.publish(f"tenants/zeta/{topic}", "") != NOT_AUTHORIZED) == is_allowed
    refused = zeta.call("PUT", "access-rules/a", {"publish": [f"%c/{at}" for at in range(501)]})
    assert refused.status == 409 and "the limit is 500" in refused.text
    rules = [{"clients": [f"*-{at}"], "publish": ["tenants/zeta/a"]} for at in range(251)]
    refused = zeta.call("POST", "accounts", {"rules": rules})
    assert refused.status == 409 and "the limit is 250" in refused.text


@pytest.mark.parametrize("cause", ["rule", "password", "removal"])
def test_a_change_of_a_tenant_disconnects_its_idle_client(provider: Api, cause: str) -> None:
    acme, user = program(provider, f"acme:idle-{cause}"), f"idle-{cause}"
    add_user(acme, user)
    binding = {"effect": "bind", "users": [user], "clients": ["another-id"]}
    change = {"rule": ("PUT", "access-rules/idle", binding),
              "password": ("PUT", f"users/{user}", {"password": "secret-2"}),
              "removal": ("DELETE", f"users/{user}")}[cause]
    # Waits for a check of the connections. A pending check of all tenants would hide a fault.
    add_user(acme, f"{user}-first")
    with Client(acme.node, f"{user}-first@acme") as first:
        acme.done("PUT", f"users/{user}-first", {"password": "secret-2"})
        until(lambda: first.end_code)
    with Client(acme.node, f"{user}@acme", user) as client:
        assert client.code == 0
        acme.done(*change)
        assert until(lambda: client.end_code) == NOT_AUTHORIZED


def test_a_request_needs_at_most_five_times_its_size(provider: Api) -> None:
    acme = program(provider, "acme:memory")
    for name, (call, body, words) in costly_bodies(2 * MIB).items():
        with peak(acme.node) as growth:
            answer = acme.call(*call.split(), body)
        assert growth.bytes < 5 * len(body) + 16 * MIB, name
        assert words in answer.text, name


def test_a_message_on_a_websocket_needs_no_more(provider: Api) -> None:
    _, body, _ = costly_bodies(2 * MIB)["fences in a variable"]
    with closing(Subscriptions(provider, [])) as stream:
        for kind, words in (b"subscribe", "expected"), (b"ping", "262144 bytes"):
            text = b'{"type":"%s","id":"a","payload":%s}' % (kind, body)
            with peak(provider.node) as growth:
                stream.socket.sendall(struct.pack(">BBQI", 0x81, 0xFF, len(text), 0) + text)
                stream.wait_for(words)
            assert growth.bytes < 5 * len(text) + 16 * MIB


def test_stalled_uploads_hold_only_their_bytes_in_the_share_of_their_tenant(provider: Api) -> None:
    acme, zeta = program(provider, "acme:slow"), program(provider, "zeta:quick")
    trial = ("POST", "fences?dry_run=true", json.dumps(collection()).encode().ljust(MIB))
    with ExitStack() as stack:
        address = ("127.0.0.1", acme.node.http)
        uploads = [stack.enter_context(socket.create_connection(address)) for _ in range(4)]
        for upload in uploads:
            upload.sendall(f"POST /api/v1/fences HTTP/1.1\r\nAuthorization: Bearer {acme.token}\r\n"
                           f"Host: localhost\r\nContent-Length: {64 * MIB}\r\n\r\n".encode())
        acme.done(*trial)
        for upload in uploads:
            upload.sendall(bytes(17 * MIB))
        answer = select.select(uploads, [], [], WAIT_S)[0][0].recv(4096)
        assert b" 429 " in answer and b"64 MiB" in answer
        zeta.done(*trial)
    until(lambda: acme.call(*trial).status == 200)


def test_a_trial_of_fences_is_refused_like_the_change(provider: Api) -> None:
    desk = program(provider, "acme:desk", "dispatcher", regions=["acme:hel"])
    four = [yard(regions=["acme:hel"]) | {"id": at} for at in range(4)]
    for file, status in (collection(yard(regions=["acme:oulu"])), 403), (collection(*four), 409):
        for method in "POST", "PUT":
            real = desk.call(method, "fences", file)
            assert real.status == status
            assert desk.call(method, "fences?dry_run=true", file) == real


def test_a_trial_compares_devices_with_kept_moved_and_new_fences(provider: Api) -> None:
    def circles(**longitudes: float) -> dict[str, Any]:
        return collection(*(
            yard() | {"id": name, "geometry": {"type": "Point", "coordinates": [lon, 60]}}
            for name, lon in longitudes.items()))

    provider.done("PUT", "tenants/try", {"regions": ["try:hel"]})
    admin = program(provider, "try:admin")
    admin.done("POST", "fences", circles(kept=180, moved=180, same=180))
    admin.report("try:hel", "ship", lon=-179.9999)
    for method, left in ("POST", ["try:moved"]), ("PUT", ["try:kept", "try:moved"]):
        file = circles(same=180, new=179.9999, moved=25, far=26)
        (ship,) = admin.done(method, "fences?dry_run=true", file)["dry_run"]["devices"]
        assert (ship["enters"], ship["leaves"]) == (["try:new"], left)


def test_a_warning_does_not_tell_which_groups_other_regions_have(provider: Api) -> None:
    for town in "hel", "oulu":
        provider.done("PUT", f"vehicles/{town}-1?region=acme:{town}", {"group": town})
    desk = program(provider, "acme:groups", "dispatcher", regions=["acme:hel"])
    file = collection(yard(regions=["acme:hel"], vehicle_groups=["hel", "none", "oulu"]))
    warnings = desk.done("POST", "fences?dry_run=true", file)["warnings"]
    assert [warning.split('"')[1] for warning in warnings] == ["none", "oulu"]


def test_a_websocket_changes_nothing_after_its_token_is_revoked(provider: Api) -> None:
    with closing(Subscriptions(program(provider, "zeta:gone"), [])) as stream:
        def put(name: str) -> int:
            payload = {"query": PUT_FENCES, "variables": {"c": collection(yard() | {"id": name})}}
            stream.send({"type": "subscribe", "id": name, "payload": payload})
            stream.wait_for(f'"complete","id":"{name}"')
            return provider.call("GET", f"fences/zeta:{name}").status

        assert put("before") == 200
        provider.done("DELETE", "tokens/zeta:gone")
        assert put("after") == 404


def test_each_change_in_graphql_counts_for_the_rate_of_a_token(provider: Api) -> None:
    change = 'put_fences(collection: {type: "FeatureCollection", features: [$f]}) { fences }'
    changes = " ".join(f"a{at}: {change}" for at in range(40))
    request = {"query": f"mutation($f: JSON) {{ {changes} }}", "variables": {"f": yard()}}
    answer = program(provider, "zeta:rate", requests_per_s=1).done("POST", "graphql", request)
    assert {error["extensions"]["status"] for error in answer.get("errors", [])} == {429}
    assert provider.get("fences/zeta:yard")["geometry"] == yard()["geometry"]


def command(folder: Path, line: str, password: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run([os.environ["MERIDIAN_BIN"], *line.split()], cwd=folder, input=password,
                          capture_output=True, text=True, check=False)


def test_only_a_new_password_of_a_role_has_a_minimum_length(provider: Api, tmp_path: Path) -> None:
    short = {"password": "ä" * 7}
    provider.done("PUT", "users/old", short)
    provider.done("PUT", "users/old", {"role": "viewer"})
    for call in [("PUT", "users/new", short | {"role": "viewer"}), ("PUT", "users/old", short),
                 ("POST", "users", b"user,password,role\nnew,1234567,viewer"),
                 ("POST", "users", b"user,password\nold,1234567")]:
        answer = provider.call(*call)
        assert answer.status == 422 and "8 characters" in answer.text, call
    Api(provider.node, "").done("POST", "session", {"username": "old"} | short)
    for password, code in ("1234567", 1), ("12345678", 0):
        assert command(tmp_path, "user add ann --role viewer", password).returncode == code


def test_regions_that_do_not_hold_over_mqtt_get_a_warning(provider: Api, tmp_path: Path) -> None:
    viewer = {"password": "long enough", "role": "viewer", "regions": ["acme:hel"]}
    for topics, is_open in (None, True), ("geo/acme:hel/#", False), ("#", True):
        if topics:
            provider.done("PUT", "access-rules/acme:all?deny_others=true", {"subscribe": [topics]})
        assert ("MQTT" in provider.call("PUT", "users/eve@acme", viewer).text) == is_open
    command(tmp_path, "user add eve", "long enough")
    assert "over MQTT" in command(tmp_path, "user role eve viewer --region hel").stderr
    configured(tmp_path, '[auth]\nusers_file = "users.toml"')
    checked = command(tmp_path, "config check meridian.toml")
    assert checked.returncode == 0 and "over MQTT" in checked.stdout + checked.stderr
