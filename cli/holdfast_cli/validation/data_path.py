"""Writes and reads KV blocks and files with the Python client."""

from __future__ import annotations

import os
from collections.abc import Sequence

from holdfast import Cluster, Volume
from holdfast.errors import Unavailable
from holdfast_gateways.runtime.checks import BLOCK_BYTES, FILE_BYTES, SPACE, expect_equal
from holdfast_proto import meta_pb2 as pb

VOLUME = "validate"


def mirrored(nodes: Sequence[pb.NodeInfo]) -> str:
    """Returns the redundancy scheme for the checks. It has at most two replicas, because a scheme
    with more would permanently raise the number of owners of every placement group."""
    return "mirror:2" if len({node.host for node in nodes}) > 1 else "single"


def exercise_blocks(cluster: Cluster, redundancy: str) -> str:
    """Puts, matches, gets and deletes cache blocks, by the transports that clients would use."""
    space = cluster.space(SPACE, block_bytes=BLOCK_BYTES, redundancy=redundancy, create=True)
    keys = [os.urandom(16) for _ in range(64)]
    content = os.urandom(len(keys) * BLOCK_BYTES)
    with space.allocate(len(content)) as region:
        segments = region.blocks(indices=range(len(keys)))
        region.memory[: len(content)] = content
        if not (put := space.put(keys, segments)).all_kept:
            raise Unavailable(f"put returned {put}")
        expect_equal("the matched prefix", space.match(keys), len(keys))
        region.memory[: len(content)] = bytes(len(content))
        if not (got := space.get(keys, segments)).all_hit:
            raise Unavailable(f"get returned {got}")
        expect_equal("a block", bytes(region.memory[: len(content)]), content)
    if (deleted := space.delete(keys)).deleted < len(keys):
        raise Unavailable(f"delete returned {deleted}")
    by_rdma = ", by RDMA" if cluster.stats()["rdma_requests"] else ""
    return f"put, match, get and delete work ({redundancy}{by_rdma})"


def create_volume(cluster: Cluster, redundancy: str) -> Volume:
    """Creates the test volume. Call it only if every node that owns groups has flash."""
    return cluster.volume(VOLUME, create=True, redundancy=redundancy, force=redundancy == "single")


def exercise_files(volume: Volume) -> str:
    """Writes, lists, snapshots, deletes and reads an inline file and a large one."""
    files = {"large": os.urandom(FILE_BYTES), "small": os.urandom(100)}
    for name, content in files.items():
        volume.put(name, content)
    expect_equal("the listing", [entry.path for entry in volume.list()], list(files))
    snapshot = volume.snapshot("before")
    for name, content in files.items():
        expect_equal(f"the {name} file", volume.get(name), content)
        volume.delete(name)
        expect_equal(f"the snapshot of the {name} file", snapshot.get(name), content)
    return f"put, list, get, snapshot and delete work ({volume.redundancy})"


def exercise_trigger(cluster: Cluster, volume: Volume, wait_s: float) -> str:
    """Lets a trigger publish the event of a file, and reads it from the topic."""
    path, redundancy = "triggered", volume.redundancy
    topic = cluster.topic(VOLUME, create=True, redundancy=redundancy, force=redundancy == "single")
    cluster.triggers.create(VOLUME, topic=topic.name, volume=volume.name, prefix=path)
    volume.put(path, b"")
    keys = [record.key for record in topic.consumer().poll(wait_s)]
    cluster.triggers.delete(VOLUME)
    volume.delete(path)
    if not keys:
        raise Unavailable(f"the event of a file was not published within {wait_s:g} s")
    expect_equal("the event", keys, [path.encode()])
    return "a change is published to a topic"
