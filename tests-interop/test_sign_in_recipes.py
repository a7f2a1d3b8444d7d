"""Signing in with the recipes of the docs, and with the peculiarities of other products."""

import socket
import tomllib
import urllib.parse
from contextlib import contextmanager

import pytest
from company_servers import BASE, Directory, group, person
from company_stand_ins import ClaimProvider, active_directory
from plain_node import until
from recipes import recipe, serving, with_value
from tenant_fleet import provider_of_node

DASHBOARD = "https://fleet.example/"
CLIENT = f'client_id = "meridian"\nredirect_urls = ["{DASHBOARD}"]\n'
ADDRESS = "desk@example.com"
VERIFIED = {"email": ADDRESS, "email_verified": True}
NAMED = {"preferred_username": ADDRESS}
# Made by the reference library of Argon2, with the sizes and the cost of mosquitto 2.1.
LONG_SALT_HASH = (
    "$argon2id$v=19$m=47104,t=1,p=1$"
    "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+Pw$"
    "sVjNk9duRYzDR/+GrCgKqoExPftHGv/lC2BLZsNqeWvl52ROPD+9qdAssLN6ZtjiWMiXMgK67VNPKWeV8YKSVw")


@pytest.fixture(scope="module")
def provider(tmp_path_factory):
    provider = ClaimProvider(tmp_path_factory.mktemp("provider"))
    with serving(provider.answer) as provider.origin:
        yield provider


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = Directory(tmp_path_factory.mktemp("slapd"))
    yield directory
    directory.kill()


@contextmanager
def node_with(folder, provider, block):
    provider.issuer = tomllib.loads(block)["auth"]["oidc"]["issuer"]
    assert provider.issuer.startswith(provider.origin)
    with provider_of_node(folder, block + CLIENT) as api:
        yield api


def outcome(status, answer):
    return (answer["user"], answer["role"]) if status == 200 else (status, answer["detail"])


def by_claims(api, provider, user_info, **claims_by_scope):
    """The ID token has the claims of those scopes for which the node asks."""
    begun = api.done("POST", "session/oidc", {"redirect_url": DASHBOARD})
    asked = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(begun["url"]).query))
    provider.claims, provider.user_info = {"nonce": asked["nonce"]}, user_info
    for scope in asked["scope"].split():
        provider.claims |= claims_by_scope.get(scope, {})
    code = {"code": "a", "state": begun["state"], "verifier": begun["verifier"],
            "redirect_url": DASHBOARD}
    return outcome(*api.node.call("POST", "/api/v1/session/oidc/code", code))


def by_password(api, name, password=None):
    login = {"username": name, "password": password or f"{name}-password"}
    return outcome(*api.node.call("POST", "/api/v1/session", login))


def logged(api, *words):
    def lines():
        return (api.node.folder / "log").read_text().splitlines()

    return until(lambda: any(all(word in line for word in words) for line in lines()))


@pytest.mark.parametrize(("heading", "claims"), [
    ("Entra ID", {"profile": NAMED, "openid": {"roles": ["Fleet.Dispatch"]}}),
    ("Okta", {"profile": NAMED, "groups": {"groups": ["Everyone", "Dispatch"]}}),
    ("Auth0", {"email": VERIFIED, "openid": {"https://fleet.example/roles": ["Dispatch"]}}),
    ("Keycloak", {"profile": NAMED, "openid": {"groups": ["/Fleet/Dispatch"]}}),
])
def test_a_recipe_gives_the_role(tmp_path, provider, heading, claims):
    with node_with(tmp_path, provider, recipe("sign-in", heading, provider.origin)) as api:
        assert by_claims(api, provider, {}, **claims) == (f"oidc:{ADDRESS}", "dispatcher")


def test_google_gives_roles_by_verified_address_and_by_domain(tmp_path, provider):
    with node_with(tmp_path, provider, recipe("sign-in", "Google", provider.origin)) as api:
        def sign_in(**claims):
            return by_claims(api, provider, {}, email=VERIFIED | claims)

        assert sign_in(hd="example.com") == (f"oidc:{ADDRESS}", "dispatcher")
        assert sign_in(hd="example.com", email="a@example.com") == ("oidc:a@example.com", "viewer")
        assert sign_in(hd="example.com", email_verified=False) == ("oidc:17", "viewer")
        assert sign_in(email="private@example.com")[0] == 403


def test_active_directory_has_nested_groups_and_disabled_accounts(tmp_path):
    (tmp_path / "ldap-password").write_text("password")
    with active_directory(tmp_path) as url:
        block = with_value(recipe("sign-in", "Active Directory", ""), "url", [url])
        with provider_of_node(tmp_path, with_value(block, "ca", "ca.pem")) as api:
            assert by_password(api, "desk", "password") == ("ldap:desk", "dispatcher")
            assert by_password(api, "desk", "wrong")[0] == 401
            assert by_password(api, "disabled", "password")[0] == 401


