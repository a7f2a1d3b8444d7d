"""Imports the files of other products, and connects with the old credentials. mosquitto is real,
and a real Traccar wrote its files. Those of the others are written here, with hashes from hashlib.
"""

import base64
import csv
import hashlib
import json
import os
import re
import shutil
import struct
import subprocess
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import paho.mqtt.client as mqtt
import pytest
from awscrt import mqtt as aws_mqtt
from awsiot import mqtt_connection_builder
from conftest import configure, free_port, openssl
from fleet_api import WAIT_S, done, get, running, until

PAGE = Path(__file__).parents[1] / "docs/operating/moving-in.md"
TRACCAR = Path(__file__).parents[1] / "testdata/traccar"
CLOSED = "[auth]\nallow_anonymous = false\n"


def run_import(node, *arguments):
    api = ["--api", f"http://127.0.0.1:{node.http}"] if node else ["--dry-run"]
    return subprocess.run([os.environ["MERIDIAN_BIN"], "import", *map(str, arguments), *api],
                          capture_output=True, text=True, timeout=WAIT_S, check=False)


def imported(node, *arguments):
    """The report of an import that must succeed. Without a node, it is a dry run."""
    result = run_import(node, *arguments, "--json")
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def places(report, kind, words):
    """The places of the findings with these words, without the folders of files."""
    return [place.rsplit("/", 1)[-1] if place.startswith("/") else place
            for finding in report["findings"]
            if finding["kind"] == kind and words in finding["text"] for place in finding["places"]]


class Client:
    """A client of MQTT 5 whose calls return whether the broker has agreed."""

    def __init__(self, port, user, password, client_id=None, tls=None):
        self.answers, self.received = [], []
        self.paho = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id or user,
                                protocol=mqtt.MQTTv5)
        self.paho.on_connect = self.paho.on_publish = lambda *facts: self.answers.append(facts[3])
        self.paho.on_subscribe = lambda *facts: self.answers.extend(facts[3])
        self.paho.on_message = self.keep
        if tls:
            self.paho.tls_set(*map(str, tls))
        else:
            self.paho.username_pw_set(user, password)
        self.paho.connect("127.0.0.1", port, keepalive=300)
        self.is_connected = self.agreed()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.paho.disconnect()

    def keep(self, _client, _data, message):
        self.received.append(message.topic)

    def wait_for(self, condition):
        deadline = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline, self.received
            self.paho.loop(0.1)

    def agreed(self):
        self.wait_for(lambda: self.answers)
        return not self.answers.pop().is_failure

    def publishes(self, topic):
        self.paho.publish(topic, "x", qos=1)
        return self.agreed()

    def subscribes(self, topic):
        self.paho.subscribe(topic)
        return self.agreed()


def connects(port, user, password, **options):
    with Client(port, user, password, **options) as client:
        return client.is_connected


def rights(port, user, password, topics, **options):
    """The topics to which the client may publish, and those to which it may subscribe."""
    with Client(port, user, password, **options) as client:
        assert client.is_connected, user
        return ({topic for topic in topics if not {"+", "#"} & set(topic)
                 and client.publishes(topic)}, set(filter(client.subscribes, topics)))


def assert_password_is_kept(node, user, password):
    assert not connects(node.tcp, user, password + "x"), user
    assert get(node, f"users/{user}")["imported_hash"], user
    assert connects(node.tcp, user, password), user
    until(lambda: not get(node, f"users/{user}")["imported_hash"])
    assert connects(node.tcp, user, password), user
    assert not connects(node.tcp, user, password + "x"), user


@pytest.fixture
def node(tmp_path):
    with running(tmp_path, 1, CLOSED) as (node,):
        yield node


@contextmanager
def mosquitto(config, port, user, password):
    def is_ready():
        assert process.poll() is None
        try:
            return connects(port, user, password)
        except OSError:
            return False

    process = subprocess.Popen(["mosquitto", "-c", config], stderr=subprocess.DEVNULL)
    try:
        until(is_ready)
        yield
    finally:
        process.kill()
        process.wait()


