"""Clients with passwords connect again without a hash: three nodes, and one in a second region.

The tests count hashes and do not time them. They share the nodes, and the last one ends the first
region.
"""

import contextlib
import hmac
import json
import os
import socket
import struct
import subprocess
import threading
import tomllib
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import free_port
from fleet_api import WAIT_S, call, done, get, until
from plain_node import configured

ACCEPTED, WRONG_PASSWORD, UNAVAILABLE = 0, 4, 3
HASHED = 'meridian_password_checks_total{method="hashed"}'
RECOGNISED = 'meridian_password_checks_total{method="recognised"}'
REMEMBERED = "meridian_passwords_remembered"


class Relay:
    """Passes the connections to one node on, and records both directions."""

    def __init__(self):
        self.node_port, self.streams = free_port(), []
        self.listener = socket.create_server(("127.0.0.1", free_port()))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                caller, _ = self.listener.accept()
                threading.Thread(target=self.serve, args=[caller], daemon=True).start()

    def serve(self, caller):
        with (contextlib.suppress(OSError), caller,
              socket.create_connection(("127.0.0.1", self.node_port)) as node):
            back = threading.Thread(target=self.copy, args=[node, caller], daemon=True)
            back.start()
            self.copy(caller, node)
            back.join()

    def copy(self, source, target):
        stream = bytearray()
        self.streams.append(stream)
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                stream += data
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


class Cluster:
    """Nodes without TLS between them, each with its own users file. The last one stands by."""

    def __init__(self, folder):
        self.folder, self.relays, self.nodes = folder, [Relay() for _ in range(4)], []
        self.users = {"idle": self.hash("secret")}
        seeds = [relay.address for relay in self.relays]
        for number, relay in enumerate(self.relays, 1):
            (folder / str(number)).mkdir()
            node = configured(folder / str(number), f"""
[auth]
allow_anonymous = false
users_file = "users.toml"
[cluster]
name = "test"
bind = "127.0.0.1:{relay.node_port}"
advertise = "{relay.address}"
seeds = {json.dumps(seeds)}
bootstrap = ["{seeds[0]}"]
""", number)
            self.write_users(node)
            self.nodes.append(node)
        *self.serving, self.standby = self.nodes
        file = self.standby.folder / "meridian.toml"
        file.write_text(file.read_text().replace("[node]", "[node]\nstandby = true"))

    def hash(self, password):
        file = self.folder / "hash.toml"
        subprocess.run([os.environ["MERIDIAN_BIN"], "user", "add", "any", "--file", file],
                       input=f"{password}\n", text=True, check=True, capture_output=True)
        return tomllib.loads(file.read_text())["users"]["any"]["password"]

    def write_users(self, node):
        users = (f'[users.{name}]\npassword = "{hashed}"\n' for name, hashed in self.users.items())
        (node.folder / "users.new").write_text("".join(users))
        (node.folder / "users.new").replace(node.folder / "users.toml")

    def copy_users(self, nodes):
        for node in nodes:
            self.write_users(node)
            done(node, "POST", "reload")

    def add_users(self, prefix, count=1):
        """Returns the names of new users in all files, with the password "secret"."""
        names = [f"{prefix}-{number}" for number in range(count)]
        self.users |= dict.fromkeys(names, self.users["idle"])
        self.copy_users(self.nodes)
        return names

    def wait_until_shared(self, count):
        until(lambda: all(node.metric(REMEMBERED) == count for node in self.nodes))

    def warm_up(self, node, users):
        """Lets `node` hash the passwords of `users`, and waits until all nodes have them."""
        count = node.metric(REMEMBERED)
        assert checks(node, users) == {"hashed": len(users), "recognised": 0}
        self.wait_until_shared(count + len(users))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("reconnect"))
    try:
        for node in cluster.nodes:
            node.launch()
        for node in cluster.serving:
            node.wait_until_ready()
        until(lambda: serves_api(cluster.standby))
        until(lambda: all(len(shard["voters"]) == 3
                          for shard in get(cluster.serving[0], "shards")["data"]))
        until(lambda: call(cluster.serving[0], "PUT", "users/first", {"password": "x"})[0] < 300)
        until(lambda: all(call(node, "GET", "users/first")[0] == 200 for node in cluster.nodes))
        yield cluster
    finally:
        for node in cluster.nodes:
            if node.process:
                node.kill()
        for relay in cluster.relays:
            relay.close()


def serves_api(node):
    with contextlib.suppress(OSError):
        return node.get("/api/v1/nodes")
    return None


def connect(node, user, password, client_id):
    """Returns the code in the CONNACK of MQTT 3.1.1; UNAVAILABLE if there is none."""
    texts = [struct.pack(">H", len(text)) + text.encode() for text in (client_id, user, password)]
    body = b"\0\4MQTT\4\xc2\0\x3c" + b"".join(texts)
    with (contextlib.suppress(OSError, IndexError),
          socket.create_connection(("127.0.0.1", node.tcp), timeout=WAIT_S) as client):
        client.sendall(bytes([0x10, len(body)]) + body)
        with client.makefile("rb") as answer:
            return answer.read(4)[3]
    return UNAVAILABLE


def answer(node, user, password="secret", client_id=None):
    """The same, but waits while the cluster elects leaders."""
    def decided():
        code = connect(node, user, password, client_id or user)
        return [] if code == UNAVAILABLE else [code]
    return until(decided)[0]


def checks(node, users, password="secret"):
    """Connects as each user. Returns the number of passwords that `node` hashed meanwhile, and of
    the other users, whose passwords it recognised."""
    counts = {"hashed": 0, "recognised": 0}
    for user in users:
        hashed, recognised = node.metric(HASHED), node.metric(RECOGNISED)
        assert answer(node, user, password) == ACCEPTED
        hashed = node.metric(HASHED) - hashed
        counts["hashed"] += hashed
        counts["recognised"] += not hashed and node.metric(RECOGNISED) > recognised
    return counts


