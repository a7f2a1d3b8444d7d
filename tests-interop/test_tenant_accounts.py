"""Tenants themselves, and their users, tokens and access rules."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from plain_node import running, until
from tenant_fleet import (
    NOT_AUTHORIZED,
    Api,
    Client,
    add_tenant,
    add_user,
    provider_of_node,
    sign_in,
)

# The MD5 hash of `secret-1`, which costs no time.
HASH = "$md5$prefix$$WSbtEEk+YTE3II4dU2DY8w=="


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with provider_of_node(tmp_path_factory.mktemp("tenant-accounts")) as api:
        yield api


def names(api: Api, path: str, key: str = "name") -> list[str]:
    return [one[key] for one in api.get(path)["data"]]


def command(api: Api, *arguments: str) -> Any:
    environment = os.environ | {"MERIDIAN_API": api.node.url, "MERIDIAN_API_TOKEN": api.token}
    line = [os.environ["MERIDIAN_BIN"], *arguments, "--json"]
    done = subprocess.run(line, env=environment,
                          capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_an_admin_of_a_tenant_manages_only_its_own_accounts(provider: Api) -> None:
    acme = add_tenant(provider, "acme", "acme:hel", users=4)
    provider.done("PUT", "tenants/zeta", {"regions": ["zeta:hel"]})
    for name, tenant in [("old-truck", "acme"), ("van", "zeta"), ("own", "")]:
        provider.done("PUT", f"users/{name}", {"password_hash": HASH, "tenant": tenant})
    session = acme.get("session")
    assert (session["tenant"], session["regions"]) == ("acme", ["acme:hel"])

    imported = {"users": [{"name": name, "password_hash": HASH} for name in ("van", "x@zeta")]}
    assert acme.done("POST", "accounts", imported)["users"]["added"] == 2
    assert names(acme, "users") == ["admin@acme", "old-truck", "van@acme", "x@zeta@acme"]
    assert names(provider, "users?tenant=zeta") == ["van"]
    viewer = {"role": "viewer", "regions": ["zeta:hel"]}
    for method, path, body, status in [
        ("PUT", "users/fifth", {"password_hash": HASH}, 409),
        ("PUT", "users/old-truck", {"tenant": "zeta"}, 422),
        ("PUT", "users/van", viewer, 422),
        ("DELETE", "users/old-truck", None, 403),
        ("DELETE", "users/own", None, 404),
        ("POST", "tokens", viewer | {"name": "erp"}, 422),
        ("POST", "tokens", {"name": "zeta:erp", "role": "viewer"}, 422),
        ("PUT", "access-rules/all", {"publish": ["#"]}, 409),
        ("GET", "tenants/zeta", None, 404),
        ("PUT", "tenants/acme", {"limits": {}}, 403),
    ]:
        assert acme.call(method, path, body).status == status, (method, path)
    assert acme.done("PUT", "users/old-truck", {"tenant": ""})["tenant"] == "acme"
    assert provider.call("PUT", "users/old-truck", {"tenant": ""}).status == 409

    token = acme.done("POST", "tokens", {"name": "erp", "role": "admin"})
    provider.done("POST", "tokens", {"name": "erp", "role": "viewer", "tenant": "zeta"})
    assert names(Api(acme.node, token["token"]), "tokens") == ["acme:erp"]
    rule = acme.done("PUT", "access-rules/a?deny_others=true", {"publish": ["tenants/acme/a"]})
    assert (rule["id"], rule["tenant"]) == ("acme:a", "acme")
    with Client(acme.node, "old-truck") as truck, Client(acme.node, "van") as van:
        assert truck.publish("tenants/acme/a", "") < 0x80
        assert truck.publish("tenants/acme/b", "") == NOT_AUTHORIZED
        assert van.publish("tenants/zeta/b", "") < 0x80
        provider.done("PUT", "tenants/zeta", {"suspended": True})
        assert until(lambda: van.end_code) == NOT_AUTHORIZED
    with Client(acme.node, "van") as van:
        assert van.code == NOT_AUTHORIZED
    assert names(acme, "tenants") == ["acme"]
    assert set(names(acme, "audit", "user")) == {"admin@acme"}


def test_a_tenant_keeps_its_name_and_its_regions_for_good(provider: Api) -> None:
    provider.done("PUT", "users/ann@kilo", {"password_hash": HASH, "role": "viewer"})
    ann = sign_in(provider.node, "ann@kilo")
    assert provider.call("PUT", "tenants/kilo", {}).status == 409
    command(provider, "tenant", "add", "kilo", "--adopt", "--region", "kilo:a",
            "--limit", "fences=3", "--limit", "users=9")
    saved = command(provider, "tenant", "set", "kilo", "--region", "kilo:b",
                    "--limit", "users=none")
    assert (saved["regions"], saved["limits"]) == (["kilo:a", "kilo:b"], {"fences": 3})
    assert ann.get("session")["regions"] == ["kilo:a", "kilo:b"]
    for regions, status in [(["kilo:a"], 409), (["kilo:a", "kilo:b", "hel"], 422),
                            (["kilo:a", "kilo:b", "lima:a"], 422)]:
        assert provider.call("PUT", "tenants/kilo", {"regions": regions}).status == status
    assert provider.call("PUT", "tenants/Kilo", {}).status == 422
    provider.done("PUT", "tenants/kilo", {"suspended": True})
    assert ann.call("GET", "session").status == 403
    assert provider.call("DELETE", "tenants/kilo").status == 409
    provider.done("DELETE", "users/ann@kilo")
    provider.done("DELETE", "tenants/kilo")
    assert "kilo" not in names(provider, "tenants")
    assert provider.call("PUT", "tenants/kilo", {}).status == 409
    assert provider.call("PUT", "users/ann@kilo", {"password_hash": HASH}).status == 409


def test_the_cluster_keeps_an_admin_of_its_own(tmp_path: Path) -> None:
    with running(tmp_path, '[geo]\ndevice_scope = "region"\n') as node:
        assert Api(node, "").call("PUT", "tenants/acme", {}).status == 409
        add_user(Api(node, ""), "root@corp", role="admin")
        root = sign_in(node, "root@corp")
        saved = root.done("PUT", "tenants/acme", {"regions": ["south"]})
        assert saved["regions"] == ["acme", "south"]
        assert "allow_anonymous" in saved["warnings"][0]
        assert root.get("tenants/acme")["regions"] == ["acme", "south"]
        root.done("PUT", "users/admin@acme", {"password_hash": HASH, "role": "admin"})
        root.done("POST", "tokens", {"name": "acme:erp", "role": "admin"})
        root.report("west", "van")
        until(lambda: root.get("devices")["data"])
        for method, path, body in [
            ("PUT", "tenants/west", {}),
            ("DELETE", "users/root@corp", None),
            ("PUT", "users/root@corp", {"tenant": "acme"}),
            ("PUT", "tenants/corp?adopt=true", {}),
            ("PUT", "tenants/south", {}),
            ("PUT", "tenants/zeta", {"regions": ["south"]}),
            ("PUT", "tenants/zeta", {"regions": ["acme"]}),
        ]:
            assert root.call(method, path, body).status == 409, (method, path, body)


def test_users_of_the_cluster_end_the_notice_that_no_client_can_connect(tmp_path: Path) -> None:
    with provider_of_node(tmp_path) as provider:
        assert "auth.allow_anonymous" in provider.call("GET", "problems").text
        add_user(provider, "van")
        assert "auth.allow_anonymous" not in provider.call("GET", "problems").text
        assert "auth.allow_anonymous" not in provider.call("GET", "config").text