PASSWORDS = {"boss": "b0ss", "truck-1": "pass word", "truck-2": "sälä:$7$", "viewer": "v" * 100}
ACL = """# For anonymous clients only.
topic open/#

pattern write gps/hel/%u/position
pattern read cmd/hel/%c/#
pattern deny cmd/hel/%c/secret
pattern read all/end

user boss
topic gps/#
topic readwrite cmd/hel/+/go
topic write all/#
topic write office/#

user viewer
topic read gps/+/+/position
topic office/#
topic deny office/pay/#

user truck-2
topic write office/a b
"""
TOPICS = ["gps/hel/truck-1/position", "gps/hel/truck-2/position", "cmd/hel/truck-1/go",
          "cmd/hel/truck-2/go", "office/a b", "office/pay/may", "all/other"]
UNWRITTEN = ["open/door", "cmd/hel/truck-1/secret"]


@pytest.fixture
def old(tmp_path):
    """The configuration of a mosquitto with users of both kinds of hashes, and its port."""
    folder, port = tmp_path / "mosquitto", free_port()
    (folder / "conf.d").mkdir(parents=True)
    (folder / "passwd").touch()
    for number, (user, password) in enumerate(PASSWORDS.items()):
        kind = ["sha512-pbkdf2", "sha512"][number % 2]
        subprocess.run(["mosquitto_passwd", "-H", kind, "-b", folder / "passwd", user, password],
                       check=True)
    (folder / "acl").write_text(ACL)
    (folder / "conf.d/users.conf").write_text(
        f"password_file {folder}/passwd\nacl_file {folder}/acl\n")
    (folder / "mosquitto.conf").write_text(
        f"listener {port} 127.0.0.1\nuser root\nset_tcp_nodelay true\nmax_queued_messages 100000\n"
        f"persistent_client_expiration 2w\ninclude_dir {folder}/conf.d\n")
    return folder / "mosquitto.conf", port


def test_the_clients_of_mosquitto_keep_their_passwords_and_rights(old, node):
    config, port = old
    hashes = (config.parent / "passwd").read_text()
    assert hashes.count(":$6$") == hashes.count(":$7$") == 2
    assert run_import(node, "mosquitto", config, "--dry-run").returncode == 0
    refused = run_import(node, "mosquitto", config)
    assert refused.returncode == 1 and "--deny-others" in refused.stderr
    assert get(node, "users")["data"] == []
    report = imported(node, "mosquitto", config, "--deny-others")
    assert report["users"] == list(PASSWORDS)
    assert places(report, "left_out", "anonymous") == ["acl:2"]
    assert not any(line[-30:] in json.dumps(report) for line in hashes.splitlines())
    for user, password in PASSWORDS.items():
        assert_password_is_kept(node, user, password)

    with mosquitto(config, port, "boss", "b0ss"):
        for broker in [port, node.tcp]:
            for user, password in [("truck-1", "b0ss"), ("truck-1", ""), ("truck-3", "b0ss")]:
                assert not connects(broker, user, password)
        for user, password in PASSWORDS.items():
            writes, reads = rights(node.tcp, user, password, TOPICS + UNWRITTEN)
            assert writes and writes == rights(port, user, password, TOPICS + UNWRITTEN)[0], user
            # mosquitto grants each subscription, so its deliveries show the rights.
            with Client(port, user, password) as reader, \
                    Client(port, "boss", "b0ss", "writer") as writer:
                assert reader.subscribes("#")
                assert all(map(writer.publishes, [*TOPICS, "all/end"]))
                reader.wait_for(lambda: "all/end" in reader.received)
            assert reads and reads == set(reader.received) - {"all/end"}, user

    # A second import does not bring the weaker hashes back.
    again = imported(node, "mosquitto", config)["stored"]["accounts"]
    assert again["users"]["unchanged"] == len(PASSWORDS) and again["rules"]["added"] == 0
    assert not any(user["imported_hash"] for user in get(node, "users")["data"])


def passes(writer, reader, topic):
    """Publishes once more, as the bridge may not have subscribed yet."""
    assert writer.publishes(topic)
    reader.paho.loop(0.1)
    return topic in reader.received


