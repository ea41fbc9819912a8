"""The error of a cluster's hit rate curve, against replays on clusters of the other sizes."""

from __future__ import annotations

from collections.abc import Sequence

import holdfast
from bench.eviction.hit_rates import BLOCKS, read_requests
from bench.figure import Bound, Figure
from bench.replay.contents import keys_of
from bench.replay.curve import final_report
from holdfast_proto.cache_pb2 import CacheReport

BOUND = Bound(0.03, 0.01, at_least=False)
SCALES = {"single": (0.25, 0.5, 1, 2, 4), "mirror:2": (0.5, 1, 4), "ec:3+1": (0.5, 1, 4)}
DATA_NODES = 4
ARENA_MIB = 64
BLOCK_BYTES = 16 << 10
"""At scale 1, the nodes then have room for 9 % of the trace's blocks, where its curve is steep."""
_WAIT_S = 60.0


def measure() -> list[Figure]:
    """Replays the whole trace for each redundancy and scale. The curve is that of scale 1."""
    requests = [tuple(request) for request in read_requests(BLOCKS)]
    errors, beside = [], {}
    for redundancy, scales in SCALES.items():
        replays = {it: replay(requests, int(ARENA_MIB * it), redundancy) for it in scales}
        curve = {it.scale: it.hit_rate for it in replays[1][1].curve}
        for scale, (replayed, _) in replays.items():
            errors.append(abs(curve[scale] - replayed))
            beside[f"{redundancy} {scale:g}x"] = f"{curve[scale]:.3f} for {replayed:.3f}"
    return [Figure("hit_curve_error", "", [max(errors)], BOUND, beside)]


def replay(
    requests: list[tuple[int, ...]], arena_mib: int, redundancy: str
) -> tuple[float, CacheReport]:
    """Returns the share of blocks that were read as part of a prefix, and the cluster's report."""
    layout = holdfast.LocalLayout(
        data_nodes=DATA_NODES, arena_mib=arena_mib, down_after_ms=int(_WAIT_S * 1000)
    )
    timeouts = holdfast.Timeouts(get_s=_WAIT_S, put_s=_WAIT_S, metadata_s=_WAIT_S)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=timeouts) as cluster:
        space = cluster.space("trace", block_bytes=BLOCK_BYTES, redundancy=redundancy, create=True)
        with space.allocate(max(map(len, requests)) * BLOCK_BYTES) as region:
            hits = sum(serve([space], region, request) for request in requests)
        return hits / sum(map(len, requests)), final_report(cluster)


def serve(
    ranks: Sequence[holdfast.Space], region: holdfast.Region, request: tuple[int, ...]
) -> int:
    """Serves a request as an engine does: each rank reads the stored prefix, and the first one puts
    the rest. Returns the length of the prefix that all of them could read."""
    keys = keys_of(request)
    found = ranks[0].match(keys, deadline=_WAIT_S)
    for space in ranks if found else ():
        read = space.get(keys[:found], region.blocks(indices=range(found)))
        found = found if read.all_hit else int(read.hit_mask.argmin())
    if found < len(keys):
        ranks[0].put(keys[found:], region.blocks(indices=range(len(keys) - found)), found)
    return found
