"""Types the commands of the pages "Three nodes" and "Upgrade" on four machines."""

import json

import pytest
from machines import Network, code_blocks, needs_root

pytestmark = needs_root

PAGE = "operating/three-nodes.md"
FOLDERS = "/var/lib/meridian /var/lib/meridian-identity"


@pytest.fixture
def network(tmp_path):
    with Network(tmp_path) as network:
        yield network


def test_the_page_leads_to_a_cluster_with_a_backup_whose_nodes_can_be_upgraded(network):
    own = network.add("10.0.0.100")
    nodes = [network.add(f"10.0.0.{number}") for number in (1, 2, 3)]
    own.run("echo 10.0.0.2 mqtt.example.com >>/etc/hosts")
    places = {"# On your own machine": [own], "# On each node": nodes, "# On one node": nodes[1:2]}

    printed = {}
    for block in code_blocks(PAGE, "sh"):
        printed[block] = [machine.run(block) for machine in places[block.splitlines()[0]]]
        if "systemctl enable" in block:
            for node in nodes:
                node.wait_until_ready(members=3)

    def outputs(command):
        (block,) = (block for block in printed if command in block)
        return printed[block]

    for checked in outputs("meridian config check"):
        assert checked.endswith(": valid\n") and "warning" not in checked, checked
    assert "3 nodes, 3 up" in outputs("meridian cluster status")[0]
    topic, position = outputs("meridian sub")[0].splitlines()[-1].split(" ", 1)
    assert (topic, json.loads(position)["lat"]) == ("geo/us-east/truck-7/position", 40.7128)
    assert len(outputs("meridian backup verify")) == 3
    # The keys of the authorities have not left the operator's machine.
    assert nodes[0].run("find . /etc/meridian -name '*-ca.key'") == ""

    process = nodes[2].run("cat /run/service.pid")
    nodes[2].run(code_blocks("operating/upgrade.md", "sh")[0])
    assert nodes[2].run("cat /run/service.pid") != process
    nodes[2].wait_until_ready(members=3)


def test_the_package_starts_nothing_and_names_the_next_steps(network):
    machine = network.add("10.0.0.1")
    installed = machine.run("apt install ./meridian_*.deb")
    assert PAGE in installed and "systemctl enable --now meridian" in installed
    assert machine.attempt("systemctl is-active meridian")[0] == 1
    assert machine.run(f"stat -c '%U %a' {FOLDERS}") == "meridian 700\n" * 2
    assert machine.run(f"find {FOLDERS} -mindepth 1") == ""
    assert machine.run("apt install ./meridian_*.deb") == "", "an upgrade has no next steps"


@pytest.mark.parametrize(("data", "left"), [
    ("touch meridian/data", []),
    ("mount -t tmpfs volume meridian; touch meridian/data", ["meridian"]),
    ("# The volume is not mounted.", ["meridian-identity", "meridian-identity/node.json"]),
    ("mv meridian /srv; ln -s /srv/meridian; touch meridian/data",
     ["meridian-identity", "meridian-identity/node.json"]),
], ids=["folder", "volume", "unmounted", "link"])
def test_a_purge_deletes_the_identity_only_with_the_data(network, data, left):
    machine = network.add("10.0.0.1")
    machine.run(f"apt install ./meridian_*.deb\ncd /var/lib\n{data}")
    machine.run("touch meridian-identity/node.json\nsh /run/packaging/debian/postrm purge")
    assert sorted(machine.run("find . -mindepth 1 -printf '%P\\n'").split()) == left


def test_the_upgrade_ends_with_the_reason_if_the_new_release_does_not_start(network):
    machine = network.add("10.0.0.1")
    machine.run("apt install ./meridian_*.deb\necho 'mistake = 1' >>/etc/meridian/meridian.toml")
    machine.run("systemctl start meridian\n"
                "timeout 60 tail --pid $(</run/service.pid) --sleep-interval 0.1 -f /dev/null")
    lines = code_blocks("operating/upgrade.md", "sh")[0].splitlines()
    (waits,) = (line for line in lines if "undrain" in line)
    assert "auth.mistake" in machine.run(waits.replace("timeout 60", "timeout 2"))
