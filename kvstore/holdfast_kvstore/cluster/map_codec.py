"""The cluster map's bytes, stored by metadata nodes and sent to clients and data nodes.

Version 1, little endian:

    0   4   magic "HFCM"
    4   2   version, 1
    6   2   zero
    8   4   header_bytes
    12  ..  header: MessagePack map {cluster_id, epoch, level, ticket_keys, group_count, width,
            slot_bytes, moving, nodes: [[id, incarnation, tcp_address, unix_path, boot_id, host,
            rack, weight, capacity_bytes, state], ...]}; where a node takes durable blocks or
            durable spaces exist, also durable: [whether they exist, ids of those nodes, rising]
    ..  ..  owners: group_count * width unsigned slots of slot_bytes (2), all bits set for none
    ..  ..  moving groups: `moving` u32, rising
    ..  ..  previous owners of those groups: moving * width slots
    ..  4   CRC-32 (IEEE, as zlib's) of all before it
"""

from __future__ import annotations

import dataclasses
import struct
import zlib
from typing import Any

import msgpack
import numpy as np

from holdfast_kvstore.cluster.cluster_map import HOLE, ClusterMap, Int32Array, Node, NodeState
from holdfast_kvstore.errors import Corrupt, InvalidArgument, VersionSkew
from holdfast_kvstore.policies import LIMITS

_PREFIX = struct.Struct("<4sHHI")
_CHECK = struct.Struct("<I")
_MAGIC = b"HFCM"
MAP_VERSION = 1
_SLOT = np.dtype("<u2")
_GROUP = np.dtype("<u4")
_NO_SLOT = 0xFFFF
_NODE_NAMES = [field.name for field in dataclasses.fields(Node)]
_NODE_TYPES = [int, int, str, str, str, str, str, int, int, int]
_NODE_STATES = frozenset(NodeState)
HEADER_BYTES_MAX = 16 << 20
"""The size limit of a header. It is enough for 4,096 nodes with the longest labels."""


def encode_map(value: ClusterMap) -> bytes:
    """Serializes a cluster map in the newest format version."""
    fields: dict[str, Any] = {
        "cluster_id": value.cluster_id,
        "epoch": value.epoch,
        "level": value.level,
        "ticket_keys": list(value.ticket_keys),
        "group_count": value.group_count,
        "width": value.width,
        "slot_bytes": _SLOT.itemsize,
        "moving": value.moving_groups,
        "nodes": [_node_fields(node) for node in value.nodes],
    }
    taking = [node.id for node in value.nodes if node.takes_durable]
    if value.durable or taking:
        fields["durable"] = [value.durable, taking]
    return pack_map(fields, value.owners, value.previous)


def pack_map(fields: dict[str, Any], owners: Int32Array, previous: Int32Array) -> bytes:
    """Returns the bytes of a map with these header fields and tables."""
    moving = np.flatnonzero((previous != HOLE).any(axis=1))
    header: bytes = msgpack.packb(fields)
    content = b"".join(
        (
            _PREFIX.pack(_MAGIC, MAP_VERSION, 0, len(header)),
            header,
            owners.astype(_SLOT).tobytes(),
            moving.astype(_GROUP).tobytes(),
            previous[moving].astype(_SLOT).tobytes(),
        )
    )
    return content + _CHECK.pack(zlib.crc32(content))


def decode_map(data: bytes | bytearray | memoryview) -> ClusterMap:
    """Parses a cluster map of any known version.

    Raises VersionSkew for a newer version, and Corrupt for anything that `encode_map` did not
    write. It never allocates more than a small multiple of the length of `data`.
    """
    header, owners, previous = unpack_map(bytes(data))
    durable, taking = _read_durable(header)
    try:
        return ClusterMap(
            cluster_id=header["cluster_id"],
            epoch=header["epoch"],
            level=header["level"],
            ticket_keys=tuple(header["ticket_keys"]),
            nodes=tuple(_node(fields, taking) for fields in header["nodes"]),
            owners=owners,
            previous=previous,
            durable=durable,
        )
    except InvalidArgument as error:
        raise Corrupt(f"cluster map is invalid: {error}") from error


def unpack_map(data: bytes) -> tuple[dict[str, Any], Int32Array, Int32Array]:
    """Returns the header fields, the owners and the previous owners. Raises as `decode_map`."""
    if len(data) < _PREFIX.size + _CHECK.size or data[:4] != _MAGIC:
        raise Corrupt(f"not a cluster map: {len(data)} bytes starting with {data[:4].hex()}")
    _, version, _, header_bytes = _PREFIX.unpack_from(data)
    if version != MAP_VERSION:
        raise VersionSkew("cluster map", str(MAP_VERSION), str(version))
    (check,) = _CHECK.unpack_from(data, len(data) - _CHECK.size)
    body = data[: -_CHECK.size]
    if zlib.crc32(body) != check:
        raise Corrupt(
            f"cluster map is corrupt: its checksum {check:#010x} does not match its contents"
        )
    if header_bytes > min(HEADER_BYTES_MAX, len(body) - _PREFIX.size):
        raise Corrupt(f"cluster map's header of {header_bytes} bytes is longer than the map")
    header = _read_header(body[_PREFIX.size : _PREFIX.size + header_bytes])
    return header, *_read_tables(header, body[_PREFIX.size + header_bytes :])


def _read_durable(header: dict[str, Any]) -> tuple[bool, frozenset[int]]:
    match header.get("durable", [False, []]):
        case [bool(exist), [*ids]] if all(type(each) is int for each in ids):
            return exist, frozenset(ids)
    raise Corrupt("cluster map's header has no valid 'durable' field")


