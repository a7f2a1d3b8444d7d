"""Users, access rules and tokens that the nodes of a cluster share, and pages of other origins."""

import base64
import hashlib
import http.client
import json
import os
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from conftest import free_port
from plain_node import Node, configured, running, until
from playwright.sync_api import Page, expect

ADMIN = "0123456789abcdef-admin"
ORIGIN = "https://app.example"
WRONG_PASSWORD, NOT_AUTHORIZED = 0x86, 0x87
WAIT_S = 120


def text(value: str) -> bytes:
    return struct.pack(">H", len(value.encode())) + value.encode()


class Client:
    """MQTT 5 with packets of less than 128 bytes. `code` is the reason code of its CONNACK."""

    def __init__(self, node: Node, user: str = "", password: str = "", client: str = "") -> None:
        self.socket = socket.create_connection(("127.0.0.1", node.tcp), timeout=WAIT_S)
        self.reader = self.socket.makefile("rb")
        flags, login = (0xC2, text(user) + text(password)) if user else (0x02, b"")
        self.send(0x10, text("MQTT") + bytes([5, flags, 0, 0, 0]) + text(client) + login)
        self.code = self.receive()[1][1]

    def send(self, kind: int, body: bytes) -> None:
        self.socket.sendall(bytes([kind, len(body)]) + body)

    def receive(self) -> tuple[int, bytes]:
        kind, length = self.reader.read(2)
        if length >= 128:
            length += 128 * (self.reader.read(1)[0] - 1)
        return kind, self.reader.read(length)

    def may_subscribe(self, topic: str) -> bool:
        self.send(0x82, b"\0\1\0" + text(topic) + b"\0")
        kind, body = self.receive()
        assert kind == 0x90, (kind, body)
        return body[-1] != NOT_AUTHORIZED

    def is_thrown_out(self) -> bool:
        kind, body = self.receive()
        return (kind, body[0]) == (0xE0, NOT_AUTHORIZED)

    def close(self) -> None:
        self.reader.close()
        self.socket.close()


def code(node: Node, user: str = "", password: str = "", client: str = "") -> int:
    with closing(Client(node, user, password, client)) as connection:
        return connection.code


def connected(node: Node, user: str = "", password: str = "") -> Client:
    until(lambda: code(node, user, password) == 0)
    return Client(node, user, password)


def api(node: Node, method: str, path: str, body: Any = None, token: str = "",
        status: int = 200) -> Any:
    """The answer, which must have this status. Waits while the cluster has no leader."""
    def attempt() -> tuple[int, Any] | None:
        answer = node.call(method, f"/api/v1/{path}", body, token)
        return None if answer[0] == 503 else answer

    got, answer = until(attempt)
    assert got == status, answer
    return answer


def status_of(node: Node, path: str, token: str = "") -> int:
    return node.call("GET", f"/api/v1/{path}", token=token)[0]


def session(node: Node, user: str, password: str) -> str:
    return str(api(node, "POST", "session", {"username": user, "password": password})["token"])


def meridian(node: Node, *arguments: str | Path, typed: str = "", token: str = "",
             exit_code: int = 0) -> subprocess.CompletedProcess[str]:
    variables = {"MERIDIAN_API": node.url} | ({"MERIDIAN_API_TOKEN": token} if token else {})
    done = subprocess.run([os.environ["MERIDIAN_BIN"], *arguments], input=typed, text=True,
                          capture_output=True, env=os.environ | variables, cwd=node.folder)
    assert done.returncode == exit_code, done.stderr
    return done


def foreign_hash(password: str) -> str:
    """The hash that mosquitto 1.6 writes."""
    salt = os.urandom(12)
    digest = hashlib.sha512(password.encode() + salt).digest()
    return f"$6${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[list[Node]]:
    seeds = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = []
    for number, address in enumerate(seeds, 1):
        (tmp_path / str(number)).mkdir()
        sections = (f'[cluster]\nname = "test"\nbind = "{address}"\nseeds = {json.dumps(seeds)}\n'
                    f'bootstrap = ["{seeds[0]}"]\n[sharding]\nregions = []\ndefault_shards = 1\n')
        nodes.append(configured(tmp_path / str(number), sections, number))
        nodes[-1].launch()
    try:
        for node in nodes:
            node.wait_until_ready()
        until(lambda: all(len(group["voters"]) == 3
                          for member in api(nodes[0], "GET", "nodes")["data"]
                          for group in member.get("groups") or [{"voters": []}]))
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def test_imports_that_overtake_each_other_are_all_stored(cluster: list[Node]) -> None:
    def import_users(number: int) -> list[str]:
        names = [f"user-{number}-{at}" for at in range(5)]
        users = [{"name": name, "password_hash": foreign_hash("x")} for name in names]
        answer = api(cluster[number % 3], "POST", "accounts", {"users": users})
        assert answer["users"]["added"] == len(names)
        return names

    # A node plans one change at a time, so only the changes of other nodes come first.
    with ThreadPoolExecutor(len(cluster)) as callers:
        imported = {name for names in callers.map(import_users, range(18)) for name in names}
    until(lambda: {user["name"] for user in api(cluster[0], "GET", "users")["data"]} == imported)


