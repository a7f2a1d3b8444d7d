"""The OpenAPI document against real answers, and the clients that generators make from it."""

import base64
import json
import os
import re
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from conftest import configure, free_port
from jsonschema import Draft202012Validator

DASHBOARD = Path(__file__).resolve().parent.parent / "dashboard"
TOKEN = "the-token-of-the-tests-of-openapi"
RING = [[24.9, 60.1], [25.0, 60.1], [25.0, 60.2], [24.9, 60.2], [24.9, 60.1]]
AREAS = {"type": "GeometryCollection", "geometries": [{"type": "Polygon", "coordinates": [RING]}]}
YARD = {"type": "Feature", "id": "yard", "properties": {"colour": "red"}, "geometry": AREAS}
FENCES = {"type": "FeatureCollection", "features": [YARD]}


def strict(schema):
    """The same schema, in which objects may have only the members that they declare."""
    if isinstance(schema, list):
        return [strict(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    closed = {"additionalProperties": False} if schema.get("type") == "object" else {}
    return closed | {name: strict(member) for name, member in schema.items()}


class Api:
    """Makes calls by their operation ids, and checks requests and answers against the document."""

    def __init__(self, broker):
        self.broker, self.url, self.called = broker, f"http://127.0.0.1:{broker.http}", set()
        self.file = broker.folder / "openapi.json"
        self.file.write_bytes(self.open("get", "/openapi.json").read())
        self.document = json.loads(self.file.read_text())
        self.components = strict(self.document["components"])
        self.operations = {
            operation["operationId"]: (method, path, operation)
            for path, item in self.document["paths"].items()
            for method, operation in item.items()
        }

    def open(self, method, path, body=None, token=TOKEN):
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {token}"}
        request = urllib.request.Request(self.url + path, data, headers, method=method.upper())
        try:
            return urllib.request.urlopen(request, timeout=60)
        except urllib.error.HTTPError as problem:
            return problem

    def validate(self, value, content):
        schema = strict(content["schema"]) | {"components": self.components}
        Draft202012Validator(schema).validate(value)

    def __call__(self, name, *in_path, query="", body=None, status=range(200, 300), token=TOKEN):
        method, path, operation = self.operations[name]
        if isinstance(body, dict):
            self.validate(body, operation["requestBody"]["content"]["application/json"])
        path = re.sub(r"\{\w+\}", "{}", path).format(*in_path)
        with self.open(method, f"{path}?{query}", body, token) as answer:
            assert answer.status in status, answer.read()
            self.called.add(name)
            described = operation["responses"][str(answer.status)]
            if "$ref" in described:
                described = self.document["components"]["responses"]["Problem"]
            if "content" not in described:
                assert answer.read() == b""
                return None
            kind = answer.headers.get_content_type()
            content = described["content"][kind]
            if "json" not in kind:
                return None
            value = json.loads(answer.readline() if "ndjson" in kind else answer.read())
        self.validate(value, content)
        return value

    def until(self, is_reached, name, *in_path, query=""):
        deadline = time.monotonic() + 120
        while not is_reached(answer := self(name, *in_path, query=query)):
            assert time.monotonic() < deadline, answer
            time.sleep(0.05)
        return answer


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    """A node with a sink, backups, push and mail, and a bus that has driven into a fence."""
    folder = tmp_path_factory.mktemp("openapi")
    broker = configure(folder)
    (folder / "push.key").write_text("5a" * 32)
    (folder / "backups").mkdir()
    with open(folder / "meridian.toml", "a") as config:
        config.write(f"""
[auth]
api_token = "{TOKEN}"
[sinks.log]
type = "file"
path = "events.ndjson"
[backup]
path = "backups"
[push]
key_file = "push.key"
contact = "mailto:ops@example.com"
hosts = ["127.0.0.1:{free_port()}"]
[notifications.mail]
host = "127.0.0.1"
port = {free_port()}
from = "fleet@example.com"
""")
    broker.start()
    try:
        api = Api(broker)
        api("putFence", "yard", body=YARD)
        for age_s, lat in [(600, 60.05), (300, 60.15), (0, 60.16)]:
            fix = {"ts": int(time.time()) - age_s, "lat": lat, "lon": 24.95, "speed_mps": 5.5,
                   "course_deg": 1, "accuracy_m": 5, "alt_m": 9, "battery_pct": 80,
                   "odometer_m": 7, "ignition": True, "attrs": {"door": "open"}}
            message = {"topic": "gps/hel/bus/position", "payload": json.dumps(fix), "qos": 1}
            api("publish", body=message)
        api.until(lambda track: len(track["data"]) == 3, "getTrack", "bus")
        yield api
    finally:
        broker.kill()


def call_for_devices(api):
    assert api("listDevices")["data"] and api("explainDevice", "bus")["data"]
    assert api("getTrips", "bus")["data"]
    assert api("getDevice", "bus")["position"]["attrs"] == {"door": "open"}
    api("getPosition", "bus")
    api("getAddress", query="near=24.95,60.16", status=[409])
    link = api("addCustomerLink", body={"device": "bus", "until": int(time.time() + 3600) * 1000})
    assert api("getCustomerView", token=link["url"].split("#")[1])["position"]
    assert api("findPositions", query="near=60.16,24.95")["meta"]["hint"]
    api("followPositions", query="fence=yard")
    (entered,) = api("listAlerts", query="type=geofenceEnter")["data"]
    assert {"fence", "position", "previous", "received_ts"} <= entered.keys()
    api("acknowledgeAlert", entered["event_id"])
    assert api("listAlerts", query="acknowledged=true&order=newest")["data"]
    assert api("listAcknowledgedAlerts")["data"]
    assert api("acknowledgeAlerts", body={"event_ids": [entered["event_id"]]})["data"]
    api("reopenAlert", entered["event_id"])
    fix = json.dumps({"ts": int(time.time()), "lat": 61, "lon": 25})
    api("publish", body={"topic": "gps/hel/van/position", "payload": fix, "qos": 1})
    api.until(lambda track: track["data"], "getTrack", "van")
    old = json.dumps({"ts": int(time.time()) - 3 * 3600, "lat": 60.15, "lon": 24.95})
    api("publish", body={"topic": "gps/hel/trailer/position", "payload": old, "qos": 1})
    for query in ("device=trailer", "fence=yard"):
        api.until(lambda figures: figures["data"], "listFigures", query=query)
    api("forgetDevice", "van")
    api("forgetSilentDevices", query="silent_for=90days")
    api("getDevice", "van", status=[404])
    assert api("listDevices", query="limit=0", status=[422])["field"] == "limit"
    api("addFences", body=FENCES)
    trial = api("replaceFences", query="dry_run=true", body=FENCES | {"features": []})
    assert trial["dry_run"]["devices"]
    api("getFence", "yard")
    assert api("queryGraphql", body={"query": '{ device(id: "van") { device } }'})["errors"]


def call_for_vehicles(api):
    description = {"name": "Bus 1", "plate": "A-1", "group": "North", "driver": "Day shift",
                   "icon": "bus", "notes": "New tyres"}
    api("putVehicle", "bus", query="region=hel", body=description)
    assert api("getVehicle", "bus")["region"] == "hel"
    assert api("getDevice", "bus")["vehicle"] == description
    assert api("listAlerts", query="group=North")["data"][0]["vehicle"]["plate"] == "A-1"
    assert api("importVehicles", body=b"device,colour\nspare,red\n")["added"] == 1
    api("removeVehicle", "spare")
    earlier = f"region=hel&since=0&until={int(time.time()) - 86_400}"
    api("putVehicle", "bus", query=earlier, body={"driver": "Driver 12"})
    assert api("listEarlierVehicles", "bus")["data"]
    assert api("getReport", "drivers", query="from=2020-01-01&device=bus")["drivers"]
    for kind in ("trips", "stops", "distance", "visits", "speeding", "groups"):
        report = api("getReport", kind, query="from=2020-01-01&device=bus&device=trailer")
        assert report["vehicles"] or report["groups"] or kind in ("stops", "speeding")
    subprocess.run(["mosquitto_sub", "-h", "127.0.0.1", "-p", str(api.broker.tcp), "-i", "bus",
                    "-c", "-q", "1", "-t", "cmd/hel/bus/ring", "-E"], check=True)
    api.until(lambda client: not client["connected"], "getClient", "bus")
    api("withdrawCommand", "bus", api("sendCommand", "bus", body={"name": "ring"})["id"])
    assert api("previewJob", body={"name": "lock", "devices": ["bus"]})["devices"] == 1
    assert api("listCommands", "bus")["data"]
    job = api("addJob", body={"name": "lock", "target": {"group": "North", "fence": "yard"},
                              "include_later": True, "wait_for_connection": False})["id"]
    api.until(lambda page: page["data"][0]["command"], "listJobDevices", job)
    assert api("getJob", job)["totals"]["queued"] == 1
    assert api("listCommands", "bus")["data"][0]["job"] == job
    api("cancelJob", job)


def call_for_operators(api):
    publish = ["mosquitto_pub", "-h", "127.0.0.1", "-p", str(api.broker.tcp), "-i", "c", "-c"]
    subprocess.run([*publish, "-t", "a", "-m", "b", "-q", "1"], check=True)
    api.until(lambda client: client["ended"], "getClient", "c")
    assert api("listClients", query="details=true")["data"]
    api("publish", body={"topic": "kept", "payload": "1", "qos": 1, "retain": True})
    api("getRetained", query="topic=kept")
    api("checkAccess", query="topic=geo/hel")
    api("traceClient", query="client=c&seconds=1")
    api("signIn", body={"token": TOKEN})
    page = {"redirect_url": "https://fleet.example/"}
    api("signInAtProvider", body=page, status=[409])
    api("signInWithCode", body=page | {"code": "c", "state": "s", "verifier": "v"}, status=[409])
    api.until(lambda sinks: sinks["data"][0]["written"] > 0, "listSinks")
    api("replaySink", "log", body={"from": 0})
    api("testSink", "log")
    api("verifyShard", "hel")
    api("scrub")
    api("planShardRecovery", "hel", status=[409])
    api("recoverShard", "hel", query="source=1", status=[409])
    api("giveUpArchivedDay", body={"shard": "hel", "day": "2026-01-02"}, status=[404])
    assert api("reload")["data"]
    changes = [("addRegion", "oulu", 2), ("removeRegion", "oulu", 1), ("splitShard", "hel", 2)]
    for change, name, count in changes:
        api(change, name)
        settled = [True] * count
        api.until(lambda page, want=settled: [one["settled"] for one in page["data"]] == want,
                  "listRegions")
    key = subprocess.check_output(["openssl", "pkey", "-in", api.broker.folder / "server.key",
                                   "-pubout", "-outform", "DER"])
    keys = {"p256dh": key[-65:], "auth": bytes(16)}
    keys = {name: base64.urlsafe_b64encode(key).decode().rstrip("=") for name, key in keys.items()}
    host = re.search(r'hosts = \["(.*)"', (api.broker.folder / "meridian.toml").read_text())[1]
    subscription = {"endpoint": f"http://{host}/browser", "keys": keys}
    api("subscribeBrowser", body={"subscription": subscription, "devices": ["none"]})


def call_for_notifications(api):
    recipients = [{"channel": "mail", "to": "desk@example.com"}]
    api("previewAlertRule", body={"types": ["alarm"]})
    api("putAlertSeverities", body={"choices": [{"type": "alarm", "severity": "critical"}]})
    api("putAlertRule", "a", body={
        "name": "A", "types": ["alarm"], "recipients": recipients,
        "quiet": {"from": "22:00", "to": "06:00"},
        "escalation": {"after_s": 60, "recipients": recipients}})
    api("putReportSchedule", "a", body={"name": "A", "recipients": ["desk@example.com"]})
    for test in ("testAlertRule", "testReportSchedule"):
        assert api(test, "a")["data"][0]["error"]


def call_for_accounts(api):
    api("putUser", "ann", body={"password": "secret-1", "role": "viewer", "regions": ["hel"]})
    assert api("getUser", "ann")["regions"] == ["hel"]
    # A rule about topics would forbid those of the other calls.
    rule = {"effect": "bind", "users": ["ann"], "clients": ["ann-*"]}
    api("putAccessRule", "ann", body=rule)
    assert api("getAccessRule", "ann") == rule | {"id": "ann"}
    assert api("importAccounts", body={"rules": [rule]})["rules"]["added"] == 1
    assert api("importUsers", body=b"user,password\ntruck,t\n")["users"]["added"] == 1
    api("addToken", body={"name": "erp", "role": "viewer", "requests_per_s": 5})
    api("putTenant", "acme", body={"regions": ["acme:hel"], "limits": {"users": 5}})
    assert api("getTenant", "acme")["limits"] == {"users": 5}
    api("getTenantUsage", "acme")


def test_each_answer_has_exactly_the_members_of_its_description(api):
    call_for_devices(api)
    call_for_operators(api)
    call_for_vehicles(api)
    call_for_notifications(api)
    call_for_accounts(api)
    need_parameters = ("findPositions", "followPositions", "listFigures", "traceClient")
    need_parameters += ("getAddress", "getCustomerView", "getRetained", "checkAccess")
    for name, (method, path, _) in api.operations.items():
        if method == "get" and "{" not in path and name not in need_parameters:
            api(name)
    with_json = {
        name
        for name, (_, _, operation) in api.operations.items()
        if "json" in str([list(one.get("content", [])) for one in operation["responses"].values()])
    }
    assert with_json - api.called == set(), "this test must call each route that answers JSON"


def test_a_client_from_openapi_typescript_compiles(api, tmp_path):
    tools = DASHBOARD / "node_modules/.bin"
    subprocess.run([tools / "openapi-typescript", api.file, "-o", tmp_path / "api.ts"], check=True)
    (tmp_path / "use.ts").write_text(f"""
import type {{ components, operations }} from './api';
type Answer<Name extends 'getDevice' | 'getTrack' | 'listAlerts'> =
  operations[Name]['responses'][200]['content']['application/json'];
declare const device: Answer<'getDevice'>;
declare const track: Answer<'getTrack'>;
declare const alert: Answer<'listAlerts'>['data'][0];
export const numbers: number[] = [device.position.lat, track.data[0].lon, alert.received_ts];
export const optional: (number | undefined)[] = [alert.previous?.lat, alert.fence?.rev];
export const fence: components['schemas']['Fence'] = {json.dumps(YARD | {"properties": {}})};
// @ts-expect-error The members are known.
device.position.latitude;
""")
    subprocess.run([tools / "tsc", "--strict", "--noEmit", "use.ts"], cwd=tmp_path, check=True)


def test_a_client_from_openapi_python_client_has_all_routes_and_works(api, tmp_path):
    # The hooks only format the code. The generator has no reader for the lines of `trace`.
    options = "{post_hooks: [], content_type_overrides: {application/x-ndjson: text/plain}}"
    (tmp_path / "options.yaml").write_text(options)
    generate = ["generate", "--path", api.file, "--meta", "none", "--config", "options.yaml"]
    subprocess.run([sys.executable, "-m", "openapi_python_client", *generate, "--fail-on-warning",
                    "--output-path", "fleet"], cwd=tmp_path, check=True)
    routes = [path for path in tmp_path.glob("fleet/api/*/*.py") if path.stem != "__init__"]
    assert len(routes) == len(api.operations)
    imports = "\n".join(f"import fleet.api.{path.parent.name}.{path.stem}" for path in routes)
    subprocess.run([sys.executable, "-c", f"""{imports}
from fleet.api import devices, fences, operate
from fleet.models import Fence
client = fleet.AuthenticatedClient("{api.url}", "{TOKEN}")
assert devices.get_device.sync("bus", client=client).position.lat == 60.16
assert operate.list_nodes.sync(client=client).data[0].up
fence = Fence.from_dict({YARD})
assert fences.put_fence.sync("yard", client=client, body=fence).warnings == []
assert fences.list_fences.sync(client=client).features[0].geometry.coordinates == [[{RING}]]
"""], cwd=tmp_path, check=True)


def test_the_types_of_the_dashboard_are_those_of_the_document():
    document = subprocess.check_output([os.environ["MERIDIAN_BIN"], "openapi"], text=True)
    command = ["node", "build/api-types.mjs"]
    types = subprocess.check_output(command, cwd=DASHBOARD, input=document, text=True)
    assert (DASHBOARD / "src/api/schemas.ts").read_text() == types, "run scripts/dashboard types"
