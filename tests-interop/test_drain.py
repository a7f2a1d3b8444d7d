"""The drain of a node disturbs only the shards that it leads."""

from fleet_api import done, get, until
from light_fleet import light_cluster


def settled_leaders(node, expected):
    shards = get(node, "shards")["data"]
    leaders = {shard["shard"]: shard["leader"] for shard in shards}
    is_settled = all(shard["settled"] for shard in shards)
    return leaders if is_settled and set(leaders.values()) == expected else None


def test_the_other_nodes_keep_their_shards(tmp_path):
    with light_cluster(tmp_path, 3 * ["all"]) as (node, *_):
        before = until(lambda: settled_leaders(node, {1, 2, 3}))
        done(node, "POST", "nodes/1/drain")
        after = until(lambda: settled_leaders(node, {2, 3}))
        assert [leader for shard, leader in before.items() if after[shard] != leader] == [1]