def test_an_address_that_is_not_verified_gives_no_role(tmp_path, provider):
    block = with_value(recipe("sign-in", "Google", provider.origin), "groups_claim", "email")
    with node_with(tmp_path, provider, block) as api:
        for mark in ({"email_verified": False}, {}):
            assert by_claims(api, provider, {}, email={"email": ADDRESS} | mark)[0] == 403


def test_directory_servers_that_are_silent_or_refuse_are_passed(tmp_path, directory):
    with (socket.create_server(("127.0.0.1", 0), backlog=0) as full,
          # With a full queue, the system answers no further connection.
          socket.create_connection(full.getsockname()),
          socket.create_server(("127.0.0.1", 0)) as hanging, socket.socket() as closed):
        closed.bind(("127.0.0.1", 0))
        urls = [f"ldap://127.0.0.1:{one.getsockname()[1]}" for one in (full, hanging, closed)]
        block = directory.configuration("", 'timeout = "30s"')
        with provider_of_node(tmp_path, with_value(block, "url", [*urls, directory.url])) as api:
            assert by_password(api, "bob") == ("ldap:bob", "admin")
            with hanging.accept()[0] as left, left.makefile("rb") as stream:
                left.settimeout(60)
                assert stream.read(), "the node has asked for StartTLS, and then closed"


class TestOneNode:
    @pytest.fixture(scope="class")
    @classmethod
    def api(cls, tmp_path_factory, provider, directory):
        spelled = rf"'CN=S\C3\BCd\, night, OU=groups, {BASE}' = 'operator',"
        ldap = directory.configuration(directory.url, 'timeout = "30s"')
        ldap = ldap.replace("roles = {", "roles = {" + spelled)
        oidc = f'[auth.oidc]\nissuer = "{provider.origin}"\nroles.desk = "dispatcher"\n'
        with node_with(tmp_path_factory.mktemp("node"), provider, ldap + oidc) as api:
            yield api

    def test_too_many_groups_of_entra_id_are_named_as_the_cause(self, api, provider):
        overage = {"_claim_names": {"groups": "src1"},
                   "_claim_sources": {"src1": {"endpoint": f"{provider.origin}/graph"}}}
        for user_info in ({}, None):
            status, detail = by_claims(api, provider, user_info, openid=NAMED | overage)
            assert status == 403 and 'groups_claim = "roles"' in detail
        assert by_claims(api, provider, {}, openid=NAMED | {"groups": ["canteen"]})[0] == 403
        assert logged(api, ADDRESS, "preferred_username", "canteen")

    def test_ad_fs_needs_no_user_info_if_the_token_has_groups(self, api, provider):
        user = by_claims(api, provider, None, openid={"groups": "desk"})
        assert user == ("oidc:17", "dispatcher")
        assert "auth.oidc" not in api.call("GET", "nodes").text
        status, detail = by_claims(api, provider, None, openid=NAMED)
        assert status == 503 and "auth.oidc.groups_claim" in detail

    def test_a_group_counts_in_each_spelling_and_others_are_logged(self, api, directory):
        for name, member in [(r"Süd\, night", "eve"), ("Canteen", "guest")]:
            directory.change(f"dn: {group(name)}\nobjectClass: groupOfNames\n"
                             f"member: {person(member)}\n")
        assert by_password(api, "eve") == ("ldap:eve", "operator")
        assert by_password(api, "guest")[0] == 403
        assert logged(api, "ldap:guest", group("Canteen"))

    def test_a_password_that_must_be_changed_is_refused(self, api, directory):
        directory.change(f"dn: cn=policy,{BASE}\nobjectClass: device\nobjectClass: pwdPolicy\n"
                         "pwdAttribute: userPassword\npwdMustChange: TRUE\n")
        change = f"dn: {person('ann')}\nchangetype: modify\n"
        directory.change(f"{change}add: pwdPolicySubentry\npwdPolicySubentry: cn=policy,{BASE}\n"
                         "-\nadd: pwdReset\npwdReset: TRUE\n")
        assert by_password(api, "ann")[0] == 401
        assert logged(api, "the user must change it")
        directory.change(f"{change}delete: pwdReset\n")
        assert by_password(api, "ann") == ("ldap:ann", "dispatcher")

    def test_a_hash_of_mosquitto_with_a_long_salt_is_taken(self, api):
        api.done("PUT", "users/moved", {"password_hash": LONG_SALT_HASH, "role": "viewer"})
        assert by_password(api, "moved", "the password") == ("moved", "viewer")
        assert by_password(api, "moved", "another password")[0] == 401
