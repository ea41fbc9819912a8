"""The error of a cluster's hit rate curve, against replays on clusters of the other sizes."""

from __future__ import annotations

from array import array

import holdfast
import holdfast_native
from bench.eviction.hit_rates import BLOCKS, read_requests
from bench.figure import Bound, Figure
from bench.replay.contents import keys_of
from bench.replay.curve import final_report
from holdfast_proto.cache_pb2 import CacheReport

BOUND = Bound(0.03, 0.01, at_least=False)
SCALES = (0.25, 0.5, 1, 2, 4)
DATA_NODES = 4
ARENA_MIB = 64
BLOCK_BYTES = 16 << 10
"""At scale 1, the nodes then have room for 9 % of the trace's blocks, where its curve is steep."""
_WAIT_S = 60.0


def measure() -> list[Figure]:
    """Replays the whole trace once at each scale. The curve is that of the replay at scale 1."""
    requests = [tuple(request) for request in read_requests(BLOCKS)]
    replays = {scale: replay(requests, int(ARENA_MIB * scale)) for scale in SCALES}
    points = {it.scale: it for it in replays[1][1].curve if it.scale in SCALES}
    trace = holdfast_native.Trace(
        array("Q", (block for request in requests for block in request)),
        array("Q", map(len, requests)),
    )
    errors, of_sampling, beside = [], [], {}
    for scale, (replayed, _) in replays.items():
        estimated = points[scale].hit_rate
        lru = trace.lru_hits(points[scale].size_bytes // BLOCK_BYTES) / trace.references
        errors.append(abs(estimated - replayed))
        of_sampling.append(abs(estimated - lru))
        beside[f"{scale:g}x"] = f"{estimated:.3f} for {replayed:.3f}"
    beside["against an exact LRU"] = f"{max(of_sampling):.3f}"
    return [Figure("hit_curve_error", "", [max(errors)], BOUND, beside)]


def replay(requests: list[tuple[int, ...]], arena_mib: int) -> tuple[float, CacheReport]:
    """Returns the share of blocks that were read as part of a prefix, and the cluster's report."""
    layout = holdfast.LocalLayout(
        data_nodes=DATA_NODES, arena_mib=arena_mib, down_after_ms=int(_WAIT_S * 1000)
    )
    timeouts = holdfast.Timeouts(get_s=_WAIT_S, put_s=_WAIT_S, metadata_s=_WAIT_S)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=timeouts) as cluster:
        space = cluster.space("trace", block_bytes=BLOCK_BYTES, create=True)
        with space.allocate(max(map(len, requests)) * BLOCK_BYTES) as region:
            hits = sum(_serve(space, region, request) for request in requests)
        return hits / sum(map(len, requests)), final_report(cluster)


def _serve(space: holdfast.Space, region: holdfast.Region, request: tuple[int, ...]) -> int:
    """Reads the stored prefix and puts the rest, as an engine does. Returns the blocks read."""
    keys = keys_of(request)
    if found := space.match(keys, deadline=_WAIT_S):
        read = space.get(keys[:found], region.blocks(indices=range(found)))
        found = found if read.all_hit else int(read.hit_mask.argmin())
    if found < len(keys):
        space.put(keys[found:], region.blocks(indices=range(len(keys) - found)), found)
    return found
