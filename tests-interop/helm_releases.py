"""Installs and upgrades the Helm chart with a real API server and controllers of Kubernetes. There
is no kubelet, so pods are created but do not run. A part of `make nightly`:

    scripts/setup-tools etcd kube-apiserver kubectl
    tests-interop/run -o python_files=helm_releases.py
"""

import json
import os
import secrets
import subprocess
from contextlib import ExitStack

import pytest
from conftest import free_port, make_certificates
from machines import code_blocks
from plain_node import until
from test_helm_chart import CHART

TRIAL = CHART.parent / "trial"
VALUES = [*sorted(TRIAL.glob("*.yaml")), CHART.parent.parent / "aws/eks/values.yaml"]
CONTROLLERS = "statefulset,job,disruption,serviceaccount,garbagecollector,pvc-protection"


def run(config, *command, text=None):
    # No variable of the user may lead to another cluster.
    environment = {"PATH": os.environ["PATH"], "HOME": str(config.parent)}
    return subprocess.run([*command, f"--kubeconfig={config}"], env=environment, input=text,
                          capture_output=True, text=True, timeout=120)


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    """Runs the servers, and returns the file with which clients reach them."""
    folder = tmp_path_factory.mktemp("kubernetes")
    make_certificates(folder)
    port, token, config = free_port(), secrets.token_hex(), folder / "config"
    etcd, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": "ca.pem"}
    config.touch(0o600)
    config.write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
    with ExitStack() as stack:
        def start(*command):
            log = stack.enter_context(open(folder / f"{command[0]}.log", "w"))
            process = subprocess.Popen(command, cwd=folder, env={"PATH": os.environ["PATH"]},
                                       stdout=log, stderr=log)
            stack.callback(stack.enter_context(process).kill)

        start("etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
              f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}",
              f"--initial-cluster=default={peer}")
        start("kube-apiserver", f"--etcd-servers={etcd}", f"--secure-port={port}",
              "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
              "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24",
              "--tls-cert-file=server.pem", "--tls-private-key-file=server.key",
              "--token-auth-file=tokens", "--authorization-mode=RBAC",
              "--service-account-key-file=server.pem", "--service-account-issuer=test",
              "--service-account-signing-key-file=server.key")
        until(lambda: run(config, "kubectl", "get", "--raw=/readyz").returncode == 0)
        start("kube-controller-manager", f"--kubeconfig={config}", "--secure-port=0",
              "--leader-elect=false", f"--controllers={CONTROLLERS}")
        yield config


class Namespace:
    """A new namespace that admits only pods of the security standard "restricted"."""

    def __init__(self, config):
        self.config, self.name = config, f"iot-{secrets.token_hex(4)}"
        self.kubectl("create", "namespace", self.name)
        self.kubectl("label", "namespace", self.name,
                     "pod-security.kubernetes.io/enforce=restricted")

    def run(self, *command):
        done = run(self.config, *command, f"--namespace={self.name}")
        # Warnings name deprecated fields, and pods that would be refused.
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    def kubectl(self, *words):
        return self.run("kubectl", *words)

    def release(self, values, *changes):
        # The server does not know the objects of the Prometheus operator.
        changes = ("podMonitor=false", "image.repository=registry.example/meridian", *changes)
        self.run("helm", "upgrade", "--install", "meridian", CHART, f"--values={values}",
                 *(f"--set={change}" for change in changes))

    def get(self, kind, field="metadata.name"):
        return self.kubectl("get", kind, f"--output=jsonpath={{.items[*].{field}}}").split()

    def wait_for_nodes(self, count):
        until(lambda: self.get("pods") == [f"meridian-{number + 1}" for number in range(count)])

    def evict(self, pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return run(self.config, "kubectl", "create", "--filename=-",
                   f"--raw=/api/v1/namespaces/{self.name}/pods/{pod}/eviction",
                   text=json.dumps(eviction))


@pytest.fixture
def namespace(config):
    return Namespace(config)


@pytest.mark.parametrize("values", VALUES, ids=lambda path: path.stem)
def test_the_objects_and_their_pods_are_admitted(namespace, values):
    namespace.release(values)
    until(lambda: namespace.get("pods"))


def test_a_release_is_changed_rolled_back_and_removed_and_keeps_its_volumes(namespace, tmp_path):
    values = tmp_path / "values.yaml"
    values.write_text(code_blocks("operating/kubernetes.md", "yaml")[0])
    namespace.release(values)
    namespace.wait_for_nodes(3)
    index = r"metadata.labels.apps\.kubernetes\.io/pod-index"
    assert namespace.get("pods", index) == ["1", "2", "3"]
    namespace.release(values, "replicas=5", "image.tag=next", "listeners.quic=true",
                      "config.geo.min_distance=20m")
    namespace.wait_for_nodes(5)
    namespace.run("helm", "rollback", "meridian")
    namespace.wait_for_nodes(3)
    namespace.run("helm", "uninstall", "meridian")
    namespace.wait_for_nodes(0)
    assert len(namespace.get("pvc")) == 5


def test_the_first_node_gets_the_volume_that_the_restore_has_filled(namespace):
    values = TRIAL / "restore.yaml"
    namespace.release(values, "restore=")
    namespace.wait_for_nodes(3)
    namespace.kubectl("scale", "statefulset/meridian", "--replicas=0")
    namespace.kubectl("delete", "pvc", "-l", "app.kubernetes.io/instance=meridian")
    namespace.release(values, "restore=newest")
    (pod,) = until(lambda: namespace.get("pods"))
    assert pod.startswith("meridian-restore-")
    (filled,) = namespace.get("pvc", "metadata.uid")
    namespace.release(values, "restore=")
    namespace.wait_for_nodes(3)
    assert namespace.get("pvc", "metadata.uid")[0] == filled


def test_only_one_node_at_a_time_is_evicted(namespace):
    namespace.release(TRIAL / "smallest.yaml")
    namespace.wait_for_nodes(3)
    ready = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
    for pod in namespace.get("pods"):
        namespace.kubectl("patch", "pod", pod, "--subresource=status", "-p", json.dumps(ready))
    until(lambda: namespace.get("pdb", "status.disruptionsAllowed") == ["1"])
    assert namespace.evict("meridian-1").returncode == 0
    assert "disruption budget" in namespace.evict("meridian-2").stderr
