"""The difference between two encoded cluster maps, which watchers get in place of the newer one.

A delta is a MessagePack array:

    check     the last 4 bytes of the newer map, which are its CRC-32
    fields    the header fields that changed, except `nodes`
    nodes     [index, node] for each node that changed or was added
    groups    the groups whose rows changed, as u32
    owners    their rows of owners, as i16
    previous  their rows of previous owners, as i16
"""

from __future__ import annotations

import msgpack
import numpy as np

from holdfast_kvstore.cluster.map_codec import pack_map, unpack_map
from holdfast_kvstore.errors import Corrupt


def diff_maps(before: bytes, after: bytes) -> bytes:
    """Returns the delta, or no bytes if the whole map must be sent or is no larger."""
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
