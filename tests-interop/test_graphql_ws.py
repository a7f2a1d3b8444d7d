"""The client library graphql-ws, with the schema that graphql-js reads by introspection."""

import json
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from fleet_api import yard
from plain_node import running, until

TOKEN = "0123456789abcdef" * 2


class Client:
    def __init__(self, process, output):
        self.process, self.output = process, output

    def send(self, name, query, valid=True, **variables):
        line = json.dumps({"name": name, "query": query, "variables": variables})
        print(line, file=self.process.stdin, flush=True)
        assert self.result(name, 0) == {"valid": valid}

    def results(self, name):
        lines = map(json.loads, self.output.read_text().split("\n")[:-1])
        return [result for of, result in lines if of == name]

    def result(self, name, number=1):
        return until(lambda: self.results(name)[number:])[0]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running(tmp_path_factory.mktemp("graphql"), f'[auth]\napi_token = "{TOKEN}"') as node:
        yield node


@contextmanager
def connected(node, folder, token):
    command = ["node", Path(__file__).with_name("graphql_client.js"),
               f"ws://127.0.0.1:{node.http}/api/v1/graphql", token]
    with (open(folder / "results", "w") as output,
          subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, text=True) as process):
        try:
            yield Client(process, folder / "results")
        finally:
            process.kill()


def test_subscriptions_changes_and_queries_share_a_socket(node, tmp_path):
    with connected(node, tmp_path, TOKEN) as client:
        client.send("positions", "subscription { positions { device lat } }")
        client.send("alerts", "subscription($type: String) { alerts(type: $type) "
                    "{ device fence { id } } }", type="geofenceEnter")
        client.send("devices", "subscription { devices { device } }")
        client.send("fences", "subscription { fences { keep fence { id } } }")
        assert client.result("fences")["data"]["fences"]["keep"] == []

        # A mistake ends only its own operation.
        client.send("wrong", "subscription { positions { colour } }", valid=False)
        assert "colour" in client.result("wrong")["errors"][0]["message"]

        client.send("put", 'mutation($f: JSON!) { put_fence(id: "yard", feature: $f) { rev } }',
                    f=yard())
        assert client.result("put")["data"]["put_fence"]["rev"] > 0
        assert client.result("put", 2) == "complete"
        assert client.result("fences", 2)["data"]["fences"]["fence"] == {"id": "yard"}

        node.report("van", (60, 60.01, 25), (0, 60, 25), token=TOKEN)
        for number, lat in enumerate([60.01, 60], 1):
            assert client.result("positions", number) == {
                "data": {"positions": {"device": "van", "lat": lat}}}
        assert client.result("alerts") == {
            "data": {"alerts": {"device": "van", "fence": {"id": "yard"}}}}
        assert client.result("devices") == {"data": {"devices": {"device": "van"}}}
        client.send("query", "{ devices { data { position { lat } } } }")
        assert client.result("query")["data"]["devices"]["data"] == [{"position": {"lat": 60}}]


def test_a_wrong_token_closes_the_socket_as_forbidden(node, tmp_path):
    with connected(node, tmp_path, "wrong") as client:
        assert client.result("start", 0)["closed"] == 4403
