"""Evaluates the network policy and the monitor of the Helm chart by the rules of Kubernetes."""

import shutil

import pytest
import yaml
from machines import code_blocks
from test_helm_chart import render

pytestmark = pytest.mark.skipif(shutil.which("helm") is None, reason="Helm is missing")

NAMESPACES = ["iot", "ingress-nginx", "monitoring", "other"]


def documented():
    blocks = code_blocks("operating/kubernetes.md", "yaml")
    (block,) = (block for block in blocks if "podMonitor" in block)
    return yaml.safe_load(block)


def selects(selector, labels):
    assert set(selector) <= {"matchLabels"}
    return selector.get("matchLabels", {}).items() <= labels.items()


def admitted(objects, port):
    """Returns the namespaces from which a pod without labels reaches a port of the nodes."""
    policy = objects["NetworkPolicy", "meridian"]["spec"]
    rules = [rule for rule in policy["ingress"] if {"port": port} in rule["ports"]]

    def includes(peer, namespace):
        # Without a selector of namespaces, a peer is in that of the policy.
        spaces = peer.get("namespaceSelector")
        labels = {"kubernetes.io/metadata.name": namespace}
        is_there = namespace == "iot" if spaces is None else selects(spaces, labels)
        return is_there and selects(peer.get("podSelector", {}), {})

    def allows(rule, namespace):
        return "from" not in rule or any(includes(peer, namespace) for peer in rule["from"])

    return [name for name in NAMESPACES if any(allows(rule, name) for rule in rules)]


def test_by_default_only_the_own_namespace_reaches_the_api(tmp_path):
    assert admitted(render(tmp_path), "http") == ["iot"]


def test_the_documented_values_admit_the_ingress_and_prometheus_to_the_api_only(tmp_path):
    objects = render(tmp_path, **documented())
    assert admitted(objects, "http") == ["iot", "ingress-nginx", "monitoring"]
    assert "ingress-nginx" in admitted(objects, "ws")
    assert admitted(objects, "cluster") == []


def test_kube_prometheus_stack_selects_the_documented_monitor_and_that_the_pods(tmp_path):
    objects = render(tmp_path, **documented())
    monitor = objects["PodMonitor", "meridian"]
    # The selector of a release `prometheus` with the default values.
    assert selects({"matchLabels": {"release": "prometheus"}}, monitor["metadata"]["labels"])
    assert monitor["metadata"]["labels"]["app.kubernetes.io/instance"] == "meridian"
    pod = objects["StatefulSet", "meridian"]["spec"]["template"]
    assert selects(monitor["spec"]["selector"], pod["metadata"]["labels"])