def test_the_bridge_of_the_guide_serves_imported_clients_on_both_sides(old, tmp_path):
    config, port = old
    subprocess.run(["mosquitto_passwd", "-b", config.parent / "passwd", "meridian", "pw"],
                   check=True)
    (config.parent / "acl").write_text(ACL + "user meridian\ntopic gps/#\ntopic cmd/#\n")
    (tmp_path / "old.password").write_text("pw")
    listening, both = re.findall(r"```toml\n(.*?)```", PAGE.read_text(), re.DOTALL)
    bridge = (listening.split("topics_in")[0] + both).replace(
        "mqtts://old.example:8883", f"mqtt://127.0.0.1:{port}").replace(
        "old.password", str(tmp_path / "old.password"))
    with mosquitto(config, port, "boss", "b0ss"), running(tmp_path, 1, CLOSED + bridge) as (node,):
        imported(node, "mosquitto", config, "--deny-others")
        for truck, near, far in [("truck-1", port, node.tcp), ("truck-2", node.tcp, port)]:
            position, command = f"gps/hel/{truck}/position", f"cmd/hel/{truck}/go"
            with Client(near, truck, PASSWORDS[truck]) as device, \
                    Client(far, "boss", "b0ss") as office:
                assert device.subscribes(command) and office.subscribes(position)
                until(partial(passes, device, office, position))
                until(partial(passes, office, device, command))


def test_the_configuration_of_mosquitto_becomes_a_valid_one_and_a_list(old, tmp_path):
    config, port = old
    (tmp_path / "new").mkdir()
    new = configure(tmp_path / "new").folder
    with open(config, "a") as file:
        file.write(f"listener 8883\ncertfile {new}/server.pem\nkeyfile {new}/server.key\n"
                   f"cafile {new}/ca.pem\nrequire_certificate true\nplugin dynamic.so\n"
                   "connection other\nremote_password hidden-word\n")
    with open(config.parent / "passwd", "a") as file:
        file.write(f"clear:hidden-word\nslow:$7$2000000$AAAA${'A' * 86}==\n")
    report = imported(None, "mosquitto", config)
    assert places(report, "wider", "plugin") == ["mosquitto.conf:12"]
    assert places(report, "left_out", "set_tcp_nodelay") == ["mosquitto.conf:3"]
    assert places(report, "differs", "max_queued") == ["mosquitto.conf:4"]
    assert places(report, "left_out", "hash") == ["passwd:6", "passwd:5"]
    for line in [f'bind = "127.0.0.1:{port}"', 'identity = "off"', "allow_anonymous = false",
                 "max_queued = 65000", 'max_session_expiry = "1209600s"']:
        assert line in report["settings"].splitlines()
    (new / "meridian.toml").write_text(report["settings"])
    subprocess.run([os.environ["MERIDIAN_BIN"], "config", "check", "meridian.toml"], cwd=new,
                   check=True)
    text = run_import(None, "mosquitto", config).stdout
    assert "4 users" in text and "Wider than before:" in text and "hidden-word" not in text

    (config.parent / "acl").write_text("user ann\ntopic forbid a/#\n")
    refused = run_import(None, "mosquitto", config)
    assert refused.returncode == 1 and "acl:2: expected" in refused.stderr


def emqx_hashes():
    """Yields the flags of each algorithm, and its hash and salt of the password U*U."""
    password, salt = b"U*U", os.urandom(16).hex()
    salted = {"prefix": salt.encode() + password, "suffix": password + salt.encode(),
              "disable": password}
    for name, position in [("md5", "prefix"), ("md5", "disable"), ("sha", "suffix"),
                           ("sha256", "prefix"), ("sha256", "suffix"), ("sha512", "prefix")]:
        digest = hashlib.new({"sha": "sha1"}.get(name, name), salted[position]).hexdigest()
        yield [name, "--salt-position", position], digest, salt
    for name, length in [("sha", 32), ("sha256", None), ("sha384", None), ("sha512", 16)]:
        key = hashlib.pbkdf2_hmac({"sha": "sha1"}.get(name, name), password, salt.encode(), 50,
                                  length)
        yield ["pbkdf2", "--mac-fun", name, "--iterations", "50"], key.hex().upper(), salt
    # A vector of Openwall's crypt_blowfish.
    yield ["bcrypt"], "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW", ""


