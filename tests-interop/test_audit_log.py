"""The audit log keeps its changes through floods, restarts and restores."""

import os
import shutil
import subprocess

from fleet_api import yard
from plain_node import until
from tenant_fleet import PROVIDER_TOKEN, add_tenant, add_user, provider_of_node, sign_in


def entries(api, result):
    found = api.get("audit?limit=1000")["data"]
    return [one for one in found if one["result"] == result and one["action"].startswith("fence.")]


def test_changes_outlast_refused_calls_a_kill_and_a_restore(tmp_path):
    with provider_of_node(tmp_path) as provider:
        node = provider.node
        acme = add_tenant(provider, "acme", "acme:hel")
        add_user(provider, "eye@acme", role="viewer")
        viewer = sign_in(node, "eye@acme")
        acme.done("PUT", "fences/yard", yard())
        for _ in range(650):
            assert viewer.call("DELETE", "fences/yard").status == 403
        (put,) = entries(acme, "done")
        until(lambda: 200 <= len(entries(acme, "refused")) < 450)

        acme.done("DELETE", "fences/yard")
        node.kill()
        node.launch()
        node.wait_until_ready()
        changes = entries(provider, "done")
        assert (changes[0]["action"], changes[1:]) == ("fence.remove", [put])

        def backup(*arguments):
            access = {"MERIDIAN_API": node.url, "MERIDIAN_API_TOKEN": PROVIDER_TOKEN}
            subprocess.run([os.environ["MERIDIAN_BIN"], "backup", *arguments], cwd=node.folder,
                           env=os.environ | access, check=True, timeout=120)

        backup("create", "copies")
        node.kill()
        shutil.rmtree(node.folder / "data")
        backup("restore", "copies", "-c", "meridian.toml")
        node.launch()
        node.wait_until_ready()
        assert entries(sign_in(node, "admin@acme"), "done") == changes
