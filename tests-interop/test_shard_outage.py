"""Five light nodes go on with all other regions while the shard of one region has no majority.

The tests share one cluster, and each continues where the one before has ended.
"""

import json
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from light_fleet import configure_cluster
from plain_node import Node, until
from receivers import WebServer, web_server
from tenant_data import circle
from tenant_fleet import PROVIDER_TOKEN, Api, Client, add_tenant, add_user, position
from tenant_streams import Stream, Subscriptions

# By the placement rule, nodes 1 and 3 are a majority of each group except that of oulu.
VOTERS = {"oulu": [2, 4, 5], "ams": [1, 3, 4], "acme:hel": [1, 3, 5], "default-0": [1, 2, 3],
          "meta": [1, 3, 4]}
BOX = "bbox=24,59,26,61"


class Cluster(NamedTuple):
    nodes: dict[int, Node]
    # Both call node 3.
    provider: Api
    acme: Api
    web: WebServer


class Reply(NamedTuple):
    status: int
    missing: str | None
    text: str


def ask(api: Api, path: str, body: Any = None, method: str = "") -> Reply:
    """Makes one attempt, where `Api.call` would repeat it."""
    with api.open(method or ("GET" if body is None else "POST"), path, body) as answer:
        missing = answer.headers["Meridian-Missing-Shards"]
        return Reply(answer.status, missing, answer.read().decode())


def whole(api: Api, path: str, body: Any = None, method: str = "") -> Any:
    reply = ask(api, path, body, method)
    assert reply.status < 300 and reply.missing is None, (path, reply)
    return json.loads(reply.text or "null")


def is_placed(provider: Api) -> bool:
    nodes = provider.get("nodes")["data"]
    for node in nodes:
        if node["up"] and not node["accepted"]:
            ask(provider, f"nodes/{node['id']}/accept", method="POST")
    is_moving = any(node.get("replicas_dropping") for node in nodes[1:])
    return not is_moving and [node.get("replicas") for node in nodes] == [3, 2, 3, 3, 3] and all(
        sorted(map(int, group["voters"])) == VOTERS[group["group"]] and not group["joint"]
        # The founder would get the devices of oulu while it is a learner.
        and not (group["group"] == "oulu" and group["learners"])
        for node in nodes for group in node["groups"])


def waits_only_for_oulu(api: Api) -> bool:
    return ask(api, "/readyz?strict=true").text.startswith("no leader: oulu\n")


def knows_living_leaders(node: Node) -> bool:
    shards = Api(node, PROVIDER_TOKEN).get("shards")["data"]
    return all(shard["leader"] in (1, 2, 3) for shard in shards if shard["shard"] != "oulu")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with web_server() as web:
        more = (f'[auth]\nallow_anonymous = false\napi_token = "{PROVIDER_TOKEN}"\n'
                f'[notifications.services.chat]\nurl = "http://{web.host}/chat"\n'
                """body = '{"text": "{{text}}"}'\n""")
        brokers = configure_cluster(tmp_path_factory.mktemp("outage"), ["share"] * 5,
                                    ["oulu", "ams", "acme:hel"], 3, more)
        nodes = {number: Node(**vars(broker)) for number, broker in enumerate(brokers, 1)}
        # The founder has had each shard, and keeps its outdated replica of oulu.
        file = nodes[1].folder / "meridian.toml"
        file.write_text(file.read_text().replace('drop_delay = "1s"', 'drop_delay = "1h"'))
        try:
            for node in nodes.values():
                node.launch()
            for node in nodes.values():
                node.wait_until_ready()
            provider = Api(nodes[3], PROVIDER_TOKEN)
            until(lambda: is_placed(provider))
            acme = add_tenant(provider, "acme", "acme:hel", devices=100)
            add_user(provider, "tracker")
            for region, device in [("oulu", "rover"), ("oulu", "sledge"), ("ams", "known"),
                                   ("acme:hel", "known")]:
                provider.report(region, device, age_s=60, alarm="sos")
            until(lambda: ask(Api(nodes[2], PROVIDER_TOKEN), "devices/sledge").status == 200)
            until(lambda: all(shard["settled"] for shard in provider.get("shards")["data"]))
            nodes[4].kill()
            nodes[5].kill()
            # A dead leader counts for up to 3 s.
            until(lambda: all(knows_living_leaders(nodes[number]) for number in (1, 2, 3)))
            until(lambda: waits_only_for_oulu(provider))
            yield Cluster(nodes, provider, acme, web)
        finally:
            for node in nodes.values():
                if node.process:
                    node.kill()


