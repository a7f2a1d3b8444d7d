"""Runs the pods of the Helm chart on loopback, with the configuration, the environment and the
commands that Kubernetes would give them."""

import json
import os
import re
import shutil
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest
import yaml
from conftest import free_port, make_certificates

CHART = Path(__file__).resolve().parent.parent / "packaging/helm/meridian"
NODES = 3
WAIT = 60
TOKEN = "a token of the API for tests"
VALUES = {
    "replicas": NODES,
    "image": {"repository": "registry.example/meridian"},
    "clusterName": "trial",
    "secrets": {"api": "api", "cluster": "cluster", "server": "server", "users": "users",
                "join": "join", "backup": "backup", "files": ["devices"]},
    "listeners": {"tcp": True, "ws": True, "wss": True, "quic": True, "http_ingest": True,
                  "coap": True, "coaps": True, "clientCa": True},
    "config": {"sharding": {"regions": ["hel"], "default_shards": 2},
               "limits": {"max_sessions": 1000000},
               "listeners": {"coaps": {"psk_file": "/run/secrets/files/devices/keys"}},
               "backup": {"path": "/mnt/backups"}},
    "acl": """[[rule]]
publish = ["gps/+/%u/position"]
[[rule]]
effect = "bind"
clients = ["%u"]
""",
}
# The keys of a secret with a certificate.
KEYS = {"ca.pem": "ca.crt", "server.pem": "tls.crt", "server.key": "tls.key"}
# The other secrets that are files. The configuration is only valid if it finds them.
FILES = {"backup/backup.key": "0a" * 32, "files/devices/keys": "bike:" + "0b" * 16}

pytestmark = pytest.mark.skipif(shutil.which("helm") is None, reason="Helm is missing")


def render(folder, **values):
    (folder / "values.json").write_text(json.dumps(VALUES | values))
    return render_files(folder / "values.json")


def render_files(*files):
    command = ["helm", "template", "meridian", str(CHART), "--namespace", "iot"]
    rendered = subprocess.run([*command, *(f"--values={file}" for file in files)], check=True,
                              capture_output=True, text=True).stdout
    objects = [found for found in yaml.safe_load_all(rendered) if found]
    return {(found["kind"], found["metadata"]["name"]): found for found in objects}