def processor_ticks(node):
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return int(fields[11]) + int(fields[12])


def test_each_hash_of_emqx_keeps_its_password_and_is_not_cheaper_to_guess(node, tmp_path):
    file = tmp_path / "users"
    for number, (flags, digest, salt) in enumerate(emqx_hashes()):
        file.write_text(f"user_id,password_hash,salt,is_superuser\nu{number},{digest},{salt},false")
        assert imported(node, "emqx", "--users", file, "--hash", *flags)["users"] == [f"u{number}"]
        assert_password_is_kept(node, f"u{number}", "U*U")
    assert "--hash" in run_import(None, "emqx", "--users", file).stderr

    file.write_text(json.dumps([
        {"user_id": "plain", "password": "one"}, {"user_id": "empty", "password": ""},
        {"user_id": "twice", "password": "a"}, {"user_id": "twice", "password": "b"},
        {"user_id": "cheap", "password_hash": hashlib.md5(b"two").hexdigest()},
        {"user_id": "short", "password_hash": "abcd"}]))
    assert imported(node, "emqx", "--users", file, "--hash", "md5")["users"] == ["plain", "cheap"]
    assert not get(node, "users/plain")["imported_hash"] and connects(node.tcp, "plain", "one")
    ticks = {"plain": 0, "cheap": 0}
    for guess in range(15):
        for user in ticks:
            before = processor_ticks(node)
            assert not connects(node.tcp, user, f"guess-{guess}")
            ticks[user] += processor_ticks(node) - before
    assert ticks["cheap"] > ticks["plain"] / 3, ticks


def term(value):
    """The external term format of Erlang. A text is an atom."""
    if isinstance(value, int):
        return bytes([97, value])
    if isinstance(value, str):
        return bytes([119, len(value)]) + value.encode()
    if isinstance(value, bytes):
        return struct.pack(">BI", 109, len(value)) + value
    items = b"".join(map(term, value))
    if isinstance(value, tuple):
        return bytes([104, len(value)]) + items
    return (struct.pack(">BI", 108, len(value)) + items if value else b"") + b"j"


def write_table(file, *records):
    """Writes a table as `emqx ctl data export` does."""
    content = b"\x01\x02\x03\x04cXM\x0b"
    for item in [("log_header", "backup_log"), ("schema", file.name, []),
                 *((file.name, *record) for record in records)]:
        data = b"\x83" + term(item)
        content += struct.pack(">I", len(data)) + b"bWLA" + data
    file.write_bytes(content)
    return file


def test_the_rules_of_an_export_of_emqx_keep_their_order_and_never_widen(node, tmp_path):
    digest = hashlib.sha256(b"pwsalt").hexdigest().encode()
    users = write_table(tmp_path / "emqx_authn_mnesia", *(
        ((group, name), digest, b"salt", is_superuser) for group, name, is_superuser in [
            ("mqtt:global", b"ann", "false"), ("mqtt:global", b"bus-1", "false"),
            ("mqtt:global", b"root", "true"), ("tcp:inner", b"inner", "true")]))
    every = ("all", [("qos", [0, 1, 2]), ("retain", "all")])
    table = write_table(
        tmp_path / "emqx_acl", (0, [("allow", "all", every, b"public/#")]),
        ((1, b"ann"), [("allow", every, b"own/${username}"), ("deny", every, b"#")]),
        ((2, b"bus-1"), [("allow", ("publish", [("qos", [0])]), b"slow")]))
    (tmp_path / "acl.conf").write_text("""%% The order counts.
{allow, {username, {re, "^bus-"}}, publish, ["bus/${clientid}"]}.
{allow, {ipaddr, "127.0.0.1"}, all, ["local"]}.
{deny, {user, "bus-1"}, subscribe, [{eq, "news/#"}]}.
{allow, all, subscribe, ["news/#"]}.
{deny, all}.
""")
    arguments = ["emqx", "--users", users, "--hash", "sha256", "--salt-position", "suffix",
                 "--acl", table, "--acl", tmp_path / "acl.conf", "--deny-others"]
    write_table(tmp_path / "emqx_banned", (("clientid", b"thief"), b"admin"))
    refused = run_import(node, *arguments)
    assert refused.returncode == 1 and "clientid thief" in refused.stdout
    assert get(node, "users")["data"] == []
    report = imported(node, *arguments, "--accept-wider")
    assert report["users"] == ["ann", "bus-1", "root"]
    assert places(report, "left_out", "a permission") == ["rule 1 of client bus-1", "acl.conf:3"]
    topics = {"own/ann", "public/a", "bus/bus-1", "bus/ann", "slow", "local", "news/a"}
    asked = [*topics, "news/#"]
    assert rights(node.tcp, "ann", "pw", asked) == ({"own/ann"}, {"own/ann"})
    assert rights(node.tcp, "bus-1", "pw", asked) == ({"public/a", "bus/bus-1"},
                                                      {"public/a", "news/a"})
    assert rights(node.tcp, "root", "pw", asked) == (topics, set(asked))

    table.write_bytes(table.read_bytes()[:-3])
    assert "incomplete or damaged" in run_import(None, *arguments).stderr