def test_the_nodes_stay_ready_and_name_the_shard(cluster: Cluster) -> None:
    for number in 1, 2, 3:
        api = Api(cluster.nodes[number], "")
        until(lambda api=api: waits_only_for_oulu(api))
        assert ask(api, "/readyz") == (200, None, "ready\nwithout the shards: oulu\n")
        assert ask(api, "/readyz?strict=true").status == 503


def test_new_devices_of_other_regions_are_accepted(cluster: Cluster) -> None:
    for number in 1, 2:
        for user, region in ("tracker", "ams"), ("admin@acme", "acme:hel"):
            with Client(cluster.nodes[number], user) as client:
                assert client.publish(f"gps/{region}/new-{number}/position", position()) == 0


def test_a_device_that_needs_the_shard_gets_no_puback(cluster: Cluster) -> None:
    for topic in "gps/oulu/new/position", "gps/ams/sledge/position", "gps/oulu/known/position":
        with Client(cluster.nodes[3], "tracker") as client:
            client.paho.publish(topic, position(), 1)
            until(lambda: client.end_code)
            assert client.acks.empty(), topic
    assert whole(cluster.provider, "devices/known")["region"] == "ams"


def test_a_job_is_taken_unless_its_target_needs_the_shard(cluster: Cluster) -> None:
    job = {"name": "wake", "target": {"bbox": [24, 59, 26, 61]}}
    assert whole(cluster.provider, "jobs", job | {"regions": ["ams"]})["totals"]["devices"] == 3
    refused = ask(cluster.provider, "jobs", job)
    assert refused.status == 503 and "oulu" in refused.text


def test_nodes_restart_while_no_replica_of_the_shard_is_left(cluster: Cluster) -> None:
    for number in 1, 2, 3:
        cluster.nodes[number].kill()
    cluster.nodes[1].launch()
    cluster.nodes[3].start()
    cluster.nodes[1].wait_until_ready()
    assert ask(Api(cluster.nodes[1], PROVIDER_TOKEN), "devices")[:2] == (200, "oulu")
    with Client(cluster.nodes[3], "tracker", "desk", persistent=True) as client:
        assert client.subscribe("geo/+/+/position") == 1
        assert client.publish("gps/ams/late/position", position(), retain=True) == 0
        client.wait_for("geo/ams/late/position", "geo/ams/known/position")


def test_an_answer_names_the_shard_only_if_it_lacks_it(cluster: Cluster) -> None:
    _, provider, acme, _ = cluster
    lists = ["devices", "alerts", "alerts?order=newest", "devices/known/track", f"positions?{BOX}",
             "positions?near=25,60", f"positions?{BOX}&at={int(time.time())}"]
    for path in lists:
        assert whole(acme, path)["data"], path
        reply = ask(provider, path)
        assert reply[:2] == (200, "oulu"), (path, reply)
        page = json.loads(reply.text)
        assert page["data"] and page["meta"]["missing_shards"] == ["oulu"], path
    for path in ["positions/known", "positions/known?consistency=linearizable", "devices/known",
                 "devices?region=ams", "devices/known/track?region=ams", "alerts?region=ams"]:
        assert "known" in str(whole(provider, path))
    report = f"reports/trips?from={time.strftime('%Y-%m-%d', time.gmtime())}"
    for path in "positions/sledge", "devices/sledge", "devices/sledge/commands", report:
        reply = ask(provider, path)
        assert reply.status == 503 and "oulu" in reply.text, (path, reply)
        assert ask(acme, path)[:2] == (200 if path == report else 404, None), path
    query = {"query": "{ devices { meta { missing_shards } } }"}
    assert '"missing_shards":["oulu"]' in ask(provider, "graphql", query).text