class Pod:
    """A pod of the StatefulSet. Its volumes are folders, and its ports are free ones.

    `addresses` has an address on loopback for each one that a node advertises."""

    def __init__(self, folder, index, objects, addresses, region="first"):
        self.folder, self.index = folder / f"{region}-{index}", index
        self.http, self.addresses = free_port(), addresses
        container = objects["StatefulSet", "meridian"]["spec"]["template"]["spec"]["containers"][0]
        self.command = container["command"] + container["args"]
        self.stop_command = container["lifecycle"]["preStop"]["exec"]["command"]
        self.probe = container["readinessProbe"]["httpGet"]["path"]
        (advertised,) = (variable["value"] for variable in container["env"]
                         if variable["name"] == "MERIDIAN__CLUSTER__ADVERTISE")
        own = addresses[advertised.replace("$(POD_NAME)", f"meridian-{index}")]
        self.changes = {
            "/etc/meridian": str(self.folder), "/run/secrets": str(folder / "secrets"),
            "/var/lib/meridian": str(self.folder / "volume"),
            "/mnt/backups": str(folder / "backups"),
            "/usr/bin/meridian": os.environ["MERIDIAN_BIN"],
            "0.0.0.0:18083": f"127.0.0.1:{self.http}", "0.0.0.0:7883": own, **addresses,
        }
        self.folder.mkdir()
        (self.folder / "volume").mkdir()
        for file, text in objects["ConfigMap", "meridian"]["data"].items():
            (self.folder / file).write_text(self.changed(text))
        self.environment = {
            **os.environ, "MERIDIAN_API": f"http://127.0.0.1:{self.http}",
            **self.variables(container["env"])}
        self.process = None

    def changed(self, text):
        for old, new in self.changes.items():
            text = text.replace(old, new)
        return re.sub(r"0\.0\.0\.0:\d+", lambda _: f"127.0.0.1:{free_port()}", text)

    def variables(self, listed):
        fields = {"metadata.name": f"meridian-{self.index}",
                  "metadata.labels['apps.kubernetes.io/pod-index']": str(self.index),
                  "metadata.labels['topology.kubernetes.io/zone']": ""}
        found = {}
        for variable in listed:
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                value = fields[source["fieldRef"]["fieldPath"]]
            elif "secretKeyRef" in source:
                assert source["secretKeyRef"]["key"] == "token"
                value = TOKEN
            else:
                value = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], variable["value"])
            found[variable["name"]] = self.changed(value)
        return found

    def run(self, command, **options):
        words = [self.changed(word) for word in command]
        return subprocess.run(words, env=self.environment, capture_output=True, text=True,
                              timeout=WAIT, **options)

    def run_container(self, container):
        """Runs another container with the volume of this pod."""
        words = [self.changed(word) for word in container["command"] + container["args"]]
        environment = {**os.environ, **self.variables(container["env"])}
        return subprocess.run(words, env=environment, capture_output=True, text=True, timeout=WAIT)

    def lose_volume(self):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.folder / "volume")
        (self.folder / "volume").mkdir()

    def start(self):
        with open(self.folder / "log", "a") as log:
            self.process = subprocess.Popen([self.changed(word) for word in self.command],
                                            env=self.environment, stdin=subprocess.DEVNULL,
                                            stdout=log, stderr=log)

    def wait_until_ready(self):
        deadline = time.monotonic() + WAIT
        while True:
            try:
                urllib.request.urlopen(f"http://127.0.0.1:{self.http}{self.probe}", timeout=1)
                return
            except OSError:
                is_late = self.process.poll() is not None or time.monotonic() > deadline
                assert not is_late, (self.folder / "log").read_text()
                time.sleep(0.1)

    def wait_until_replicated(self):
        """A node whose volume is lost may only be replaced when the others have all data."""
        deadline = time.monotonic() + WAIT
        while True:
            answer = self.run(["/usr/bin/meridian", "shard", "list", "--json"], check=True)
            shards = json.loads(answer.stdout)["data"]
            if not any(shard["under_replicated"] for shard in shards):
                return
            assert time.monotonic() < deadline, shards
            time.sleep(0.2)

    def nodes(self):
        answer = self.run(["/usr/bin/meridian", "node", "list", "--json"], check=True)
        return json.loads(answer.stdout)["data"]

    def members(self):
        return [node["id"] for node in self.nodes()]


def free_addresses(domain, first=1):
    return {f"meridian-{index}.{domain}:7883": f"127.0.0.1:{free_port()}"
            for index in range(first, first + NODES)}


def make_secrets(tmp_path):
    secrets = {"cluster": "DNS:trial.meridian", "server": "DNS:mqtt.example"}
    for secret, names in secrets.items():
        folder = tmp_path / "secrets" / secret
        folder.mkdir(parents=True)
        make_certificates(folder, names)
        for old, new in KEYS.items():
            (folder / old).rename(folder / new)
        (folder / "tls.key").chmod(0o440)
    (tmp_path / "secrets/users").mkdir()
    (tmp_path / "backups").mkdir()
    subprocess.run([os.environ["MERIDIAN_BIN"], "user", "add", "bike", "--file", "users.toml"],
                   cwd=tmp_path / "secrets/users", input=b"secret\n", check=True,
                   capture_output=True)
    for path, text in FILES.items():
        file = tmp_path / "secrets" / path
        file.parent.mkdir(parents=True)
        file.write_text(text + "\n")
        file.chmod(0o440)


@pytest.fixture
def pods(tmp_path):
    make_secrets(tmp_path)
    addresses = free_addresses("meridian-nodes.iot.svc")
    objects = render(tmp_path)
    pods = [Pod(tmp_path, index, objects, addresses) for index in range(1, NODES + 1)]
    yield pods
    for pod in pods:
        if pod.process:
            pod.process.kill()
            pod.process.wait()
            # pytest shows this only for a test that has failed.
            print(f"The log of pod {pod.index}:", (pod.folder / "log").read_text(), sep="\n")


