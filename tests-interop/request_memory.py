"""Bodies that are costly for their size, and the memory that a node needs for a request."""

import io
import re
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

from plain_node import Node

MIB = 1 << 20
FENCES = '{"type":"FeatureCollection","features":[%s]}'
PUT_FENCES = "mutation($c: JSON!) { put_fences(collection: $c) { fences } }"


@contextmanager
def peak(node: Node) -> Iterator[SimpleNamespace]:
    """Afterwards, `bytes` is the highest growth of the node's memory, without that of its code."""
    process, growth = Path(f"/proc/{node.process.pid}"), SimpleNamespace()

    def highest() -> int:
        kib = dict(re.findall(r"(\w+):\s+(\d+) kB", (process / "status").read_text()))
        return 1024 * (int(kib["VmHWM"]) - int(kib["RssFile"]))

    # Sets the highest value to the present one.
    (process / "clear_refs").write_text("5")
    before = highest()
    yield growth
    growth.bytes = highest() - before


def workbook(sheet: str) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/workbook.xml", '<workbook><sheet name="a" id="a"/></workbook>')
        archive.writestr("xl/_rels/workbook.xml.rels", '<Relationship Id="a" Target="a.xml"/>')
        archive.writestr("xl/a.xml", f"<sheetData>{sheet}</sheetData>")
    return file.getvalue()


def costly_bodies(size: int) -> dict[str, tuple[str, bytes, str]]:
    """By name: the call, a body of about `size` bytes, and words of the answer."""
    def many(text: str) -> str:
        return text * (size // len(text))

    objects, name = many('{"a":0},') + "0", many("x")
    feature = ('{"type":"Feature","id":"a","geometry":{"type":"Point","coordinates":[25,60]},'
               '"properties":{"radius_m":9,"%s":[%s]}}')
    query = '{"query":"%s","variables":{"c":%s}}'
    line = "<Placemark><LineString><coordinates>%s</coordinates></LineString></Placemark>"
    binding = '{"effect":"bind","users":[%s"a"],"clients":["%s"]}'
    trial, graphql, accounts = "POST fences?dry_run=true", "POST graphql", "POST accounts"
    texts = {
        "features": (trial, FENCES % objects, "Feature"),
        "values of a fence": (trial, FENCES % (feature % ("a", objects)), "16 MiB"),
        "one fence": ("PUT fences/a", feature % ("a", objects), "16 MiB"),
        "name of a property": (trial, FENCES % (feature % (name, "")), "affected"),
        "placemarks": (trial, f"<kml>{many('<Placemark/>')}</kml>", "id is missing"),
        "positions in KML": (trial, line % many("0,0 "), "16 MiB"),
        "users": (accounts, f'{{"users":[{objects}]}}', "/users/0"),
        "one rule": (accounts, f'{{"rules":[{{"users":[{objects}]}}]}}', "262144 bytes"),
        "beside the lists": (accounts, f'{{"tenant":[{objects}]}}', "262144 bytes"),
        "binding": ("PUT access-rules/a", binding % ('"a",' * 1000, "%u" * 2000), "262144 bytes"),
        "job": ("POST jobs", f'{{"name":[{objects[-800_001:]}]}}', "4 MiB"),
        "unused variable": (graphql, query % ("{ __typename }", f"[{objects}]"), "Query"),
        "fences in a variable": (graphql, query % (PUT_FENCES, FENCES % objects), "Feature"),
        "other variable": (graphql, query % ("query($c: Int) { a }", f"[{objects}]"), "8 MiB"),
        "values in a query": (graphql, query % (f"{{ a(b: [{many('0 ')}]) }}", 0), "50000"),
        "conflicts": (graphql, query % (f"{{ a(b: 1 c: 1 d: 1) {'a ' * 9000}}}", 0), "conflict"),
        "cells": ("POST vehicles", "device\na" + many(","), "512 KiB"),
        "wide rows": ("POST users", "user\n" + many("a" + "," * 1100 + "\n"), "needs a password"),
    }
    bodies = {case: (call, body.encode(), words) for case, (call, body, words) in texts.items()}
    return bodies | {"workbook": ("POST vehicles", workbook(" " * 40 * MIB), "512 KiB")}
