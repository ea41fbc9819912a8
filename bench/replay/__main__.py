"""`python -m bench.replay`: a trace against a real cluster on this machine."""

from __future__ import annotations

import argparse
import asyncio
import sys
from pathlib import Path

from rich.console import Console

import holdfast
from bench.replay.curve import curve_lines, final_report
from bench.replay.engine import connect_as_engine, engine_space
from bench.replay.faults import Faults
from bench.replay.fill_watch import FillWatch
from bench.replay.ledger import Ledger
from bench.replay.plan import Plan, plan_for
from bench.replay.player import Player
from bench.replay.progress import Progress
from bench.replay.report import failure, introduction, summary
from bench.replay.trace import Trace
from bench.replay.warm_restart import warm_restart
from holdfast.engines._core.settings import EngineSettings
from holdfast_cli.output.cache_curve import hit_rate_value
from holdfast_proto.cache_pb2 import CacheReport

PIPE_COLUMNS = 88
"""Width of what is not written to a terminal."""
EXCERPT = Path(__file__).parent.parent / "trace_excerpt.jsonl"
SESSIONS = 12
"""The agents' sessions that are replayed together with the conversations of `EXCERPT`."""


def main() -> int:
    """0 when every block was right and no request was lost without an error."""
    arguments = _arguments()
    console = Console(
        width=None if sys.stdout.isatty() else PIPE_COLUMNS,
        highlight=False,
        markup=False,
        emoji=False,
        soft_wrap=True,
    )
    sessions = arguments.sessions
    if sessions is None:
        sessions = SESSIONS if arguments.trace == EXCERPT else 0
    try:
        trace = Trace.load(arguments.trace).with_agents(sessions)
        plan = plan_for(
            trace,
            block_kib=arguments.block_kib,
            arena_mib=arguments.arena_mib,
            kill=bool(arguments.kill),
            engine=_engine_settings(arguments),
        )
    except (ValueError, holdfast.HoldfastError, OSError) as error:
        console.print(f"cannot replay: {error}")
        return 2
    ledger = Ledger(len(trace.requests), trace.prefix_blocks_possible(), plan.kill)
    console.print(introduction(trace, sessions, plan))
    try:
        report = _run(trace, plan, ledger, console)
        ledger.write(arguments.out)
    except (holdfast.HoldfastError, OSError) as error:
        console.print(failure(error))
        return 1
    console.print("", *summary(plan, ledger), f"All figures are in {arguments.out}.", sep="\n")
    console.print("", *curve_lines(report), sep="\n")
    return 0 if ledger.good else 1


def _run(trace: Trace, plan: Plan, ledger: Ledger, console: Console) -> CacheReport:
    with holdfast.local(
        plan.data_nodes, plan.metadata_nodes, plan.arena_mib, flash_mib=plan.flash_mib
    ) as local:
        asyncio.run(_replay(local, trace, plan, ledger, console))
        ledger.finish()
        with local.connect(timeouts=plan.timeouts) as cluster:
            report = final_report(cluster)
        ledger.shown_hit_rate = hit_rate_value(report.traffic)
        if plan.flash_mib:
            console.print("Restarting the whole cluster ...")
            ledger.cached_after_restart = warm_restart(local, trace, plan, ledger)
    return report


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.replay", description=__doc__)
    parser.add_argument("--trace", type=Path, default=EXCERPT, help="JSON lines with hash_ids")
    parser.add_argument("--block-kib", type=int, help="block size; by default what fits")
    parser.add_argument("--arena-mib", type=int, help="memory of each data node")
    parser.add_argument("--sessions", type=int, help="agents' sessions to add to the trace")
    parser.add_argument("--redundancy", help='instead of the engines\' default, such as "single"')
    parser.add_argument("--deadline-ms", type=int, help="instead of the engines' deadlines")
    parser.add_argument("--kill", type=int, default=1, choices=(0, 1), help="0: nobody dies")
    parser.add_argument("--out", type=Path, default=Path("build/run.json"))
    return parser.parse_args()


def _engine_settings(arguments: argparse.Namespace) -> EngineSettings:
    """Returns the engines' defaults, except for what the options override."""
    given = {f"{call}_deadline_ms": arguments.deadline_ms for call in ("lookup", "load", "save")}
    given["redundancy"] = arguments.redundancy
    return EngineSettings.of({name: it for name, it in given.items() if it is not None})


async def _replay(
    local: holdfast.LocalCluster, trace: Trace, plan: Plan, ledger: Ledger, console: Console
) -> None:
    done = asyncio.Event()
    watch = FillWatch(local)
    with connect_as_engine(local, plan.engine) as cluster:
        space = engine_space(cluster, plan.engine, "replay", plan.block_bytes)
        ledger.redundancy = space.redundancy
        console.print(f"Blocks are stored as {space.redundancy}.")
        player = Player(space, trace, plan, ledger)
        beside = [
            asyncio.create_task(watch.watch_until(done)),
            asyncio.create_task(Progress(ledger, lambda: watch.fills, console).show_until(done)),
        ]
        faults = asyncio.create_task(Faults(local, ledger).run()) if plan.kill else None
        ledger.start()
        try:
            await player.play()
        finally:
            ledger.degraded_reads = cluster.stats()["stripes_computed"]
            done.set()
            await asyncio.gather(*beside)
            if faults is not None:
                faults.cancel()
                await asyncio.gather(faults, return_exceptions=True)


if __name__ == "__main__":
    try:
        raise SystemExit(main())
    except KeyboardInterrupt:
        # Its cluster has ended with the block that holds it.
        raise SystemExit(130) from None
