"""A node that was away leads a shard again only when it has applied the log."""

import json

from fleet_api import get, running, until
from test_consumer_backlogs import FIRST_FIX_S, LIMITS, publish


def stored_positions(device):
    fixes = [{"ts": FIRST_FIX_S + 10 * n, "lat": 60 + n / 1000, "lon": 25} for n in range(1000)]
    return f"gps/hel/bus-{device}/position", json.dumps(fixes)


def test_a_node_applies_the_log_before_it_gets_the_leadership_back(tmp_path):
    def shard(node):
        return next(one for one in get(node, "shards")["data"] if one["shard"] == "hel")

    with running(tmp_path, 3, LIMITS) as nodes:
        leader = until(lambda: (now := shard(nodes[0]))["settled"] and now["leader"])
        away, other = nodes[leader - 1], nodes[leader % 3]
        away.stop()
        publish(other, map(stored_positions, range(30)))
        missed = shard(other)["applied_index"]
        away.launch()
        until(lambda: shard(other)["leader"] == leader)
        groups = next(one for one in get(other, "nodes")["data"] if one["id"] == leader)["groups"]
        assert next(one for one in groups if one["group"] == "hel")["applied_index"] >= missed
