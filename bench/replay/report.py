"""The sentences with which a replay begins and ends."""

from __future__ import annotations

from collections.abc import Iterator

from bench.replay.ledger import Ledger
from bench.replay.plan import Plan
from bench.replay.trace import Trace
from holdfast_cli.output.console import percent


def introduction(trace: Trace, sessions: int, plan: Plan) -> str:
    """Returns what is about to happen."""
    agents = f", also of {sessions} agents' sessions," if sessions else ""
    return (
        f"Replaying {len(trace.requests):,} inference requests{agents} with blocks of "
        f"{plan.block_bytes >> 10} KiB.\n"
        f"Starting {plan.metadata_nodes} metadata nodes, and {plan.data_nodes} data nodes with "
        f"{plan.arena_mib} MiB of memory and {plan.flash_mib} MiB of flash each ..."
    )


def summary(plan: Plan, ledger: Ledger) -> Iterator[str]:
    """Yields the results, one sentence to a line."""
    yield (
        f"Served {ledger.requests_done:,} of {ledger.requests_total:,} requests in "
        f"{ledger.seconds:.0f} s."
    )
    if ledger.fault_missed:
        yield "The trace ended before both nodes were killed: use a longer one, or KILL=0."
    elif plan.kill:
        yield "A data node and the metadata leader were killed on the way."
    hits, possible = ledger.blocks_verified, ledger.prefix_blocks_possible
    yield f"The cache delivered {hits:,} of {possible:,} possible hits."
    if hits < possible and plan.kill and ledger.redundancy == "single":
        yield "Without redundancy, a killed node costs hits. The engines' default keeps them."
    if ledger.shown_hit_rate is not None:
        yield (
            f"The cluster shows a hit rate of {percent(ledger.shown_hit_rate, 1)}, and the replay "
            f"counted {percent(ledger.hit_rate, 1)}."
        )
    if ledger.cached_after_restart is not None:
        kept = int(ledger.cached_after_restart * 1000) / 10
        yield f"After a restart of the whole cluster, {kept:g}% of the blocks were still cached."
    if ledger.wrong_blocks:
        yield f"FAILED: {ledger.wrong_blocks:,} blocks had wrong bytes."
    else:
        yield "Every byte that was read was checked, and none was wrong."
    if ledger.requests_lost:
        yield f"FAILED: {ledger.requests_lost:,} requests were lost without an error."


def failure(error: Exception) -> str:
    """Returns one line with the cause and a remedy. Of a daemon's log, it keeps the last line."""
    first, *log = str(error).splitlines() or [type(error).__name__]
    return (
        f"The replay failed: {' '.join([first, *log[-1:]])}. "
        "`make run BLOCK_KIB=4` needs less memory and disk space."
    )
