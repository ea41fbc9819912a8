"""Usable prefixes on four nodes, through every limit that drops blocks, against an exact LRU.

The replay is the example `usable_hits` in bench/native. It runs the nodes' real stores on
simulated disks and in simulated time, so that a disk can be exactly as slow as a case says.
"""

from __future__ import annotations

import tempfile

from bench.eviction.hit_rates import BLOCKS, read_requests
from bench.examples import ROOT, run_example
from bench.figure import Bound, Figure


def measure() -> list[Figure]:
    """Returns the worst case's ratio of hits, with every case beside it."""
    with tempfile.NamedTemporaryFile("w", dir=ROOT / "build") as trace:
        trace.writelines(" ".join(map(str, request)) + "\n" for request in read_requests(BLOCKS))
        trace.flush()
        lines = run_example("usable_hits", trace.name).splitlines()
    ratios = {name: int(hits) / int(lru_hits) for name, hits, lru_hits in map(str.split, lines)}
    beside = {name.replace("_", " "): f"{ratio:.3f}" for name, ratio in ratios.items()}
    return [Figure("usable_hits_vs_lru", "", [min(ratios.values())], Bound(0.9, 1.0), beside)]