def test_changes_reach_the_clients_and_sessions_of_all_nodes(cluster: list[Node]) -> None:
    one, two, three = cluster
    # The first user locks out no client that sends another name.
    api(one, "PUT", "users/truck-1", {"password": "first"})
    until(lambda: code(two, "truck-1", "wrong") == WRONG_PASSWORD)
    assert code(two, "any name", "any password") == code(two) == 0
    truck, anonymous = connected(two, "truck-1", "first"), connected(two)

    rule = {"users": ["truck-*"], "subscribe": ["cmd/%u/#"]}
    assert api(one, "PUT", "access-rules/trucks", rule, status=409)["field"] == "deny_others"
    assert anonymous.may_subscribe("news")
    three.kill()
    api(one, "PUT", "access-rules/trucks?deny_others=true", rule)
    until(lambda: not anonymous.may_subscribe("news"))
    assert truck.may_subscribe("cmd/truck-1/#") and not truck.may_subscribe("cmd/truck-2/#")
    api(one, "PUT", "users/ann", {"password": "secret-1", "role": "viewer"}, status=409)
    api(one, "PUT", "users/ann", {"password": "secret-1", "role": "admin"})
    ann = session(one, "ann", "secret-1")
    api(one, "PUT", "users/truck-1", {"password": "second"}, ann)
    assert truck.is_thrown_out()

    # The first answers of a node that has missed all this are already the right ones.
    three.launch()

    def first_status() -> int | None:
        try:
            status = status_of(three, "devices")
        except OSError:
            return None
        return None if status == 503 else status

    assert until(first_status) == 401
    three.wait_until_ready()
    assert code(three, "truck-1", "first") == WRONG_PASSWORD
    truck = connected(three, "truck-1", "second")
    api(one, "DELETE", "access-rules/trucks", token=ann, status=204)
    until(lambda: not truck.may_subscribe("cmd/truck-1/#"))
    assert not anonymous.may_subscribe("news"), "the removal of the last rule opens nothing"
    api(one, "DELETE", "users/truck-1", token=ann, status=204)
    assert truck.is_thrown_out()

    assert "last admin" in api(one, "DELETE", "users/ann", token=ann, status=409)["detail"]
    api(one, "PUT", "users/ann", {"role": "none"}, ann, status=409)
    erp = api(one, "POST", "tokens", {"name": "erp", "role": "viewer"}, ann, 201)["token"]
    until(lambda: status_of(three, "devices", erp) == status_of(three, "users", ann) == 200)
    api(one, "DELETE", "tokens/erp", token=ann, status=204)
    until(lambda: status_of(three, "devices", erp) == 401)
    # The answer lacks the entries of a node that is slow.
    changes = until(lambda: not (audit := api(three, "GET", "audit", token=ann))["meta"]
                    .get("missing") and audit)["data"]
    made = {(change["user"], change["action"], change["object"], change["result"])
            for change in changes}
    assert made >= {("ann", "user.put", "truck-1 password", "done"),
                    ("ann", "user.remove", "ann", "refused"),
                    ("ann", "token.revoke", "erp", "done")}
    api(one, "PUT", "users/ann", {"password": "secret-2"}, ann)
    until(lambda: status_of(three, "users", ann) == 401)
    for client in truck, anonymous:
        client.close()

    # A node that is cut off cannot know whether an admin was removed.
    ann = session(one, "ann", "secret-2")
    until(lambda: status_of(two, "session", ann) == 200)
    one.kill()
    three.kill()
    until(lambda: status_of(two, "devices", ann) == 503)
    assert status_of(two, "config", ann) == 200


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """A node with both files, an API token, and an allowed origin."""
    folder = tmp_path_factory.mktemp("accounts")
    node = configured(folder, f"""allowed_origins = ["{ORIGIN}"]
[auth]
allow_anonymous = false
api_token = "{ADMIN}"
users_file = "users.toml"
acl_file = "acl.toml"
""")
    meridian(node, "user", "add", "both", typed="of the file\n")
    (folder / "acl.toml").write_text('[[rule]]\nsubscribe = ["file/#"]\n')
    node.start()
    yield node
    node.kill()


