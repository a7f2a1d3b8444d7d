"""Clusters with light nodes, which store only some shards of the regions, or none."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from conftest import Broker, configure, free_port
from fleet_api import get, until


def configure_cluster(folder: Path, roles: Sequence[str], regions: Sequence[str],
                      replication: int, more: str) -> list[Broker]:
    seeds = [f"127.0.0.1:{free_port()}" for _ in roles]
    nodes = []
    for number, (address, role) in enumerate(zip(seeds, roles, strict=True), 1):
        (folder / str(number)).mkdir()
        nodes.append(configure(folder / str(number)))
        file = nodes[-1].folder / "meridian.toml"
        text = file.read_text().replace("[node]", f'[node]\nid = {number}\ncopies = "{role}"')
        text = text.replace('["hel"]', f"{json.dumps(list(regions))}\ndefault_shards = 1")
        file.write_text(f'{text}[cluster]\nname = "test"\nbind = "{address}"\n'
                        f'seeds = {json.dumps(seeds)}\nbootstrap = ["{seeds[0]}"]\n'
                        f'replication = {replication}\nreplica_drop_delay = "1s"\n{more}')
    return nodes


@contextmanager
def light_cluster(folder: Path, roles: Sequence[str], regions: Sequence[str] = ("hel", "osl"),
                  replication: int = 3, more: str = "") -> Iterator[list[Broker]]:
    """Runs a node for each value of `node.copies` in `roles`. The first node founds the cluster,
    so it must store shards. `more` is added to the configuration of each node."""
    nodes = configure_cluster(folder, roles, regions, replication, more)
    voters = min(replication, sum(role != "sessions" for role in roles))
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        until(lambda: has_voters(nodes[0], voters))
        yield nodes
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def has_voters(node: Broker, count: int) -> bool:
    """Whether each group has at least `count` voters, as each of its replicas sees it."""
    return all(len(group["voters"]) >= count and not group["joint"]
               for member in get(node, "nodes")["data"]
               for group in member.get("groups") or [{"voters": []}])