def _node_fields(node: Node) -> list[object]:
    return [
        node.id,
        node.incarnation,
        node.tcp_address,
        node.unix_path,
        node.boot_id,
        node.host,
        node.rack,
        node.weight,
        node.capacity_bytes,
        int(node.state),
    ]


def _node(fields: Any, taking: frozenset[int]) -> Node:
    if type(fields) is not list or [type(field) for field in fields] != _NODE_TYPES:
        raise Corrupt("cluster map has a node without the fields of version 1")
    if fields[-1] not in _NODE_STATES:
        raise Corrupt(f"cluster map has a node in the unknown state {fields[-1]}")
    values: list[Any] = [*fields[:-1], NodeState(fields[-1]), fields[0] in taking]
    return Node(**dict(zip(_NODE_NAMES, values, strict=True)))


def _read_header(data: bytes) -> dict[str, Any]:
    try:
        header = msgpack.unpackb(data)
    except (ValueError, msgpack.UnpackException) as error:
        raise Corrupt(f"cluster map's header is not MessagePack: {error}") from error
    if type(header) is not dict:
        raise Corrupt("cluster map's header is not a MessagePack map")
    for name, kind in (
        ("cluster_id", bytes),
        ("epoch", int),
        ("level", int),
        ("ticket_keys", list),
        ("group_count", int),
        ("width", int),
        ("slot_bytes", int),
        ("moving", int),
        ("nodes", list),
    ):
        if type(header.get(name)) is not kind:
            raise Corrupt(f"cluster map's header has no valid {name} field")
    if any(type(key) is not bytes for key in header["ticket_keys"]):
        raise Corrupt("cluster map's header has no valid ticket_keys field")
    groups, width, moving = header["group_count"], header["width"], header["moving"]
    if not (1 <= groups <= LIMITS.groups_max and 1 <= width <= LIMITS.owners_max):
        raise Corrupt(f"cluster map has {groups} groups of width {width}")
    if not 0 <= moving <= groups or header["slot_bytes"] != _SLOT.itemsize:
        raise Corrupt("cluster map's tables have an unknown format")
    return header


def _read_tables(header: dict[str, Any], data: bytes) -> tuple[Int32Array, Int32Array]:
    groups, width, moving = header["group_count"], header["width"], header["moving"]
    row_bytes = width * _SLOT.itemsize
    expected = groups * row_bytes + moving * (_GROUP.itemsize + row_bytes)
    if len(data) != expected:
        raise Corrupt(f"cluster map's tables have {len(data)} bytes, {expected} were expected")
    owners = _slots(np.frombuffer(data, _SLOT, groups * width), width)
    offset = groups * row_bytes
    names = np.frombuffer(data, _GROUP, moving, offset).astype(np.int64)
    if moving and (int(names[-1]) >= groups or bool((np.diff(names) <= 0).any())):
        raise Corrupt("cluster map's moving groups are not in ascending order")
    previous = np.full((groups, width), HOLE, dtype=np.int32)
    offset += moving * _GROUP.itemsize
    previous[names] = _slots(np.frombuffer(data, _SLOT, moving * width, offset), width)
    return owners, previous


def _slots(raw: np.ndarray[Any, Any], width: int) -> Int32Array:
    slots = raw.astype(np.int32).reshape(-1, width)
    slots[slots == _NO_SLOT] = HOLE
    return slots


def diff_maps(before: bytes, after: bytes) -> bytes:
    """Returns the delta between two maps, or b"" if none is possible or it would not be smaller.

    Watchers get a delta in place of the newer map. It is a MessagePack array:

        check     the last 4 bytes of the newer map, which are its CRC-32
        fields    the header fields that changed, except `nodes`
        nodes     [index, node] for each node that changed or was added
        groups    the groups whose rows changed, as u32
        owners    their rows of owners, as i16
        previous  their rows of previous owners, as i16
    """
    old, old_owners, old_previous = unpack_map(before)
    new, owners, previous = unpack_map(after)
    known = old["nodes"]
    if list(old) != list(new) or owners.shape != old_owners.shape or len(new["nodes"]) < len(known):
        return b""
    groups = np.unique(np.nonzero((owners != old_owners) | (previous != old_previous))[0])
    delta: bytes = msgpack.packb(
        [
            after[-4:],
            {name: value for name, value in new.items() if name != "nodes" and value != old[name]},
            [[i, node] for i, node in enumerate(new["nodes"]) if known[i : i + 1] != [node]],
            groups.astype("<u4").tobytes(),
            owners[groups].astype("<i2").tobytes(),
            previous[groups].astype("<i2").tobytes(),
        ]
    )
    return delta if len(delta) < len(after) else b""


def patch_map(before: bytes, delta: bytes) -> bytes:
    """Returns the newer map. Raises Corrupt if `delta` is damaged or was made for another map."""
    header, owners, previous = unpack_map(before)
    try:
        check, fields, nodes, changed, *rows = msgpack.unpackb(delta)
        header.update(fields)
        for index, node in nodes:
            header["nodes"][index : index + 1] = [node]
        groups = np.frombuffer(changed, "<u4")
        for table, data in zip((owners, previous), rows, strict=True):
            table[groups] = np.frombuffer(data, "<i2").reshape(len(groups), table.shape[1])
        after = pack_map(header, owners, previous)
    except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
        raise Corrupt(f"cannot apply a delta to the cluster map: {error}") from error
    if after[-4:] != check:
        raise Corrupt("cannot apply a delta to the cluster map: it was made for another map")
    return after