def test_the_user_of_the_file_wins_and_the_rules_of_both_count(node: Node) -> None:
    added = meridian(node, "user", "add", "both", "--cluster", typed="of the cluster\n",
                     token=ADMIN)
    assert "the file counts" in added.stderr
    assert code(node, "both", "of the cluster") == WRONG_PASSWORD
    meridian(node, "acl", "put", "more", "--user", "both", "--subscribe", "more", token=ADMIN)
    meridian(node, "acl", "put", "less", "--effect", "deny", "--subscribe", "file/b", token=ADMIN)
    meridian(node, "acl", "put", "own", "--effect", "bind", "--user", "bus", "--client", "bus-*",
             token=ADMIN)
    with closing(connected(node, "both", "of the file")) as client:
        topics = ["file/a", "more", "file/b", "other"]
        assert [client.may_subscribe(topic) for topic in topics] == [True, True, False, False]
    assert code(node, "both", "of the file", client="bus-1") == NOT_AUTHORIZED


def test_files_are_imported_and_a_mistake_changes_nothing(node: Node) -> None:
    meridian(node, "user", "add", "old", "--role", "viewer", "--region", "hel",
             "--file", "old.toml", typed="kept as is\n")
    assert "1 added" in meridian(node, "user", "import", "old.toml", token=ADMIN).stdout
    assert code(node, "old", "kept as is") == 0
    listed = meridian(node, "user", "list", "--roles", "--cluster", token=ADMIN).stdout
    assert "old\tviewer of hel\n" in listed
    for topic, result in ("a", "1 added, 0 unchanged, 0"), ("b", "1 added, 0 unchanged, 1"):
        (node.folder / "rules.toml").write_text(f'[[rule]]\nsubscribe = ["{topic}"]\n')
        assert result in meridian(node, "acl", "import", "rules.toml", token=ADMIN).stdout
    with closing(connected(node, "old", "kept as is")) as client:
        assert client.may_subscribe("b") and not client.may_subscribe("a")

    good = {"name": "new", "password_hash": foreign_hash("x")}
    for body, field in [({"users": [good, good]}, "/users/1/name"),
                        ({"users": [good | {"password_hash": "x"}]}, "/users/0/password_hash"),
                        ({"users": [good], "rules": [{"publish": ["a/#/b"]}]}, "/rules/0"),
                        ({"rules": [{"effect": "deny", "subscribe": ["$geo/#"]}]}, "/rules/0")]:
        assert api(node, "POST", "accounts", body, ADMIN, 422)["field"] == field
    api(node, "POST", "accounts", {"users": [good | {"name": "old"}]}, ADMIN, 409)
    assert api(node, "POST", "accounts?dry_run=true", {"users": [good]}, ADMIN)["users"]["added"]
    api(node, "GET", "users/new", token=ADMIN, status=404)


def test_the_sessions_of_a_removed_user_do_not_return_with_its_hash(node: Node) -> None:
    meridian(node, "user", "add", "back", "--role", "viewer", "--file", "back.toml",
             typed="always the same\n")
    meridian(node, "user", "import", "back.toml", token=ADMIN)
    former = session(node, "back", "always the same")
    meridian(node, "user", "import", "back.toml", token=ADMIN)
    assert status_of(node, "devices", former) == 200
    api(node, "DELETE", "users/back", token=ADMIN, status=204)
    meridian(node, "user", "import", "back.toml", token=ADMIN)
    assert status_of(node, "devices", session(node, "back", "always the same")) == 200
    assert status_of(node, "devices", former) == 401


