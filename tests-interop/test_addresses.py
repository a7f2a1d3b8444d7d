"""Addresses from stand-ins for Nominatim and Photon, which answer as their documentation says."""

import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest
from plain_node import configured, running, until
from playwright.sync_api import expect


def nominatim(query):
    if query.get("format") != "jsonv2":
        return "<reversegeocode/>"
    address = {
        "60": {"house_number": "1", "road": "Kaivokatu", "suburb": "Kluuvi", "city": "Helsinki",
               "country_code": "fi"},
        "61": {"road": "Satamatie", "village": "Kalkku", "county": "Pirkanmaa"},
        "51": {"house_number": "10", "road": "High Street", "town": "Epsom", "country_code": "gb"},
    }.get(query["lat"].split(".")[0])
    return {"display_name": "…", "address": address} if address else {"error": "Unable to geocode"}


def photon(query):
    properties = {
        "60": {"name": "Asema", "street": "Kaivokatu", "housenumber": "1", "city": "Helsinki",
               "countrycode": "FI"},
        "61": {"name": "Satamatie", "osm_key": "highway", "city": "Kalkku"},
        "51": {"street": "High Street", "housenumber": "10", "city": "Epsom", "countrycode": "GB"},
    }.get(query["lat"].split(".")[0])
    features = [{"type": "Feature", "properties": properties}] if properties else []
    return {"type": "FeatureCollection", "features": features}


class Geocoder(BaseHTTPRequestHandler):
    def do_GET(self):
        url, server = urlsplit(self.path), self.server
        query = dict(parse_qsl(url.query))
        server.requests.append((url.path, query, self.headers["User-Agent"]))
        server.may_answer.wait(60)
        body = json.dumps(server.program(query)).encode()
        self.send_response(server.status)
        if server.status == 429:
            self.send_header("Retry-After", "600")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def geocoder():
    server = ThreadingHTTPServer(("127.0.0.1", 0), Geocoder)
    server.requests, server.program, server.status = [], nominatim, 200
    server.may_answer = threading.Event()
    server.may_answer.set()
    server.section = f'[addresses]\nurl = "http://127.0.0.1:{server.server_port}/geo/?key=s3cret"\n'
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield server
    server.may_answer.set()
    server.shutdown()
    server.server_close()


def address(node, lat, lon=24.9414):
    return node.call("GET", f"/api/v1/address?near={lon},{lat}")


@pytest.mark.parametrize("program", [nominatim, photon])
def test_an_address_is_one_line_and_is_asked_for_once(tmp_path, geocoder, program):
    geocoder.program = program
    keys = f'server = "{program.__name__}"\nrate = "100/s"\ntimeout = "10s"'
    with running(tmp_path, geocoder.section + keys) as node:
        for lat, expected in [(60.1708, "Kaivokatu 1, Helsinki"), (61.5, "Satamatie, Kalkku"),
                              (51.3, "10 High Street, Epsom"), (-40, None)]:
            assert address(node, lat) == (200, {"address": expected})
            assert address(node, lat + 0.00002) == (200, {"address": expected})
        assert len(geocoder.requests) == 4
        path, query, agent = geocoder.requests[0]
        assert (path, query["lat"], query["lon"]) == ("/geo/reverse", "60.1708", "24.9414")
        assert query["key"] == "s3cret" and agent.startswith("meridian/")
        assert "s3cret" not in json.dumps(node.get("/api/v1/config"))
        assert address(node, 91)[1]["field"] == "near"


def test_many_users_do_not_exceed_the_rate(tmp_path, geocoder):
    section = geocoder.section + 'timeout = "10s"'
    with running(tmp_path, section) as node, ThreadPoolExecutor(30) as users:
        began = time.monotonic()
        answers = list(users.map(lambda step: address(node, 60 + step / 100), range(30)))
        assert len(geocoder.requests) <= 1 + time.monotonic() - began
        assert {status for status, _ in answers} == {200, 429}


def test_a_failing_server_is_reported_and_left_alone(tmp_path, geocoder):
    def fails_with(words):
        until(lambda: words in (address(node, 60)[1].get("detail") or ""))

    with running(tmp_path, geocoder.section + 'timeout = "2s"') as node:
        geocoder.may_answer.clear()
        fails_with("timeout")
        geocoder.program = photon
        geocoder.may_answer.set()
        fails_with("check addresses.url and addresses.server")
        geocoder.program = nominatim
        until(lambda: address(node, 61) == (200, {"address": "Satamatie, Kalkku"}))

        geocoder.status = 429
        fails_with("429")
        asked = len(geocoder.requests)
        refusal = node.open("GET", "/api/v1/address?near=1,2")
        assert refusal.status == 503 and int(refusal.headers["Retry-After"]) > 300
        assert address(node, 61)[0] == 200 and len(geocoder.requests) == asked
        log = (tmp_path / "log").read_text()
        assert "Could not look up an address" in log and "s3cret" not in log


def test_there_is_no_default_server_and_no_cleartext_to_other_machines(tmp_path):
    with running(tmp_path) as node:
        assert address(node, 60)[0] == 409
    for keys, expected in [('rate = "5/s"', "is missing"),
                           ('url = "http://photon.example.com"', "addresses.allow_cleartext")]:
        configured(tmp_path, f"[addresses]\n{keys}")
        command = [os.environ["MERIDIAN_BIN"], "config", "check", tmp_path / "meridian.toml"]
        checked = subprocess.run(command, capture_output=True, text=True)
        assert checked.returncode != 0 and expected in checked.stdout + checked.stderr


def test_the_page_has_addresses_where_no_fence_names_the_place(tmp_path, geocoder, open_page):
    with running(tmp_path, geocoder.section + 'rate = "100/s"') as node:
        node.report("clock", (0, 50, 10))
        now = int(time.time()) + 1
        until(lambda: node.call("GET", f"/api/v1/positions/clock?at={now}")[0] == 200)
        node.put_circle("Depot", 60.9, 24)
        # Minutes ago and latitudes: a stop, a trip of 22 km, and a stop.
        way = [(50, 60.9), (40, 60.9), *((40 - step, 60.9 + step / 100) for step in range(1, 21)),
               (10, 61.1), (0, 61.1)]
        node.report("van", *((60 * minutes, lat, 24) for minutes, lat in way))
        trips = "/api/v1/devices/van/trips"
        until(lambda: any(trip["end"] for trip in node.call("GET", trips)[1].get("data", [])))
        page = open_page(f"{node.url}/#/fleet/van", map_kind="none")
        expect(page.get_by_text("Near Satamatie, Kalkku")).to_be_visible()
        expect(page.get_by_role("link", name="© OpenStreetMap")).to_be_visible()
        page.get_by_text("Trips of the last day").click()
        expect(page.locator(".trip .hidden")).to_have_text(["Depot to Satamatie, Kalkku"])
        page.goto(f"{node.url}/#/reports?vehicle=van&from=2020-01-01")
        expect(page.get_by_role("cell", name="Satamatie, Kalkku")).to_be_visible()
        assert [query["lat"] for _, query, _ in geocoder.requests] == ["61.1000"]