def test_the_configuration_is_valid_and_safe(pods):
    for pod in pods:
        checked = pod.run(["/usr/bin/meridian", "config", "check", "/etc/meridian/meridian.toml"])
        assert checked.returncode == 0, checked.stdout
        assert "warning" not in checked.stdout, checked.stdout


def test_the_job_that_restores_a_backup_reads_the_access_key_from_a_file(tmp_path):
    keys = {"endpoint": "https://minio.example:9000", "access_key_id": "AKIDTRIAL",
            "secret_access_key_file": "/run/secrets/backup/s3.secret"}
    config = VALUES["config"] | {"backup": {"path": "s3://backups/fleet", **keys}}
    objects = render(tmp_path, config=config, restore="newest")
    (container,) = objects["Job", "meridian-restore"]["spec"]["template"]["spec"]["containers"]
    assert container["args"] == ["backup", "restore", "s3://backups/fleet",
                                 "--config=/etc/meridian/meridian.toml"]
    file = objects["ConfigMap", "meridian"]["data"]["meridian.toml"]
    for key, value in keys.items():
        assert f'{key} = "{value}"' in file, file


def test_the_pods_found_a_cluster_are_updated_and_replace_lost_volumes(pods, tmp_path):
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait_until_ready()
    assert pods[0].members() == [1, 2, 3]

    # An update of the last pod.
    stopped = pods[2].run(pods[2].stop_command)
    assert stopped.returncode == 0, stopped
    pods[2].process.terminate()
    assert pods[2].process.wait(WAIT) == 0
    pods[2].start()
    pods[2].wait_until_ready()

    # The first pod, which has founded the cluster, loses its volume.
    pods[1].wait_until_replicated()
    pods[0].lose_volume()
    pods[0].start()
    pods[0].wait_until_ready()
    deadline = time.monotonic() + WAIT
    while pods[1].members() != [2, 3, 4]:
        assert time.monotonic() < deadline, pods[1].members()
        time.sleep(0.2)
    # Its commands find its new number.
    assert pods[0].run(pods[0].stop_command).returncode == 0

    # All volumes are lost, and a backup fills the first one.
    created = pods[1].run(["/usr/bin/meridian", "backup", "create", "/mnt/backups"])
    assert created.returncode == 0, created
    for pod in pods:
        pod.lose_volume()
    job = render(tmp_path, restore="newest")["Job", "meridian-restore"]
    restored = pods[0].run_container(job["spec"]["template"]["spec"]["containers"][0])
    assert restored.returncode == 0, restored
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait_until_ready()
    # The numbers of removed nodes are not used again. A node whose request to join is repeated may
    # skip some.
    members = pods[0].members()
    assert len(members) == 3 and min(members) > 4, members


def test_a_release_in_another_region_stands_by(pods, tmp_path):
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait_until_ready()

    first = pods[0].addresses
    peer = {"ipBlock": {"cidr": "10.20.0.0/16"}}
    objects = render(tmp_path, domain="west.example", otherRegion=list(first), standby=True,
                     firstNumber=101, networkPolicy={"nodes": [peer]})
    between_nodes = objects["NetworkPolicy", "meridian"]["spec"]["ingress"][1]
    assert peer in between_nodes["from"]
    # One node is enough to save the data.
    standby = Pod(tmp_path, 101, objects, first | free_addresses("west.example", 101), "second")
    pods.append(standby)
    standby.start()
    standby.wait_until_ready()
    # The pod is ready before it has joined, or the others could not find its address.
    deadline = time.monotonic() + WAIT
    while [node["id"] for node in pods[0].nodes() if node["standby"]] != [101]:
        assert time.monotonic() < deadline, (standby.folder / "log").read_text()
        time.sleep(0.2)