def test_each_ban_of_emqx_and_each_unread_table_is_reported(node, tmp_path):
    bans = {"clientid_re ^stolen-": ("clientid_re", (("re_pattern", 0, b"ERCP"), b"^stolen-")),
            "username_re ^old": ("username_re", b"^old"),
            "peerhost_net 10.1.0.0/16": ("peerhost_net", ((10, 1, 0, 0), (10, 1, 255, 255), 16))}
    write_table(tmp_path / "emqx_banned_rules", *((key, b"admin") for key in bans.values()))
    write_table(tmp_path / "emqx_psk", (b"tracker", b"key"))
    write_table(tmp_path / "emqx_admin")
    arguments = ["emqx", "--acl", write_table(tmp_path / "emqx_acl"), "--deny-others"]
    assert run_import(node, *arguments).returncode == 1
    report = imported(node, *arguments, "--accept-wider")
    assert sorted(places(report, "wider", "a ban")) == sorted(bans)
    assert places(report, "left_out", "a table") == ["emqx_psk"]


def test_vernemq_is_imported_and_gives_no_user_the_role_of_its_namesake(node, tmp_path):
    def line(user, password):
        salt = os.urandom(12)
        parts = [salt, hashlib.sha512(password.encode() + salt).digest()]
        return f"{user}:$6$" + "$".join(base64.b64encode(part).decode() for part in parts) + "\n"

    passwd, acl = tmp_path / "vmq.passwd", tmp_path / "vmq.acl"
    passwd.write_text(line("ann", "one") + line("bob", "two"))
    acl.write_text("topic read news\npattern write own/%u\nuser ann\ntopic desk/#\n")
    imported(node, "vernemq", "--passwd", passwd, "--acl", acl, "--deny-others")
    assert_password_is_kept(node, "ann", "one")
    topics = ["news", "own/ann", "own/bob", "desk/a"]
    assert rights(node.tcp, "ann", "one", topics) == ({"own/ann", "desk/a"}, {"news", "desk/a"})
    assert rights(node.tcp, "bob", "two", topics) == ({"own/bob"}, {"news"})

    done(node, "PUT", "users/admin", {"password": "secret-1", "role": "admin"})
    passwd.write_text(line("ann", "new") + line("admin", "old"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MERIDIAN_PASSWORD", "secret-1")
        report = imported(node, "vernemq", "--passwd", passwd, "--replace-passwords",
                          "--api-user", "admin")
    assert places(report, "left_out", "role") == ["vmq.passwd:2"]
    assert connects(node.tcp, "ann", "new") and not connects(node.tcp, "ann", "one")
    assert connects(node.tcp, "admin", "secret-1") and not connects(node.tcp, "admin", "old")


def test_an_import_does_not_silently_share_rights_with_the_clients_of_the_cluster(tmp_path):
    users, acl = tmp_path / "users.csv", tmp_path / "acl.conf"
    users.write_text("user_id,password,is_superuser\nblocked,pw,false\nbridge,pw,true\n")
    acl.write_text('{deny, {user, "blocked"}, all, ["#"]}.\n{allow, all, publish, ["news"]}.\n')
    arguments = ["emqx", "--users", users, "--acl", acl]
    with running(tmp_path, 1) as (node,):
        done(node, "PUT", "users/bridge", {"password": "ours"})
        done(node, "PUT", "access-rules/trucks?deny_others=true", {"publish": ["gps/+/%c/#"]})
        refused = run_import(node, *arguments, "--json")
        assert refused.returncode == 1 and len(get(node, "access-rules")["data"]) == 1
        report = json.loads(refused.stdout)
        assert places(report, "wider", "without a user") == ["auth.allow_anonymous"]
        assert places(report, "wider", "knows a user") == ["bridge"]
        assert places(report, "wider", "from elsewhere") == ["trucks"]
        (general,) = places(report, "wider", "has already")
        assert json.loads(general)["publish"] == ["news"]
        imported(node, *arguments, "--accept-wider")
        assert rights(node.tcp, "blocked", "pw", ["gps/hel/blocked/a", "news"]) == (set(), set())
        again = imported(node, *arguments, "--accept-wider")
        assert places(again, "wider", "") == ["auth.allow_anonymous"]


def aws_answers(folder, name, subject, status="ACTIVE"):
    """Makes a certificate for the thing `name`, and returns the answers of AWS about it."""
    (folder / "device").write_text("basicConstraints=CA:FALSE\n")
    openssl("req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
            "-keyout", f"{name}.key", "-subj", subject, "-out", "device.csr", folder=folder)
    openssl("x509", "-req", "-in", "device.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-days", "2",
            "-CAcreateserial", "-extfile", "device", "-out", f"{name}.pem", folder=folder)
    arn, thing = "arn:aws:iot:eu-north-1:123456789012:", "${iot:Connection.Thing.ThingName}"
    statements = [
        {"Effect": "Allow", "Action": "iot:Connect", "Resource": f"{arn}client/{thing}",
         "Condition": {"Bool": {"iot:Connection.Thing.IsAttached": ["true"]}}},
        {"Effect": "Allow", "Action": ["iot:Publish"],
         "Resource": [f"{arn}topic/data/{thing}/*", f"{arn}topic/$aws/things/{thing}/shadow/get",
                      arn + "topic/depot/${iot:Connection.Thing.Attributes[depot]}",
                      "arn:aws:iot:us-east-1:123456789012:topic/far"]},
        {"Effect": "Deny", "Action": "iot:Pub*", "Resource": f"{arn}topic/data/{thing}/admin"},
        {"Effect": "Allow", "Action": "iot:Publish", "Resource": f"{arn}topic/office",
         "Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}},
        {"Effect": "Allow", "Action": "iot:Subscribe", "Resource": f"{arn}topicfilter/*"},
        {"Effect": "Allow", "Action": "iot:Receive",
         "Resource": arn + "topic/cmd/hel/${iot:ClientId}/*"}]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    return [{"certificateDescription": {
                "certificateArn": f"{arn}cert/{name}", "certificateId": name, "status": status,
                "certificatePem": (folder / f"{name}.pem").read_text()}},
            {"things": [name]},
            {"effectivePolicies": [{"policyName": "fleet", "policyDocument": document}]}]


@pytest.fixture
def certified(tmp_path):
    """A node whose clients have certificates."""
    node = configure(tmp_path)
    config = tmp_path / "meridian.toml"
    config.write_text(config.read_text().replace(
        "[listeners.ws]", 'client_ca = "ca.pem"\n[listeners.ws]') + CLOSED)
    node.start()
    yield node
    node.kill()


def test_a_certificate_of_aws_iot_keeps_the_rights_of_its_policies(certified):
    node, folder = certified, certified.folder
    things = [{"thingName": "van-1", "thingTypeName": "Vans", "attributes": {"depot": "north"}}]
    answers = [{"things": things}, *aws_answers(folder, "van-1", "/CN=serial-1"),
               *aws_answers(folder, "van-2", "/CN=serial-2", "REVOKED"),
               *aws_answers(folder, "van-3", "/CN=tracker"),
               *aws_answers(folder, "van-4", "/CN=tracker"),
               *aws_answers(folder, "van-5", "/OU=Amazon Web Services O=Amazon.com Inc./CN=a")]
    file = folder / "aws-iot.json"
    file.write_text("\n".join(json.dumps(answer, indent=4) for answer in answers))
    assert "--accept-wider" in run_import(node, "aws-iot", file, "--deny-others").stderr
    report = imported(node, "aws-iot", file, "--deny-others", "--accept-wider")
    assert places(report, "wider", "not active") == ["certificate van-2"]
    assert places(report, "left_out", "certificate") == [f"certificate van-{n}" for n in "534"]
    assert places(report, "left_out", "Condition") == ["policy fleet"]
    vehicle = get(node, "vehicles/van-1")
    assert (vehicle["group"], vehicle["notes"]) == ("Vans", "depot: north")

    def tls(name):
        return [node.ca, folder / f"{name}.pem", folder / f"{name}.key"]

    topics = ["data/van-1/a/b", "data/van-1", "data/van-1/admin", "data/van-2/a", "depot/north",
              "depot/south", "far", "office", "cmd/hel/van-1/#", "cmd/hel/van-2/#", "#"]
    assert rights(node.tls, "van-1", None, topics, tls=tls("van-1")) == (
        {"data/van-1/a/b", "depot/north"}, {"cmd/hel/van-1/#"})
    for name in ["van-2", "van-3"]:
        assert rights(node.tls, name, None, topics, tls=tls(name)) == (set(), set())
    assert not connects(node.tls, "van-9", None, tls=tls("van-1"))

    ca, cert, key = map(str, tls("van-1"))
    own = mqtt_connection_builder.mtls_from_path(
        endpoint="localhost", port=node.tls, ca_filepath=ca, cert_filepath=cert,
        pri_key_filepath=key, client_id="van-1")
    own.connect().result(WAIT_S)
    granted, _ = own.subscribe("cmd/hel/van-1/#", aws_mqtt.QoS.AT_LEAST_ONCE)
    assert granted.result(WAIT_S)["qos"] == aws_mqtt.QoS.AT_LEAST_ONCE
    own.disconnect().result(WAIT_S)


def test_the_fleet_of_traccar_becomes_vehicles_and_fences_with_the_same_events(node, tmp_path):
    report = imported(node, "traccar", TRACCAR)
    left_out = sorted(places(report, "left_out", ""))
    assert left_out == ["Area 4", "Area 5", "Eero", "Traccar", "a/b"]
    expected = {"name": 'Van "7", old', "group": "North", "driver": "Aino", "icon": "van",
                "notes": "phone: +358 1"}
    assert expected.items() <= get(node, "vehicles/0356938").items()
    assert {"name": "Bus Töölö", "driver": "Ilona"}.items() <= get(node, "vehicles/bus").items()
    assert get(node, "fences/traccar-1")["properties"]["speed_limit_mps"] == pytest.approx(18.52)

    rows = list(csv.DictReader((TRACCAR / "events.csv").read_text().splitlines()))
    start_s = int(time.time()) - 600 * len(rows)
    fixes = [{"ts": (start_s + 600 * number) * 1000, "lat": float(row["lat"]),
              "lon": float(row["lon"])} for number, row in enumerate(rows)]
    # The unknown device is first, so that its alerts would be there before the others.
    devices = ["other", "0356938", "bike", "bus"]
    for device in devices:
        done(node, "POST", "publish",
             {"topic": f"gps/hel/{device}/position", "qos": 1, "payload": json.dumps(fixes)})
    types = {"+": "geofenceEnter", "-": "geofenceExit"}
    theirs = sorted((device, fix["ts"], types[event[0]], f"traccar-{event[1:]}")
                    for device in devices for fix, row in zip(fixes, rows, strict=True)
                    for event in row.get(device, "").split())

    def ours():
        return sorted((alert["device"], alert["ts"], alert["type"], alert["fence"]["id"])
                      for alert in get(node, "alerts?limit=500")["data"] if "fence" in alert)

    until(lambda: len(ours()) >= len(theirs))
    assert ours() == theirs

    earlier = shutil.copytree(TRACCAR, tmp_path / "earlier")
    (earlier / "links-by-jq.json").replace(earlier / "links.json")
    again = imported(node, "traccar", earlier)
    assert again["stored"]["vehicles"]["unchanged"] == 3
    assert again["findings"] == report["findings"]
