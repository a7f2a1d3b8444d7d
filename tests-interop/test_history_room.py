"""A node without room for the history deletes none of it for the other nodes."""

import json
import time

from fleet_api import done, get, until
from light_fleet import configure_cluster

DAY_S = 86_400


def shard(node):
    return next(found for found in get(node, "shards")["data"] if found["shard"] == "b")


def problems(node):
    return " ".join(problem["text"] for problem in get(node, "problems")["data"])


def fill(node):
    """Sends more than 1 MB of history for past days."""
    begin = int(time.time()) - 4 * DAY_S
    for part in range(16):
        fixes = [{"ts": (begin + 3000 * at) * 1000, "lat": 60 + at / 100, "lon": 25,
                  "attrs": {f"a{key}": f"{part}-{at}-{key}-" * 14 for key in range(10)}}
                 for at in range(80)]
        done(node, "POST", "publish", {"topic": f"gps/b/bus-{part}/position", "qos": 1,
                                        "payload": json.dumps(fixes)})


def test_a_small_leader_gives_its_replica_up_and_another_small_node_refuses_it(tmp_path):
    # The placement rule prefers the nodes 2 and 3 for this shard.
    nodes = configure_cluster(tmp_path, ["all", "share", "share"], ["b"], 1,
                              '[geo]\nmax_late = "off"\n')
    large = nodes[0]
    for small in nodes[1:]:
        with (small.folder / "meridian.toml").open("a") as file:
            file.write('[history]\nmax_bytes = "1MB"\n')
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        until(lambda: shard(large)["settled"] and shard(large)["leader"] != 1)
        fill(large)

        def dropped():
            return sum(node.metric("meridian_history_days_dropped_total") for node in nodes)

        until(lambda: dropped() or list(shard(large)["voters"]) == ["1"] or time.sleep(0.5))
        assert not dropped()
        for number in 2, 3:
            text = f"node {number}: it has no room for a replica of b"
            until(lambda text=text: text in problems(large))
        until(lambda: not shard(large)["learners"])
        track = get(nodes[1], "devices/bus-0/track?limit=1000")
        assert len(track["data"]) == 80
    finally:
        for node in nodes:
            if node.process:
                node.kill()
