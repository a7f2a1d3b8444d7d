"""Runs the first boot of the nodes of packaging/aws, and checks the configuration that each
template gives. The commands of AWS are stand-ins, and the machines have no way out."""

import shutil
import subprocess

import pytest
import test_helm_chart as chart
import yaml
from cloudformation import REGION, Stack
from conftest import make_certificates
from machines import ROOT, Network, code_blocks, needs_root

PAGE = "operating/aws.md"
NODES = {"Image": "ami-0", "Package": "s3://packages/meridian_1.0.0_arm64.deb",
         "Secret": f"arn:aws:secretsmanager:{REGION}:123456789012:secret:meridian"}
BROKERS = "b-1.kafka.invalid:9098,b-2.kafka.invalid:9098"
MORE = """[auth]
users_file = "users.toml"
acl_file = "acl.toml"
[limits]
max_keep_alive = "300s"
"""
WITH_KEYS = "set -a; . /etc/meridian/api.env; set +a"
# The warnings of `config check` also depend on how far a node has come with its data.
WITHOUT_DATA = "systemctl stop meridian; find /var/lib/meridian{,-identity} -mindepth 1 -delete"


def block(command):
    (found,) = (block for block in code_blocks(PAGE, "sh") if command in block)
    return found


def write(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def services(nodes, **database):
    """Returns the stacks of the bucket and the sinks, beside the stack of the nodes."""
    imports = nodes.exports()
    return [Stack("bucket.yaml", "meridian-backups", CopyTo="copies"),
            Stack("msk.yaml", "meridian-msk", imports, Brokers=BROKERS),
            Stack("rds.yaml", "meridian-rds", imports, **database)]


class Account:
    """The buckets, secrets and pages that the stand-ins for `aws` and `curl` serve."""

    def __init__(self, network):
        self.network, self.shared = network, network.shared
        architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
        # The address in the user guide of Systems Manager, "Manually installing SSM Agent".
        self.agent = (self.shared / f"web/s3.{REGION}.amazonaws.com/amazon-ssm-{REGION}/latest"
                      / f"debian_{architecture}/amazon-ssm-agent.deb")
        write(self.agent, "amazon-ssm-agent")
        self.package = self.shared / "buckets" / NODES["Package"].removeprefix("s3://")
        write(self.package, "meridian")

        own = network.add("10.0.0.100")
        make_certificates(own.home, "DNS:meridian.meridian")
        write(own.home / "more.toml", MORE)
        own.run("cp ca.pem cluster-ca.pem; cp server.pem node.pem; cp server.key node.key\n"
                "cp /run/packaging/etc/acl.toml .; meridian user add truck-7")
        own.run(block("create-secret"))
        self.authority = (own.home / "ca.pem").read_text()

    def keep(self, stack, resource):
        name, text = stack.secret(resource)
        write(self.shared / "secrets" / REGION / name, text)

    def boot(self, stack, resource):
        """Returns the machine of an instance, and the exit code and output of its first boot."""
        self.keep(stack, "BackupSecret")
        machine = self.network.add(stack.properties(resource)["PrivateIpAddress"])
        # The node sends its backups to a closed port of its own machine.
        machine.variables["MERIDIAN__BACKUP__ENDPOINT"] = "http://127.0.0.1:9000"
        script = stack.properties("NodeTemplate")["LaunchTemplateData"]["UserData"]
        write(machine.home / "user-data", script)
        return machine, *machine.attempt("bash user-data")


@pytest.fixture
def account(tmp_path):
    with Network(tmp_path) as network:
        yield Account(network)


def assert_valid_and_safe(checked):
    # The API is open to the private network for the health checks of the load balancer.
    warnings = [line for line in checked.splitlines()
                if line.startswith("warning") and "listeners.http.bind" not in line]
    assert ": valid" in checked and not warnings, checked


@needs_root
def test_the_first_boot_makes_a_cluster_that_a_second_region_joins(account):
    first = Stack("region.yaml", "meridian", **NODES)
    machines = []
    for resource in ("Node1", "Node2", "Node3"):
        machine, code, output = account.boot(first, resource)
        assert code == 0, output
        assert machine.run("cat /var/log/packages").split() == ["meridian", "amazon-ssm-agent"]
        machines.append(machine)
    machines[0].wait_until_ready(members=3, before=WITH_KEYS)

    second = Stack("region.yaml", "meridian", Role="second", Network="10.21", OtherNetwork="10.20",
                   **NODES)
    standby, code, output = account.boot(second, "Node1")
    assert code == 0, output
    machines[0].wait_until_ready(members=3, standbys=1, before=WITH_KEYS)
    for machine in (standby, machines[0]):
        machine.run(WITHOUT_DATA)
        check = "sudo -u meridian meridian config check /etc/meridian/meridian.toml"
        assert_valid_and_safe(machine.run(f"{WITH_KEYS}\n{check}"))


@needs_root
def test_a_node_is_installed_although_the_agent_is_not_found(account):
    account.agent.unlink()
    machine, code, output = account.boot(Stack("region.yaml", "meridian", **NODES), "Node1")
    assert code == 0 and "The agent of Systems Manager was not installed" in output, output
    assert machine.run("cat /var/log/packages") == "meridian\n"
    assert machine.attempt("systemctl is-active meridian")[0] == 0, machine.journal()


@needs_root
def test_a_failed_first_boot_leaves_a_shell(account):
    account.package.unlink()
    machine, code, output = account.boot(Stack("region.yaml", "meridian", **NODES), "Node1")
    assert code != 0, output
    assert machine.run("cat /var/log/packages") == "amazon-ssm-agent\n"


@needs_root
def test_a_node_takes_the_variables_of_the_bucket_and_the_sinks(account):
    nodes = Stack("region.yaml", "meridian", **NODES)
    machine, code, output = account.boot(nodes, "Node1")
    assert code == 0, output
    machine.run(WITHOUT_DATA)
    download = block("rds-ca.pem").splitlines()[-1]
    write(account.shared / "web" / download.split("https://")[1], account.authority)
    machine.run(f"cd /etc/meridian\n{download}")
    (policy,) = nodes.properties("NodeRole")["Policies"]
    (condition,) = (statement["Condition"]["StringEquals"]
                    for statement in policy["PolicyDocument"]["Statement"]
                    if "Condition" in statement)

    for stack in services(nodes):
        (tag,) = stack.properties("Variables")["Tags"]
        assert condition == {f"aws:ResourceTag/{tag['Key']}": tag["Value"]}
        account.keep(stack, "Variables")
        commands = block(">>/etc/meridian/api.env").replace("meridian-rds", stack.name)
        assert_valid_and_safe(machine.run(commands))
    variables = machine.run(f"{WITH_KEYS}\nenv").splitlines()
    assert f"MERIDIAN__SINKS__LAKE__BOOTSTRAP_SERVERS={BROKERS}" in variables
    assert "MERIDIAN__BACKUP__PATH=s3://meridian-backups-bucket/fleet" in variables


@pytest.mark.skipif(shutil.which("helm") is None, reason="Helm is missing")
def test_the_chart_takes_the_values_for_eks_and_the_variables(tmp_path):
    cluster = Stack("eks.yaml", "meridian", AdminAddresses=["203.0.113.0/24"])
    stacks = services(cluster, CaFile="/run/secrets/files/rds-ca/rds-ca.pem")
    (added,) = code_blocks(PAGE, "yaml")
    own = code_blocks("operating/kubernetes.md", "yaml")[0].replace("prod", "trial")
    write(tmp_path / "own.yaml", own)
    write(tmp_path / "added.yaml",
          added.replace("s3://BUCKET/fleet", stacks[0].output("BackupFolder")))
    files = [ROOT / "packaging/aws/eks/values.yaml", tmp_path / "own.yaml", tmp_path / "added.yaml"]
    objects = chart.render_files(*files)

    chart.make_secrets(tmp_path)
    write(tmp_path / "secrets/files/rds-ca/rds-ca.pem",
          (tmp_path / "secrets/server/ca.crt").read_text())
    pod = chart.Pod(tmp_path, 1, objects, chart.free_addresses("meridian-nodes.iot.svc"))
    nodes = objects["StatefulSet", "meridian"]["spec"]
    (container,) = nodes["template"]["spec"]["containers"]
    secrets = dict(stack.secret("Variables") for stack in stacks)
    assert [source["secretRef"]["name"] for source in container["envFrom"]] == list(secrets)
    for text in secrets.values():
        pod.environment |= (line.split("=", 1) for line in pod.changed(text).splitlines())
    checked = pod.run(["/usr/bin/meridian", "config", "check", "/etc/meridian/meridian.toml"])
    assert checked.returncode == 0, checked
    assert_valid_and_safe(checked.stdout + checked.stderr)

    storage = yaml.safe_load((ROOT / "packaging/aws/eks/storage.yaml").read_text())
    (claim,) = nodes["volumeClaimTemplates"]
    assert claim["spec"]["storageClassName"] == storage["metadata"]["name"]
    # The job that restores a backup needs the key of the bucket, too.
    write(tmp_path / "restore.yaml", "restore: newest")
    job = chart.render_files(*files, tmp_path / "restore.yaml")["Job", "meridian-restore"]
    assert job["spec"]["template"]["spec"]["containers"][0]["envFrom"] == container["envFrom"]


@pytest.mark.parametrize(("file", "parameters"), [
    ("region.yaml", NODES), ("eks.yaml", {"AdminAddresses": ["203.0.113.0/24"]})])
def test_kafka_and_the_database_are_in_the_network_of_the_nodes_and_admit_them(file, parameters):
    nodes = Stack(file, "meridian", **parameters)
    _, kafka, database = services(nodes)
    subnets = [nodes.reference(f"Subnet{zone}") for zone in (1, 2, 3)]
    assert kafka.properties("Kafka")["BrokerNodeGroupInfo"]["ClientSubnets"] == subnets
    assert database.properties("Subnets")["SubnetIds"] == subnets
    for stack in (kafka, database):
        access = stack.properties("Access")
        (rule,) = access["SecurityGroupIngress"]
        assert access["VpcId"] == nodes.reference("Vpc")
        assert rule["SourceSecurityGroupId"] == nodes.output("SecurityGroup")
        assert f":{rule['FromPort']}" in stack.secret("Variables")[1]


def test_the_bucket_is_copied_to_one_with_versions():
    copy = Stack("bucket.yaml", "copy")
    assert copy.properties("Bucket")["VersioningConfiguration"] == {"Status": "Enabled"}
    assert copy.properties("Bucket")["ReplicationConfiguration"] is None

    source = Stack("bucket.yaml", "source", CopyTo=copy.output("Bucket"))
    (rule,) = source.properties("Bucket")["ReplicationConfiguration"]["Rules"]
    destination = f"arn:aws:s3:::{copy.output('Bucket')}"
    assert rule["Destination"]["Bucket"] == destination
    statements = source.properties("CopyRights")["PolicyDocument"]["Statement"]
    (rights,) = (found["Action"] for found in statements if found["Resource"] == f"{destination}/*")
    assert {"s3:ReplicateObject", "s3:ReplicateDelete"} <= set(rights)