def test_the_sessions_of_a_removed_user_do_not_return_with_a_later_role(node: Node) -> None:
    meridian(node, "user", "add", "later", "--file", "later.toml", typed="always the same\n")
    sessions = []
    for _ in range(2):
        meridian(node, "user", "import", "later.toml", token=ADMIN)
        api(node, "PUT", "users/later", {"role": "viewer"}, ADMIN)
        sessions.append(session(node, "later", "always the same"))
        statuses = [status_of(node, "devices", one) for one in sessions]
        assert statuses == [401] * (len(sessions) - 1) + [200]
        api(node, "DELETE", "users/later", token=ADMIN, status=204)


def test_a_foreign_hash_is_replaced_while_its_user_stays_connected(node: Node) -> None:
    user = {"password_hash": foreign_hash("as before"), "role": "viewer"}
    assert api(node, "PUT", "users/moved", user, ADMIN)["imported_hash"]
    assert code(node, "moved", "wrong") == WRONG_PASSWORD
    with closing(Client(node, "moved", "as before")) as client:
        signed_in = session(node, "moved", "as before")
        until(lambda: not api(node, "GET", "users/moved", token=ADMIN)["imported_hash"])
        # A change of the rules makes all connections check their passwords.
        api(node, "PUT", "access-rules/moved", {"users": ["moved"], "subscribe": ["m"]}, ADMIN)
        until(lambda: client.may_subscribe("m"))
    assert status_of(node, "devices", signed_in) == 200
    assert (code(node, "moved", "as before"), code(node, "moved", "wrong")) == (0, WRONG_PASSWORD)


def test_a_token_has_a_role_regions_an_end_and_a_rate(node: Node) -> None:
    token = meridian(node, "token", "add", "erp", "--role", "viewer", "--region", "hel",
                     "--expires", "90d", token=ADMIN).stdout.strip()
    rights = api(node, "GET", "session", token=token)
    assert (rights["user"], rights["role"], rights["regions"]) == ("token:erp", "viewer", ["hel"])
    assert (status_of(node, "users", token), status_of(node, "session", token + "x")) == (403, 401)
    api(node, "POST", "session", {"token": token}, status=403)
    secret = token.rsplit(".", 1)[1].encode()
    for file in filter(Path.is_file, node.folder.rglob("*")):
        with suppress(FileNotFoundError):
            assert secret not in file.read_bytes()
    assert "erp\tviewer" in meridian(node, "token", "list", token=ADMIN).stdout

    wanted = {"name": "slow", "role": "viewer", "requests_per_s": 1}
    slow = api(node, "POST", "tokens", wanted, ADMIN, 201)["token"]
    api(node, "POST", "tokens", wanted, ADMIN, 409)
    for _ in range(1000):
        with node.open("GET", "/api/v1/session", Authorization=f"Bearer {slow}") as answer:
            if answer.status != 200:
                break
    assert (answer.status, answer.headers["Retry-After"]) == (429, "1")
    until(lambda: status_of(node, "session", slow) == 200)

    def short_token() -> Any:
        wanted = {"name": "short", "role": "viewer", "expires": int(time.time() * 1000) + 1000}
        return node.call("POST", "/api/v1/tokens", wanted, ADMIN)[1].get("token")

    short = until(short_token)
    until(lambda: status_of(node, "session", short) == 401)


def test_an_admin_that_is_removed_during_its_request_changes_nothing(node: Node) -> None:
    token = api(node, "POST", "tokens", {"name": "leaving", "role": "admin"}, ADMIN, 201)["token"]
    # The node reads a small body before it looks at the caller.
    body = json.dumps({"name": "late", "role": "admin"}).encode().ljust(20_000)
    with closing(http.client.HTTPConnection("127.0.0.1", node.http, timeout=WAIT_S)) as slow:
        headers = {"Authorization": f"Bearer {token}", "Content-Length": str(len(body)),
                   "Expect": "100-continue"}
        slow.request("POST", "/api/v1/tokens", headers=headers)
        assert slow.sock.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 100", "the guard has admitted it"
        api(node, "DELETE", "tokens/leaving", token=ADMIN, status=204)
        slow.send(body)
        assert slow.getresponse().status == 401
    assert "late" not in [one["name"] for one in api(node, "GET", "tokens", token=ADMIN)["data"]]


