"""Signing in with a real OpenID Connect provider, and with a real LDAP server."""

import base64
import json
import os
import re
import socket
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager

import pytest
from company_servers import (
    BASE,
    CLIENT_SECRET,
    SERVICE_PASSWORD,
    Directory,
    Provider,
    group,
    person,
)
from conftest import configure, free_port
from fleet_api import WAIT_S, until, yard
from playwright.sync_api import expect

# No test opens this address.
DASHBOARD = "https://fleet.example/"
TOKEN = "the-token-of-the-tests-of-company-sign-in"
WRONG = "the user name, the password or the token is wrong"


def ask(node, path, body=None, token=None, basic=None, method=None):
    """Returns the status and the JSON of the answer."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    if basic:
        headers["Authorization"] = f"Basic {base64.b64encode(basic.encode()).decode()}"
    data = None if body is None else json.dumps(body).encode()
    url = f"http://127.0.0.1:{node.http}/api/v1/{path}"
    try:
        answer = urllib.request.urlopen(
            urllib.request.Request(url, data, headers, method=method), timeout=WAIT_S)
    except urllib.error.HTTPError as problem:
        answer = problem
    with answer:
        return answer.status, json.loads(answer.read() or "null")


def rights(answer):
    status, session = answer
    assert status == 200, session
    return session["user"], session["role"], session["regions"]


def problems(node):
    return json.dumps(ask(node, "nodes", token=TOKEN)[1])


@contextmanager
def started(nodes):
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        yield nodes
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def add(node, text):
    with open(node.folder / "meridian.toml", "a") as file:
        file.write(text)
    return node


@pytest.fixture(scope="module")
def provider(tmp_path_factory):
    provider = Provider(tmp_path_factory.mktemp("provider"))
    try:
        provider.register(DASHBOARD)
        yield provider
    finally:
        provider.kill()


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = Directory(tmp_path_factory.mktemp("slapd"))
    yield directory
    directory.kill()


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, provider, directory):
    """A cluster of two nodes, and a local viewer. The first node uses StartTLS and searches for
    groups. The second one uses ldaps and memberOf."""
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    ways = [(directory.url, f'group_base = "ou=groups,{BASE}"'), (directory.tls_url, "")]
    nodes = []
    for number, (seed, (url, groups)) in enumerate(zip(seeds, ways, strict=True), 1):
        node = configure(tmp_path_factory.mktemp("node"))
        for command in [["add", "local"], ["role", "local", "viewer"]]:
            subprocess.run([os.environ["MERIDIAN_BIN"], "user", *command, "--file", "users.toml"],
                           cwd=node.folder, input=b"secret-1\n", check=True, capture_output=True)
        file = node.folder / "meridian.toml"
        file.write_text(file.read_text().replace("[node]", f"[node]\nid = {number}"))
        add(node, f'[cluster]\nname = "test"\nbind = "{seed}"\nseeds = {json.dumps(seeds)}\n'
                  f'bootstrap = ["{seeds[0]}"]\nreplication = 1\n'
                  f'[auth]\nusers_file = "users.toml"\napi_token = "{TOKEN}"\n')
        add(node, provider.configuration(DASHBOARD))
        more = f'{groups}\nrecheck = "1s"\ntimeout = "30s"'
        nodes.append(add(node, directory.configuration(url, more)))
    with started(nodes):
        for node in nodes:
            until(lambda node=node: ask(node, "session", basic="local:x")[0] == 401)
            until(lambda node=node: ask(node, "session", {"token": TOKEN})[0] == 200)
        yield nodes


def code_of(node, provider, user, change=lambda url: url):
    """Begins a sign-in, and returns the body that finishes it."""
    status, begun = ask(node, "session/oidc", {"redirect_url": DASHBOARD})
    assert status == 200, begun
    back = provider.visit(change(begun["url"]), user)
    assert back["state"] == begun["state"]
    return {"code": back["code"], "state": back["state"], "verifier": begun["verifier"],
            "redirect_url": DASHBOARD}


def sign_in(node, provider, user):
    return ask(node, "session/oidc/code", code_of(node, provider, user))


def on_all(nodes, token, status):
    for node in nodes:
        until(lambda node=node: ask(node, "session", token=token)[0] == status)


def test_another_node_finishes_a_sign_in_and_groups_give_the_rights(nodes, provider):
    first, second = nodes
    code = code_of(first, provider, "ann")
    answer = ask(second, "session/oidc/code", code)
    assert rights(answer) == ("oidc:ann", "dispatcher", ["hel", "oulu"])
    token = answer[1]["token"]
    on_all(nodes, token, 200)
    assert ask(first, "audit", token=token)[0] == 403
    assert ask(first, "fences/yard", yard(regions=["hel"]), token, method="PUT")[0] < 300
    assert "oidc:ann" in [entry["user"] for entry in ask(first, "audit", token=TOKEN)[1]["data"]]
    assert ask(first, "session/oidc/code", code)[0] == 401, "a code counts once"
    assert ask(first, "session", token=token, method="DELETE")[0] == 204
    on_all(nodes, token, 401)

    provider.set(groupsInToken=True)
    assert rights(sign_in(first, provider, "bob")) == ("oidc:bob", "admin", None)
    assert rights(sign_in(first, provider, "local")) == ("oidc:local", "dispatcher", [])
    status, problem = sign_in(first, provider, "guest")
    assert status == 403 and "auth.oidc.roles" in problem["detail"]

    shown = ask(first, "config", token=TOKEN)[1]
    assert shown["auth"]["oidc"]["client_secret"] == "***"
    texts = json.dumps(shown) + "".join((node.folder / "log").read_text() for node in nodes)
    for secret in (token, code["code"], code["verifier"], CLIENT_SECRET, SERVICE_PASSWORD):
        assert secret not in texts


def test_a_code_counts_only_for_the_sign_in_that_has_asked_for_it(nodes, provider):
    node = nodes[0]
    status, problem = ask(node, "session/oidc", {"redirect_url": "https://other.example/"})
    assert (status, problem["field"]) == (422, "/redirect_url")
    own, other = (code_of(node, provider, "ann") for _ in range(2))
    assert ask(node, "session/oidc/code", own | {"state": other["state"]})[0] == 401
    assert ask(node, "session/oidc/code", own | {"code": other["code"]})[0] == 401
    other_nonce = code_of(node, provider, "ann", lambda url: re.sub("nonce=", "nonce=x", url))
    assert ask(node, "session/oidc/code", other_nonce)[0] == 401
    assert ask(node, "session/oidc/code", own)[0] == 200
    assert "[auth.oidc]" not in problems(node)


def test_a_new_key_counts_at_once_and_a_withdrawn_one_ends_its_sessions(nodes, provider):
    tokens = []
    for kids in (["a", "b"], ["b", "a"], ["c", "b"]):
        provider.set(kids=kids)
        status, session = sign_in(nodes[0], provider, "ann")
        assert status == 200, session
        tokens.append(session["token"])
        on_all(nodes, session["token"], 200)
    on_all(nodes, tokens[0], 401)
    on_all(nodes, tokens[1], 200)


def test_the_directory_proves_the_form_basic_and_the_commands(nodes):
    for node in nodes:
        ann = ("ldap:ann", "dispatcher", ["hel"])
        assert rights(ask(node, "session", {"username": "ANN", "password": "ann-password"})) == ann
        assert rights(ask(node, "session", basic="bob:bob-password")) == ("ldap:bob", "admin", None)
        odd = ask(node, "session", basic="o(dd)*:o(dd)*-password")
        assert rights(odd) == ("ldap:o(dd)*", "dispatcher", [])
        assert ask(node, "session", basic="guest:guest-password")[0] == 403
        for wrong in ("ann:", "ann:\0", "ann:x", "an*:ann-password", "ann)(uid=*:ann-password",
                      "unknown:x", ":x", "local:local-password"):
            status, problem = ask(node, "session", basic=wrong)
            assert (status, problem["detail"]) == (401, WRONG), wrong
        assert rights(ask(node, "session", basic="local:secret-1")) == ("local", "viewer", None)
        assert "ann-password" not in (node.folder / "log").read_text()
    environment = os.environ | {"MERIDIAN_API": f"http://127.0.0.1:{nodes[0].http}",
                                "MERIDIAN_PASSWORD": "bob-password"}
    subprocess.run([os.environ["MERIDIAN_BIN"], "audit", "--api-user", "bob"], env=environment,
                   check=True)


def test_wrong_passwords_are_limited_for_each_spelling_of_a_name(nodes):
    node = nodes[0]
    assert ask(node, "session", basic="eve:eve-password")[0] == 200
    # The directory takes the wide letter for an ordinary one.
    for name in ("eve", "EVE", " eve", "\uff45ve", "ev\uff45"):
        assert ask(node, "session", basic=f"{name}:x")[0] == 401
    status, problem = ask(node, "session", basic="eve:eve-password")
    assert status == 429 and "try again in" in problem["detail"]
    assert ask(node, "session", basic="bob:bob-password")[0] == 200


def test_a_session_follows_the_directory(nodes, directory):
    credentials = {"username": "leaver", "password": "leaver-password"}
    token = ask(nodes[0], "session", credentials)[1]["token"]
    on_all(nodes, token, 200)
    directory.kill()
    try:
        on_all(nodes, token, 503)
        status, problem = ask(nodes[0], "session", credentials)
        assert status == 503 and "sign in as a local user" in problem["detail"]
        assert directory.url in problems(nodes[0])
        assert ask(nodes[0], "session", basic="local:secret-1")[0] == 200
    finally:
        directory.start()
    on_all(nodes, token, 200)
    assert directory.url not in problems(nodes[0])
    directory.change(f"dn: {group('Desk')}\nchangetype: modify\ndelete: member\n"
                     f"member: {person('leaver')}\n")
    on_all(nodes, token, 403)
    directory.change(f"dn: {person('leaver')}\nchangetype: delete\n")
    on_all(nodes, token, 401)


@pytest.mark.parametrize("reason", ["certificate", "no answer within"])
def test_a_directory_that_is_not_trusted_or_is_silent_proves_no_user(tmp_path, directory, reason):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        if reason == "certificate":
            text = directory.configuration(directory.url, 'timeout = "30s"')
            text = text.replace(f"{directory.folder}/ca.pem", "ca.pem")
        else:
            url = f"ldap://127.0.0.1:{silent.getsockname()[1]}"
            text = directory.configuration(url, 'timeout = "200ms"')
        with started([add(configure(tmp_path), text)]) as (node,):
            assert ask(node, "nodes")[0] == 401, "the directory alone closes the API"
            assert ask(node, "session", basic="bob:bob-password")[0] == 503
            until(lambda: reason in (tmp_path / "log").read_text().partition("LDAP server")[2])


def test_the_button_of_the_dashboard_leads_to_the_provider_and_back(tmp_path, provider, open_page):
    node = configure(tmp_path)
    address = f"http://127.0.0.1:{node.http}/"
    provider.register(DASHBOARD, address)
    with started([add(node, provider.configuration(address))]):
        # The provider does not know the dashboard under this name.
        page = open_page(f"http://localhost:{node.http}/#/reports", map_kind="none",
                         has_service_worker=True)
        requested = []
        page.on("request", lambda request: requested.append(request.url))

        def sign_in_as(user):
            page.get_by_role("button", name="Continue with Example ID").click()
            page.get_by_label("Account").fill(user)
            page.get_by_role("button", name="Enter").click()

        sign_in_as("cancel")
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("access_denied")
        sign_in_as("ann")
        expect(page.get_by_title("Signed in as oidc:ann")).to_be_visible()
        assert page.url.startswith(f"{address}#/reports")
        assert not [url for url in requested if "meridian-session" in url]
