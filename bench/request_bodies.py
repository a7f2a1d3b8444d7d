"""Valid bodies of each kind, for `bench/requests`. Each function gets the number of objects."""

import io
import math
import zipfile
from collections.abc import Callable
from typing import Any, NamedTuple

from tenant_load.features import HASH, circles
from tenant_load.tenant import encode

PUT_FENCES = "mutation($c: JSON!) { put_fences(collection: $c) { fences } }"
SHORT_HASH = "$md5$prefix$$Xr4ilOzQ4PCOq3aQ0qbuaQ=="
CORNERS = 200


def vehicle_rows(count: int) -> list[list[str]]:
    return [["device", "name", "plate", "group", "driver"]] + [
        [f"truck-{at}", f"Delivery truck {at}", f"AB-{at}", "North", f"Driver {at}"]
        for at in range(count)]


def csv(rows: list[list[str]]) -> bytes:
    return "\r\n".join(map(",".join, rows)).encode()


def workbook(count: int) -> bytes:
    rows = ("".join(f'<c t="str"><v>{cell}</v></c>' for cell in row) for row in vehicle_rows(count))
    sheet, file = "".join(f"<row>{row}</row>" for row in rows), io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/workbook.xml", '<workbook><sheet name="a" id="a"/></workbook>')
        archive.writestr("xl/_rels/workbook.xml.rels", '<Relationship Id="a" Target="a.xml"/>')
        archive.writestr("xl/a.xml", f"<sheetData>{sheet}</sheetData>")
    return file.getvalue()


def unpacked_size(body: bytes) -> int:
    if not body.startswith(b"PK"):
        return len(body)
    return sum(part.file_size for part in zipfile.ZipFile(io.BytesIO(body)).infolist())


def ring(number: int) -> list[list[float]]:
    angles = (math.tau * (corner % CORNERS) / CORNERS for corner in range(CORNERS + 1))
    return [[round(20 + number % 100 / 10 + math.cos(angle) / 100, 6),
             round(50 + number // 100 / 10 + math.sin(angle) / 100, 6)] for angle in angles]


def polygons(count: int) -> dict[str, Any]:
    shapes = ({"type": "Polygon", "coordinates": [ring(at)]} for at in range(count))
    return {"type": "FeatureCollection", "features": [
        {"type": "Feature", "id": f"f{at}", "geometry": shape} for at, shape in enumerate(shapes)]}


def kml(count: int) -> bytes:
    rings = (" ".join(f"{lon},{lat}" for lon, lat in ring(at)) for at in range(count))
    marks = (f"<Placemark><name>f{at}</name><Polygon><outerBoundaryIs><LinearRing><coordinates>"
             f"{text}</coordinates></LinearRing></outerBoundaryIs></Polygon></Placemark>"
             for at, text in enumerate(rings))
    return f"<kml>{''.join(marks)}</kml>".encode()


def graphql(count: int) -> bytes:
    return encode({"query": PUT_FENCES, "variables": {"c": polygons(count)}})


def only_ids(count: int) -> bytes:
    return csv([["device"]] + [[str(at)] for at in range(count)])


def users(count: int) -> bytes:
    return encode({"users": [{"name": f"truck-{at}", "password_hash": SHORT_HASH}
                             for at in range(count)]})


def user_table(count: int) -> bytes:
    return csv([["user", "password_hash"]] + [[f"truck-{at}", HASH] for at in range(count)])


def rules(count: int) -> bytes:
    return encode({"rules": [{"users": [f"d{at}"], "publish": [f"gps/hel/d{at}/position"],
                              "subscribe": [f"cmd/hel/d{at}/#"]} for at in range(count)]})


class BodyKind(NamedTuple):
    """`path` ends so that a parameter can follow."""

    path: str
    objects: int
    make: Callable[[int], bytes]
    has_dry_run: bool = True


KINDS = {
    "vehicles-csv": BodyKind("vehicles?", 50_000, lambda count: csv(vehicle_rows(count))),
    "vehicles-xlsx": BodyKind("vehicles?", 20_000, workbook),
    "vehicle-ids": BodyKind("vehicles?", 100_000, only_ids),
    "users": BodyKind("accounts?", 50_000, users),
    "users-csv": BodyKind("users?", 30_000, user_table),
    "rules": BodyKind("accounts?deny_others=true&", 40_000, rules),
    "circles": BodyKind("fences?", 30_000, lambda count: circles(count, 50, 0.005)),
    "polygons": BodyKind("fences?", 700, lambda count: encode(polygons(count))),
    "kml": BodyKind("fences?", 700, kml),
    "graphql": BodyKind("graphql?", 700, graphql, has_dry_run=False),
}