def test_only_pages_of_allowed_origins_call_the_api_and_only_with_a_token(node: Node) -> None:
    def ask(method: str, path: str, origin: str, **headers: str) -> tuple[int, str | None]:
        with node.open(method, f"/api/v1/{path}", Origin=origin, **headers) as answer:
            assert "Access-Control-Allow-Credentials" not in answer.headers
            return answer.status, answer.headers["Access-Control-Allow-Origin"]

    bearer, other = f"Bearer {ADMIN}", "https://app.example.other.example"
    basic = "Basic " + base64.b64encode(f"any:{ADMIN}".encode()).decode()
    assert ask("OPTIONS", "reload", ORIGIN, Access_Control_Request_Method="POST") == (204, ORIGIN)
    assert ask("OPTIONS", "reload", other, Access_Control_Request_Method="POST") == (403, None)
    assert ask("POST", "reload", ORIGIN, Authorization=bearer) == (200, ORIGIN)
    assert ask("POST", "reload", ORIGIN, Authorization=basic) == (401, ORIGIN)
    assert ask("POST", "reload", other, Authorization=bearer) == (403, None)
    assert ask("GET", "devices", other, Authorization=bearer) == (200, None)


def test_a_restored_backup_has_the_accounts(tmp_path: Path) -> None:
    for name in "old", "new", "backups":
        (tmp_path / name).mkdir()
    with running(tmp_path / "old", 'allowed_origins = ["*"]') as old:
        with old.open("POST", "/api/v1/reload", Origin=ORIGIN) as answer:
            assert answer.status == 403, "* does not count while the API is open"
        api(old, "PUT", "users/truck", {"password": "t"})
        api(old, "PUT", "access-rules/a?deny_others=true", {"subscribe": ["%u"]})
        token = api(old, "POST", "tokens", {"name": "root", "role": "admin"}, status=201)["token"]
        meridian(old, "backup", "create", tmp_path / "backups", token=token)
    new = configured(tmp_path / "new")
    meridian(new, "backup", "restore", tmp_path / "backups", "-c", new.folder / "meridian.toml")
    new.start()
    try:
        assert (status_of(new, "users"), status_of(new, "users", token)) == (401, 200)
        with closing(connected(new, "truck", "t")) as client:
            assert client.may_subscribe("truck") and not client.may_subscribe("other")
    finally:
        new.kill()


def test_an_admin_sets_up_access_in_the_dashboard(tmp_path: Path,
                                                  open_page: Callable[..., Page]) -> None:
    pictures = Path(os.environ.get("MERIDIAN_PICTURES", tmp_path))
    with running(tmp_path) as node:
        page = open_page(f"{node.url}/#/access", viewport={"width": 1280, "height": 640},
                         map_kind="none")
        form = page.get_by_role("dialog")
        page.get_by_role("button", name="New user").press("Enter")
        form.get_by_label("Name").fill("ann")
        form.get_by_label("Role").select_option("admin")
        form.get_by_label("Password").fill("x")
        expect(form.locator("input:invalid")).to_have_count(1)
        form.get_by_label("Password").fill("long enough")
        page.keyboard.press("Enter")
        page.get_by_label("User name").fill("ann")
        form.get_by_label("Password").fill("long enough")
        with page.expect_navigation():
            page.keyboard.press("Enter")
        expect(page.get_by_role("row", name="ann Admin")).to_be_visible()

        page.get_by_role("button", name="Access rules").click()
        page.get_by_role("button", name="New rule").click()
        form.get_by_label("Name").fill("trucks")
        form.get_by_label("Users").fill("truck-*")
        form.get_by_label("Publish").fill("gps/+/%u/position")
        form.get_by_role("button", name="Save").click()
        form.get_by_label("This is the first rule").check()
        page.screenshot(path=pictures / "access-rule.png")
        form.get_by_role("button", name="Save").click()
        expect(page.get_by_role("row", name="trucks Allows truck-*")).to_be_visible()
        page.screenshot(path=pictures / "access-rules.png")

        page.set_viewport_size({"width": 360, "height": 700})
        page.get_by_role("button", name="Tokens").click()
        page.get_by_role("button", name="New token").click()
        form.get_by_label("Name").fill("erp")
        form.get_by_role("button", name="Save").click()
        token = form.get_by_role("textbox", name="Token").input_value()
        assert status_of(node, "devices", token) == 200
        page.keyboard.press("Escape")
        revoke = page.get_by_role("button", name="Revoke erp")
        expect(revoke).to_be_in_viewport()
        page.screenshot(path=pictures / "access-phone.png")
        revoke.click()
        form.get_by_role("button", name="Revoke").click()
        expect(page.get_by_text("“erp” is removed.")).to_be_visible()
        assert status_of(node, "devices", token) == 401
