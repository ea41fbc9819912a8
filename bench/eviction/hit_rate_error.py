"""How far the hit rates that a cluster shows are from what its clients have counted."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack

import holdfast
from bench.eviction.curve_error import serve
from bench.figure import Bound, Figure
from bench.replay.__main__ import EXCERPT, SESSIONS
from bench.replay.curve import final_report
from bench.replay.engine import engine_space
from bench.replay.trace import Trace
from holdfast.engines._core.settings import EngineSettings
from tests.support.monitored_cluster import scrape, serve_metrics
from tests.support.patience import PATIENT

BOUND = Bound(0.01, 0.003, at_least=False)
RANKS = 8
BLOCK_BYTES = 16 << 10
LAYOUT = holdfast.LocalLayout(data_nodes=8, metadata_nodes=3, arena_mib=32)
"""The nodes have room for a third of the trace."""


def measure() -> list[Figure]:
    """Replays the trace of `make run` with the engines' defaults and without redundancy.

    A data node is killed after a third of it. Then the engine exits, the metadata leader is killed,
    and another engine serves the last third.
    """
    requests = Trace.load(EXCERPT).with_agents(SESSIONS).requests
    errors, beside = [], {}
    for settings in EngineSettings(), EngineSettings(redundancy="single"):
        counted, shown = _replay(requests, settings)
        errors.append(max(abs(rate - counted) for rate in shown))
        beside[settings.redundancy] = f"{min(shown):.4f} to {max(shown):.4f} for {counted:.4f}"
    return [Figure("hit_rate_error", "", [max(errors)], BOUND, beside)]


def _replay(
    requests: Sequence[tuple[int, ...]], settings: EngineSettings
) -> tuple[float, list[float]]:
    """Returns the engines' own count of the hit rate, and every hit rate that the cluster shows."""
    third = len(requests) // 3
    with holdfast.LocalCluster(LAYOUT) as local:
        metrics = dict(zip(local.members, serve_metrics(local), strict=False))
        hits = _run_engine(local, settings, requests[:third])
        local.data_nodes[3].kill()
        hits += _run_engine(local, settings, requests[third : 2 * third])
        local.leader().kill()
        hits += _run_engine(local, settings, requests[2 * third :])
        with local.connect(timeouts=PATIENT) as cluster:
            report, of_tenant = final_report(cluster), cluster.activity()
        activity, metric = local.admin.activity(), scrape(metrics[local.leader()])
        messages = (
            local.admin.status(),
            *(activity.now, activity.tenants[local.tenant], of_tenant.now),
            *(report.traffic, report.spaces["model"]),
        )
        names = ("cache_hit_ratio", "tenant_cache_hit_ratio", "space_cache_hit_ratio")
        shown = [it.hit_rate for it in messages] + [
            metric(f"holdfast_metanode_{it}") for it in names
        ]
    return hits / sum(map(len, requests)), shown


def _run_engine(
    local: holdfast.LocalCluster, settings: EngineSettings, requests: Sequence[tuple[int, ...]]
) -> int:
    """Serves requests with ranks that all read the same blocks. Returns the usable blocks."""
    with ExitStack() as stack:
        clusters = [stack.enter_context(local.connect(timeouts=PATIENT)) for _ in range(RANKS)]
        ranks = [engine_space(it, settings, "model", BLOCK_BYTES) for it in clusters]
        region = stack.enter_context(ranks[0].allocate(max(map(len, requests)) * BLOCK_BYTES))
        return sum(serve(ranks, region, request) for request in requests)