def test_streams_rules_and_critical_alerts_go_on(cluster: Cluster) -> None:
    _, provider, acme, web = cluster
    rule = {"name": "Alarms", "types": ["alarm"], "interval_s": 1,
            "recipients": [{"channel": "service", "service": "chat"}]}
    whole(provider, "alert-rules/alarms", rule, "PUT")
    subscriptions = Subscriptions(acme, ["subscription { alerts { device } }",
                                         "subscription { devices { device } }"])
    stream = Stream(provider, f"positions/stream?{BOX}")
    numbers = iter(range(10_000))

    def has_reached_all() -> bool:
        provider.report("acme:hel", f"caller-{next(numbers)}", alarm="sos")
        return subscriptions.answered() == {0, 1} and "caller" in str(web.posts)

    until(has_reached_all)
    stream.wait_for('"missing_shards":["oulu"]', "known", "caller-0")
    stream.close()
    subscriptions.close()
    until(lambda: "caller-0" in str(whole(acme, "alerts/critical")))
    (alarm,) = whole(acme, "alerts?type=alarm&device=caller-0")["data"]
    for api in provider, acme:
        assert ask(api, f"alerts/{alarm['event_id']}/acknowledged", method="PUT").status == 200


def test_changes_commands_jobs_and_links_go_on(cluster: Cluster) -> None:
    nodes, provider, acme, _ = cluster
    far = circle("Far", groups=["North"]) | {"geometry": {"type": "Point", "coordinates": [25, 62]}}
    for api, user, region in (provider, "tracker", "ams"), (acme, "admin@acme", "acme:hel"):
        fence = f"{region}-far"
        whole(api, f"fences/{fence}", far, "PUT")
        for device in "known", "ordered", "ordered":
            whole(api, f"vehicles/{device}?region={region}", {"group": "North"}, "PUT")
        with Client(nodes[1], user, "known") as client:
            client.subscribe(f"cmd/{region}/known/+")
            whole(api, "devices/known/commands", {"name": "honk"})
            path = "jobs/" + whole(api, "jobs", {"name": "lock", "devices": ["known"]})["id"]
            client.wait_for("known/honk", "known/lock")
            until(lambda api=api, path=path: whole(api, path)["state"] == "completed")
        link = {"device": "known", "fence": fence, "until": int(time.time() + 3600) * 1000}
        token = whole(api, "customer-links", link)["url"].split("#")[1]
        assert whole(Api(nodes[3], token), "/track/vehicle")["position"]
    whole(provider, "tenants/zeta", {"regions": ["zeta:hel"]}, "PUT")


def test_a_device_of_the_lost_shard_has_one_state_after_its_return(cluster: Cluster) -> None:
    nodes, provider, _, _ = cluster
    cursor = provider.get("alerts?limit=1000")["meta"]["next"]
    cursor = provider.get(f"alerts?cursor={cursor}")["meta"]["next"]
    with Client(nodes[1], "tracker") as client:
        assert client.publish("gps/ams/rover/position", position(lat=60.01)) == 0
    nodes[2].launch()
    nodes[4].launch()
    # Each replica may answer, also one that has not applied its log yet.
    for number in 2, 4, 3:
        nodes[number].wait_until_ready()
        api = Api(nodes[number], "")
        until(lambda api=api: ask(api, "/readyz?strict=true").status == 200)
    until(lambda: ask(provider, "devices").missing is None)

    def regions(path: str) -> list[str]:
        return [one["region"] for one in provider.get(path)["data"]]

    until(lambda: regions("devices?q=rover") == ["ams"])
    assert regions("devices/rover/track") == ["oulu", "ams"]
    assert regions(f"alerts?type=alarm&device=sledge&cursor={cursor}") == ["oulu"]
