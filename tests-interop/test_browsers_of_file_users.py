"""A browser follows the password in the users file of the node through which it has subscribed."""

import os
import subprocess
from pathlib import Path

from fleet_api import done, get, until
from receivers import cluster, web_server
from tenant_data import browser_keys
from tenant_fleet import PASSWORD


def test_another_hash_on_another_node_ends_no_subscription(tmp_path: Path) -> None:
    def change_file(folder: Path, *words: str) -> None:
        subprocess.run([os.environ["MERIDIAN_BIN"], "user", *words, "--file", "users.toml"],
                       cwd=folder, input=f"{PASSWORD}\n", text=True, check=True)

    def browsers() -> list[str]:
        answer = get(second, "push/subscriptions", "desk")
        return sorted(browser["endpoint"][-1] for browser in answer["data"])

    (tmp_path / "push.key").write_text("5a" * 32)
    for folder in tmp_path / "1", tmp_path / "2":
        folder.mkdir()
        change_file(folder, "add", "desk")
        change_file(folder, "role", "desk", "viewer")
    with web_server() as web, cluster(tmp_path, 2, f"""
[auth]
users_file = "users.toml"
[push]
key_file = "{tmp_path}/push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.host}"]
""") as (first, second):
        for node in first, second:
            browser = {"endpoint": f"http://{web.host}/{node.folder.name}", "keys": browser_keys()}
            done(node, "POST", "push/subscriptions", {"subscription": browser}, "desk")
        assert browsers() == ["1", "2"]
        change_file(first.folder, "add", "desk")
        until(lambda: browsers() != ["1", "2"])
        assert browsers() == ["2"]