def all_recognised(users):
    return {"hashed": 0, "recognised": len(users)}


def test_changes_of_other_users_cost_no_hash(cluster):
    first, second, _ = cluster.serving
    in_file, in_cluster = cluster.add_users("filed", 3), ["stored-0", "stored-1"]
    for user in in_cluster:
        done(first, "PUT", f"users/{user}", {"password": "secret"})
    until(lambda: all(len(get(node, "users?q=stored")["data"]) == 2 for node in cluster.nodes))
    users = in_file + in_cluster
    cluster.warm_up(first, users)

    other = cluster.add_users("other")
    done(second, "PUT", "users/newcomer", {"password": "secret"})
    until(lambda: all(get(node, "users?q=newcomer")["data"] for node in cluster.nodes))
    cluster.warm_up(second, [*other, "newcomer"])
    for node in cluster.serving:
        assert checks(node, users) == all_recognised(users)


def test_clients_of_one_user_that_wait_together_do_not_all_hash(cluster):
    node, [user] = cluster.serving[0], cluster.add_users("fleet")
    count, hashed = node.metric(REMEMBERED), node.metric(HASHED)
    with ThreadPoolExecutor(40) as clients:
        codes = clients.map(lambda number: answer(node, user, client_id=f"van-{number}"), range(40))
        assert list(codes) == [ACCEPTED] * 40
    # A node has one turn for each processor, and at most 16.
    assert 1 <= node.metric(HASHED) - hashed <= min(os.cpu_count(), 16)
    cluster.wait_until_shared(count + 1)


def test_a_changed_password_and_a_removed_user_are_refused_on_all_nodes(cluster):
    first, second, third = cluster.serving
    changed, removed = cluster.add_users("former", 2)
    for user in ("changed", "removed"):
        done(first, "PUT", f"users/{user}", {"password": "secret"})
    count = first.metric(REMEMBERED)
    users = [changed, removed, "changed", "removed"]
    cluster.warm_up(first, users)

    cluster.users[changed] = cluster.hash("new secret")
    del cluster.users[removed]
    done(first, "PUT", "users/changed", {"password": "new secret"})
    done(first, "DELETE", "users/removed")
    # The first node still has the old file, and offers its entries to the others.
    cluster.copy_users(cluster.nodes[1:])
    for node, refused in ((first, users[2:]), (second, users[:2]), (third, users[:2])):
        assert [answer(node, user) for user in refused] == [WRONG_PASSWORD] * 2
    until(lambda: second.metric(REMEMBERED) == count)
    second.stop()
    second.start()
    until(lambda: (first.metric(REMEMBERED), second.metric(REMEMBERED)) == (count + 2, count))
    assert [answer(second, user) for user in users] == [WRONG_PASSWORD] * 4

    # The new entry reaches the first node before its file does.
    assert checks(second, [changed, "changed"], "new secret") == {"hashed": 2, "recognised": 0}
    until(lambda: first.metric(REMEMBERED) == count + 3)
    assert answer(first, changed, "new secret") == WRONG_PASSWORD
    cluster.copy_users([first])
    cluster.wait_until_shared(count + 2)
    assert checks(first, [changed, "changed"], "new secret") == {"hashed": 0, "recognised": 2}
    assert [answer(first, user) for user in users] == [WRONG_PASSWORD] * 4


def test_the_clients_of_a_killed_node_cost_no_hash_elsewhere_nor_when_it_is_back(cluster):
    first, second, third = cluster.serving
    users = cluster.add_users("truck", 4)
    cluster.warm_up(first, users)
    first.kill()
    for node in (second, third):
        assert checks(node, users) == all_recognised(users)
        assert answer(node, users[0], "guess") == WRONG_PASSWORD
    first.start()
    until(lambda: first.metric(REMEMBERED) == second.metric(REMEMBERED))
    assert checks(first, users) == all_recognised(users)
    assert first.metric(HASHED) == 0


def entry(user, hashed, password):
    """The entry of a verified password. A test in `verified.rs` has the same example."""
    key = hmac.digest(hashed.encode(), f"password of {user}".encode(), "sha256")
    return hmac.digest(key, password.encode(), "sha256")


def test_an_entry_is_on_no_disk_and_cannot_be_read_between_the_nodes(cluster):
    assert entry("ann", "hash", "secret").hex().startswith("91bdc388")
    [user] = cluster.add_users("watched")
    cluster.warm_up(cluster.serving[1], [user])
    places = {"traffic": [bytes(stream) for relay in cluster.relays for stream in relay.streams],
              "files": []}
    for file in cluster.folder.rglob("*"):
        # The store deletes files while it runs.
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            places["files"].append(file.read_bytes())
    tag = entry(user, cluster.users[user], "secret")
    for contents in places.values():
        assert any(user.encode() in content for content in contents)
        assert not any(tag in content or tag.hex().encode() in content for content in contents)


def test_the_second_region_needs_no_hash_after_the_loss_of_the_first(cluster):
    users = cluster.add_users("ship", 3)
    cluster.warm_up(cluster.serving[0], users)
    count, standby = cluster.standby.metric(REMEMBERED), cluster.standby
    for node in cluster.serving:
        node.kill()
    done(standby, "POST", "cluster/promote?forced=true&replace=true")
    standby.wait_until_ready()
    assert "Starting this process again" in (standby.folder / "log").read_text()
    assert standby.metric(REMEMBERED) == count
    assert checks(standby, users) == all_recognised(users)
