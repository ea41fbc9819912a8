"""The load scenarios, and the figures that each computes from its samples."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import numpy as np

from bench.bed import MIB
from bench.figure import Bound, Figure
from bench.load.bed import Bed, bed
from bench.load.job import Job, Outcome, Step
from holdfast import LocalLayout

_ROUNDS = 3
_SETTLE_S = 0.25
"""The start of a step that is left out, while the step before it drains."""
_LINK_MIB_PER_S = 1000
_LIMIT = 200 * MIB


def _mib(rate: float) -> str:
    return f"{rate / MIB:.0f} MiB/s"


def noisy_neighbour(reports: Path) -> list[Figure]:
    """One tenant makes small gets, while another's flood of bulk gets goes off and on."""
    step_s, rounds = 1.5, 5
    with bed(LocalLayout(), reports) as here:
        steps = (Step(2 * step_s * rounds),)
        off_and_on = (Step(step_s, "pause"), Step(step_s)) * rounds
        small, flood = here.run(
            Job(here.tenant("small"), ("SmallGets",), steps),
            Job(here.tenant("flood"), ("BulkGets",), off_and_on, is_background=True),
        )
    periods = [(n * step_s + _SETTLE_S, (n + 1) * step_s) for n in range(2 * rounds)]
    p99s = np.array([small.between(*period).latency_us(0.99) for period in periods])
    alone, beside = p99s[0::2], p99s[1::2]
    if small.count(Outcome.SERVED) < len(small.outcome):
        raise RuntimeError("a small get was not served")
    shown = {
        "alone": f"{np.median(alone):.0f} us",
        "beside the flood": f"{np.median(beside):.0f} us",
        "flood": _mib(float(np.median([flood.rate(*period) for period in periods[1::2]]))),
    }
    return [Figure("noisy_neighbour_p99", "", list(beside / alone), Bound(3, 1.3, False), shown)]


def weights(reports: Path) -> list[Figure]:
    """Tenants of weights 3 and 1 saturate a node: first its link, then its processor.

    Over loopback a receiver needs as much processor time as the node does. The node is therefore
    made the bottleneck: by a link's speed, or by leaving it a third of its cores.
    """
    with bed(LocalLayout(network_mib_per_s=_LINK_MIB_PER_S), reports) as here:
        link = _weight_error("weight_share_error", here)
    with bed(LocalLayout(), Path(f"{reports}-cpu"), spinners_per_core=2) as here:
        return [link, _weight_error("weight_share_error_cpu", here)]


def _weight_error(name: str, here: Bed) -> Figure:
    step_s, steps = 2.0, (Step(1 + 2.0 * _ROUNDS),)
    heavy, light = here.run(
        Job(here.tenant("heavy", weight=3), ("BulkGets",), steps),
        Job(here.tenant("light", weight=1), ("BulkGets",), steps),
    )
    periods = [(1 + n * step_s, 1 + (n + 1) * step_s) for n in range(_ROUNDS)]
    errors = [abs(heavy.rate(*period) / light.rate(*period) / 3 - 1) for period in periods]
    whole = (periods[0][0], periods[-1][1])
    shown = {"weight 3": _mib(heavy.rate(*whole)), "weight 1": _mib(light.rate(*whole))}
    return Figure(name, "", errors, Bound(0.15, 0.05, False), shown)


def limit(reports: Path) -> list[Figure]:
    """A limited tenant floods four nodes: evenly, unevenly, and then one alone."""
    settle_s, step_s = 3.0, 8.0
    patterns = {"64 blocks": 64, "3 blocks": 3, "1 block": 1}
    steps = tuple(Step(step_s, blocks=blocks) for blocks in patterns.values())
    with bed(LocalLayout(data_nodes=4, arena_mib=128), reports) as here:
        tenant = here.tenant("limited", max_bandwidth=_LIMIT)
        (samples,) = here.run(Job(tenant, ("BulkGets",), steps, keys_per_get=1, deadline_s=10))
    rates = [samples.rate(n * step_s + settle_s, (n + 1) * step_s) for n in range(len(steps))]
    worst = max(abs(rate / _LIMIT - 1) for rate in rates)
    shown = {"limit": _mib(_LIMIT)} | dict(zip(patterns, map(_mib, rates), strict=True))
    return [Figure("bandwidth_limit_error", "", [worst], Bound(0.10, 0.03, False), shown)]


def overload(reports: Path) -> list[Figure]:
    """A tenant finds a node's peak, and then sends three times as much with a 200 ms deadline.

    Without a link, the bottleneck is the generator's own core, on which the refused requests take
    time from the served ones. That figure has no bound, because it does not measure the cluster.
    """
    return [
        _goodput("overload_goodput", _LINK_MIB_PER_S, Bound(0.85, 0.95), reports),
        _goodput("overload_goodput_client_bound", 0, None, Path(f"{reports}-client")),
    ]


def _goodput(name: str, link_mib_per_s: int, bound: Bound | None, reports: Path) -> Figure:
    peak_s, open_s = 2.0, 3.0
    steps = (Step(peak_s), Step(open_s, "open")) * _ROUNDS
    with bed(LocalLayout(network_mib_per_s=link_mib_per_s), reports) as here:
        tenant = here.tenant("overload")
        job = Job(
            tenant, ("BulkGets",), steps, keys_per_get=8, depth=4, buffers=160, deadline_s=0.2
        )
        (samples,) = here.run(job)
    starts = [n * (peak_s + open_s) for n in range(_ROUNDS)]
    peaks = np.array([samples.rate(it + _SETTLE_S, it + peak_s) for it in starts])
    goodputs = np.array([samples.rate(it + peak_s, it + peak_s + open_s) for it in starts])
    shown = {
        "peak": _mib(float(np.median(peaks))),
        "goodput": _mib(float(np.median(goodputs))),
        **{outcome.name.lower(): str(samples.count(outcome)) for outcome in Outcome},
        "busy after": f"{samples.latency_us(0.5, Outcome.BUSY) / 1000:.0f} ms",
    }
    return Figure(name, "", list(goodputs / peaks), bound, shown)


def protocols(reports: Path) -> list[Figure]:
    """Three tenants with different settings each use the library, gRPC and S3 at once."""
    settings = {"gold": {"weight": 3}, "plain": {}, "capped": {"max_ops": 50}}
    layout = LocalLayout(data_nodes=3, arena_mib=256, flash_mib=512, serve=["grpc", "s3"])
    users, steps = ("SmallGets", "GrpcFiles", "S3Objects"), (Step(10.0),)
    with bed(layout, reports) as here:
        tenants = [here.tenant(name, **qos) for name, qos in settings.items()]
        results = here.run(*(Job(tenant, users, steps, pause_s=0.01) for tenant in tenants))
    shown = {
        name: f"{samples.count(Outcome.SERVED)} served, {samples.count(Outcome.BUSY)} busy"
        for name, samples in zip(settings, results, strict=True)
    }
    failed = sum(samples.count(Outcome.FAILED) for samples in results)
    return [Figure("mixed_protocol_failures", "", [failed], Bound(0, 0, False), shown)]


SCENARIOS: dict[str, Callable[[Path], list[Figure]]] = {
    "neighbour": noisy_neighbour,
    "weights": weights,
    "limit": limit,
    "overload": overload,
    "protocols": protocols,
}
