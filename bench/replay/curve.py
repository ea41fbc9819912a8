"""The hit rate curve that a cluster has estimated from a replay."""

from __future__ import annotations

import time
from collections.abc import Iterator

import holdfast
from holdfast_cli.output.cache_curve import COLUMNS, curve_rows
from holdfast_proto.cache_pb2 import CacheReport

POLL_S = 1.6
"""Longer than a data node of a small cluster keeps its counts before it sends them."""
POLLS_MAX = 10


def final_report(cluster: holdfast.Cluster) -> CacheReport:
    """Returns the report of a tenant that has become idle, once all its counts have arrived."""
    report = cluster.cache_report()
    for _ in range(POLLS_MAX):
        time.sleep(POLL_S)
        before, report = report, cluster.cache_report()
        if _blocks(report) <= _blocks(before):
            break
    return report


def _blocks(report: CacheReport) -> int:
    return report.traffic.read_blocks + report.traffic.stored_blocks


def curve_lines(report: CacheReport) -> Iterator[str]:
    """Yields the table that `holdfast space curve` prints, with a heading."""
    if not report.curve:
        yield "The trace is too short for an estimate of the hit rate at other cache sizes."
        return
    yield "How much cache is enough for this trace, as `holdfast space curve` estimates it:"
    for size, scale, rate, bar in (COLUMNS, *curve_rows(report, with_bars=True)):
        yield f"{size:>12}{scale:>10}{rate:>10}  {bar}".rstrip()
