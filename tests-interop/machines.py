"""Machines on which the commands of the documentation run as they are written.

Each machine is a set of namespaces with its own users, /etc, /var/lib and address. The machines of
a network reach each other, and nothing else. machine/bin has the stand-ins for system commands."""

import json
import os
import re
import select
import subprocess
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
WAIT = 120
PASSWORD = "a password for tests"
PROMPTS = (b"password: ", b"once more: ")
VARIABLES = {"PATH": "/run/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LD_LIBRARY_PATH": "/run/lib"}

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as several users")


def code_blocks(page, language):
    """Returns the blocks of one language in a page of docs/."""
    text = (ROOT / "docs" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


class Machine:
    def __init__(self, shared, address):
        self.address, self.variables = address, dict(VARIABLES)
        self.home = shared / "homes" / address
        self.home.mkdir(parents=True)
        # The stand-in for a package has its name as the content.
        (self.home / "meridian_1.0.0_amd64.deb").write_text("meridian")
        self.process = subprocess.Popen(
            ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc",
             ROOT / "tests-interop/machine/boot", os.environ["MERIDIAN_BIN"], shared],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout.readline() == "booted\n"
        self.root = Path(f"/proc/{self.process.pid}/root")
        (self.root / "run/folder").write_text(f"/run/shared/homes/{address}")

    def attempt(self, commands):
        """Types commands into a terminal, and a password at each prompt for one. They begin in the
        folder in which the last ones ended. Returns the exit code and the output."""
        script = f'cd "$(</run/folder)"\n{commands}\npwd >/run/folder'
        spaces = f"/proc/{self.process.pid}/ns"
        keyboard, terminal = os.openpty()
        shell = subprocess.Popen(
            ["nsenter", f"--mount={spaces}/mnt", f"--net={spaces}/net",
             f"--pid={spaces}/pid_for_children", "setsid", "--ctty", "bash", "-euc", script],
            stdin=terminal, stdout=terminal, stderr=terminal, env=self.variables, umask=0o022)
        output, deadline = b"", time.monotonic() + WAIT
        try:
            while shell.poll() is None or select.select([keyboard], [], [], 0)[0]:
                assert time.monotonic() < deadline, f"{commands}\ndoes not end: {output}"
                if select.select([keyboard], [], [], 0.02)[0]:
                    output += os.read(keyboard, 65536)
                    if output.endswith(PROMPTS):
                        os.write(keyboard, f"{PASSWORD}\n".encode())
        finally:
            os.close(keyboard)
            os.close(terminal)
        return shell.returncode, output.decode().replace("\r\n", "\n")

    def run(self, commands):
        """Returns the output of commands that must succeed."""
        code, output = self.attempt(commands)
        assert code == 0, f"on {self.address}:\n{commands}\n{output}\n{self.journal()}"
        return output

    def journal(self):
        file = self.root / "var/log/journal"
        return file.read_text()[-4000:] if file.exists() else ""

    def wait_until_ready(self, members, standbys=0, before=""):
        """Waits until the service sees these numbers of nodes that are ready, and that stand by.
        `before` are commands that give access to its API."""
        deadline = time.monotonic() + WAIT
        while True:
            code, output = self.attempt(f"{before}\nmeridian node list --json")
            nodes = json.loads(output)["data"] if code == 0 else []
            ready = sum(node["up"] and not node.get("not_ready") for node in nodes)
            if (ready, sum(bool(node.get("standby")) for node in nodes)) == (members, standbys):
                return
            is_running = self.attempt("systemctl is-active meridian")[0] == 0
            assert is_running and time.monotonic() < deadline, f"{output}\n{self.journal()}"
            time.sleep(0.3)


class Network:
    """Machines in 10.0.0.0/8. The first one has the bridge to which the others are connected."""

    def __init__(self, shared):
        self.shared, self.machines = shared, []
        (shared / "backups").mkdir()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for machine in self.machines:
            machine.process.communicate(timeout=WAIT)

    def add(self, address):
        machine = Machine(self.shared, address)
        self.machines.append(machine)
        first = self.machines[0]
        if machine is first:
            # Without an address of its own, a bridge changes it with each new port.
            machine.run("ip link add eth0 address 02:00:00:00:00:01 type bridge")
        else:
            port = f"port{len(self.machines)}"
            subprocess.run(["nsenter", f"--net=/proc/{first.process.pid}/ns/net", "ip", "link",
                            "add", port, "up", "master", "eth0", "type", "veth", "peer", "name",
                            "eth0", "netns", str(machine.process.pid)], check=True)
        machine.run(f"ip address add {address}/8 dev eth0\nip link set eth0 up")
        return machine
