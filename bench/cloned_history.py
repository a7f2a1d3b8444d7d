"""Writes a backup with a large history, by copying the rows of ten devices under other names.

A node needs hours to calculate gigabytes of history, and a minute to restore them. A clone has the
tracks, alerts and figures of its original. It is missing from the indexes of alerts by time, fence
and id. The formats are those of `broker/backup/src/manifest.rs`,
`raft/src/replica/snapshot/file.rs` and `broker/shard/src/history/keys.rs`.
"""

import hashlib
import itertools
import json
import math
import pathlib
import zlib
from collections.abc import Iterable, Iterator
from typing import Any

ORIGINALS = 10
SHARD = "bench"
CHUNK_BYTES = 1 << 20
# The beginnings of the keys of a day's two records. Field 2 of both is the size of the day.
DAY_RECORDS = (b"uy/", b"tsx")
# By the kind of a row that is cloned: the length of its key before the name of the device.
NAME_AT = {b"a": 5, b"p": 5, b"q": 5, b"s": 5, b"h": 7}

# A key, and the encoded row with it.
Row = tuple[bytes, bytes]


def device_name(vehicle: int) -> str:
    """All names have one length, so that a name can be replaced inside an encoded row."""
    return f"truck-{vehicle:06}"


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, content: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(content)) + content


def fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """The fields with a length in a protobuf message whose other fields are varints."""
    at = 0
    while at < len(message):
        tag, value = message[at], 0
        for shift in itertools.count(0, 7):
            at += 1
            value |= (message[at] & 127) << shift
            if message[at] < 128:
                break
        at += 1
        if tag & 7 == 2:
            yield tag >> 3, message[at:at + value]
            at += value


def read_file(folder: pathlib.Path, file: dict[str, Any]) -> tuple[bytes, list[Row]]:
    """The header of a file in a backup, and its rows."""
    content = b"".join((folder / "chunks" / chunk["of"] / chunk["name"]).read_bytes()
                       for chunk in file["chunks"])
    at = 12 + int.from_bytes(content[8:12], "big")
    header, rows = content[:at], []
    while length := int.from_bytes(content[at:at + 4], "big"):
        chunk = content[at + 4:at + 4 + length]
        rows += [(dict(fields(row))[2], row) for _, row in fields(chunk)]
        at += 4 + length
    return header, rows


def write_file(folder: pathlib.Path, header: bytes, runs: Iterable[bytes]) -> list[dict[str, Any]]:
    """Stores runs of rows in a folder of chunks, and returns the chunks for the manifest."""
    chunks: list[dict[str, Any]] = []

    def store(content: bytes, checksum: int) -> int:
        name = hashlib.sha256(content).hexdigest()
        (folder / name).write_bytes(content)
        chunks.append({"of": folder.name, "name": name, "bytes": len(content)})
        return zlib.crc32(content, checksum)

    checksum, waiting = store(header, 0), bytearray()
    for run in itertools.chain(runs, [b""]):
        waiting += run
        if len(waiting) >= CHUNK_BYTES or waiting and not run:
            checksum = store(len(waiting).to_bytes(4, "big") + waiting, checksum)
            waiting.clear()
    store(bytes(4) + zlib.crc32(bytes(4), checksum).to_bytes(4, "big"), 0)
    return chunks


def cloned(rows: list[Row], copies: int) -> Iterator[bytes]:
    """The rows of a day in the order of their keys, so that the store need not sort them."""
    stems = [device_name(copy * ORIGINALS)[:-1].encode() for copy in range(copies)]
    for head, group in itertools.groupby(rows, lambda row: row[0][:NAME_AT.get(row[0][4:5], 0)]):
        parts = b"".join(field(1, row) for _, row in group).split(stems[0])
        yield from (stem.join(parts) for stem in (stems if head else stems[:1]))


def with_sizes(rows: list[Row], sizes: dict[int, int]) -> Iterator[bytes]:
    """The rows of a state that has only the days in `sizes`."""
    for key, row in rows:
        if not key.startswith(DAY_RECORDS):
            yield field(1, row)
        elif (day := int.from_bytes(key[-2:], "big")) in sizes:
            # The last value of a field counts.
            value = dict(fields(row))[3] + varint(2 << 3) + varint(sizes[day])
            yield field(1, field(2, key) + field(3, value))


def write(source: pathlib.Path, target: pathlib.Path, history_bytes: float, first_day: int) -> int:
    """Clones the only backup in `source`, so that all its days would have `history_bytes`. Leaves
    out the days before `first_day`. Returns the number of devices."""
    [path] = source.glob("*/manifest.json")
    manifest, name = json.loads(path.read_text())["manifest"], path.parent.name
    (chunks := target / "chunks" / name).mkdir(parents=True)
    files = [(file["content"], *read_file(source, file)) for file in manifest["files"]]
    sizes = {content["day"]["day"]: sum(len(part) for key, row in rows if key[4:5] in NAME_AT
                                        for _, part in fields(row))
             for content, _, rows in files if "day" in content}
    copies = math.ceil(history_bytes / sum(sizes.values()))
    sizes = {day: size * copies for day, size in sizes.items() if day >= first_day}
    manifest["files"] = []
    for content, header, rows in files:
        if content.get("group") == SHARD:
            runs = with_sizes(rows, sizes)
        elif "group" in content:
            runs = (field(1, row) for _, row in rows)
        elif content["day"]["day"] in sizes:
            runs = cloned(rows, copies)
        else:
            continue
        manifest["files"].append({"content": content, "chunks": write_file(chunks, header, runs)})
    checksum = hashlib.sha256(json.dumps(manifest).encode()).hexdigest()
    (target / name).mkdir()
    (target / name / path.name).write_text(json.dumps({"sha256": checksum, "manifest": manifest}))
    return copies * ORIGINALS
