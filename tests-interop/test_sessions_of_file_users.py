"""The sessions of a user end when no node has the user in its file any more."""

import os
import subprocess
from pathlib import Path

from conftest import Broker, free_port
from plain_node import until
from receivers import change, cluster
from tenant_fleet import PASSWORD, Client


def test_sessions_end_with_the_last_file_also_if_its_node_was_stopped(tmp_path: Path) -> None:
    subprocess.run([os.environ["MERIDIAN_BIN"], "user", "add", "NAME", "--file", "users.toml"],
                   cwd=tmp_path, input=f"{PASSWORD}\n", text=True, check=True)
    entry = (tmp_path / "users.toml").read_text()
    users = ["leaver", "in-one-file", "of-cluster", "stayer"]

    def write_file(folder: Path, names: list[str]) -> None:
        folder.mkdir(exist_ok=True)
        (folder / "users.toml").write_text("".join(entry.replace("NAME", name) for name in names))

    def is_settled(node: Broker) -> bool:
        return "leaver" not in (node.folder / "data" / "file-users.json").read_text()

    def has_session(user: str) -> bool:
        with Client(second, user, user, persistent=True) as client:
            assert client.code == 0
            return client.has_session

    write_file(tmp_path / "1", ["in-one-file"])
    write_file(tmp_path / "2", users)
    with cluster(tmp_path, 2, '[auth]\nusers_file = "users.toml"') as (first, second):
        second.kill()
        second.tcp = free_port()
        with open(second.folder / "meridian.toml", "a") as config:
            config.write(f'\n[listeners.tcp]\nbind = "127.0.0.1:{second.tcp}"')
        second.start()
        change(first, "PUT", "users/of-cluster", {"password": PASSWORD})
        assert not any(map(has_session, users))
        second.kill()
        write_file(second.folder, ["stayer"])
        second.start()
        until(lambda: is_settled(second))
        write_file(second.folder, users)
        change(second, "POST", "reload")
        assert list(filter(has_session, users)) == users[1:]
