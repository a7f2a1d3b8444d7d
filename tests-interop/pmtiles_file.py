"""Writes a small PMTiles file in the layers of the Protomaps basemap."""

import json
import struct

# The tile lies behind the bytes that a reader takes together with the header.
TILE_AT = 20_000


def field(number: int, content: bytes) -> bytes:
    """Returns a field of protobuf with fewer than 128 bytes."""
    return bytes([number << 3 | 2, len(content)]) + content


def layer(name: str, kind: int, geometry: list[int], tags: dict[str, str | int]) -> bytes:
    """Returns a layer of Vector Tile 2.1 with one feature, in a tile of the extent 64."""
    indexes = bytes(index for index in range(len(tags)) for _ in "kv")
    feature = field(2, indexes) + bytes([0x18, kind]) + field(4, bytes(geometry))
    keys = b"".join(field(3, key.encode()) for key in tags)
    values = b"".join(
        field(4, field(1, value.encode()) if isinstance(value, str) else bytes([0x28, value]))
        for value in tags.values())
    return field(3, b"\x78\x02" + field(1, name.encode()) + field(2, feature) + keys + values
                 + b"\x28\x40")


def file_of_streets(town: str = "Null Island", attribution: str = "") -> bytes:
    """The only tile is the whole world: a motorway on the equator, and a town in its middle."""
    place: dict[str, str | int] = {"kind": "locality", "name": town, "population_rank": 14,
                                   "min_zoom": 0}
    tile = (layer("roads", 2, [9, 0, 64, 10, 128, 1, 0], {"kind": "highway"})
            + layer("places", 1, [9, 64, 64], place))
    # The length of the tile is a varint of two bytes.
    directory = bytes([1, 0, 1, len(tile) & 127 | 128, len(tile) >> 7, 1])
    metadata = json.dumps({"attribution": attribution}).encode()
    sections = [127, len(directory), 127 + len(directory), len(metadata), 0, 0, TILE_AT, len(tile)]
    world = [-1_800_000_000, -850_000_000, 1_800_000_000, 850_000_000]
    header = struct.pack("<7sB11Q6B4iB2i", b"PMTiles", 3, *sections, 1, 1, 1, 1, 1, 1, 1, 0, 0,
                         *world, 0, 0, 0)
    return (header + directory + metadata).ljust(TILE_AT, b"\0") + tile
