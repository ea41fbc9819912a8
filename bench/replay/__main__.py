"""`python -m bench.replay`: a trace against a real cluster on this machine."""

from __future__ import annotations

import argparse
import asyncio
import sys
from pathlib import Path

from rich.console import Console

import holdfast
from bench.replay.curve import curve_lines, final_report
from bench.replay.faults import Faults
from bench.replay.fill_watch import FillWatch
from bench.replay.ledger import Ledger
from bench.replay.plan import Plan, PlanError, plan_for
from bench.replay.player import Player
from bench.replay.progress import Progress
from bench.replay.report import failure, introduction, summary
from bench.replay.trace import Trace, TraceError
from bench.replay.warm_restart import warm_restart
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_proto.cache_pb2 import CacheReport

PIPE_COLUMNS = 88
"""Width of what is not written to a terminal."""
EXCERPT = Path(__file__).parent.parent / "trace_excerpt.jsonl"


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
    try:
        trace = Trace.load(arguments.trace)
        plan = plan_for(
            trace,
            block_kib=arguments.block_kib,
            arena_mib=arguments.arena_mib,
            kill=bool(arguments.kill),
            redundancy=Redundancy.parse(arguments.redundancy),
        )
    except (TraceError, PlanError, holdfast.InvalidArgument, OSError) as error:
        console.print(f"cannot replay: {error}")
        return 2
    ledger = Ledger(len(trace.requests), trace.prefix_blocks_possible(), plan.kill)
    console.print(introduction(trace, plan))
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
        if plan.flash_mib:
            console.print("Restarting the whole cluster ...")
            ledger.hit_rate_after_restart = warm_restart(local, trace, plan, ledger)
    return report


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.replay", description=__doc__)
    parser.add_argument("--trace", type=Path, default=EXCERPT, help="JSON lines with hash_ids")
    parser.add_argument("--block-kib", type=int, help="block size; by default what fits")
    parser.add_argument("--arena-mib", type=int, help="memory of each data node")
    parser.add_argument(
        "--redundancy", default="ec:4+2", help='"single", "mirror:2", "ec:4+2": of the space'
    )
    parser.add_argument("--kill", type=int, default=1, choices=(0, 1), help="0: nobody dies")
    parser.add_argument("--out", type=Path, default=Path("build/run.json"))
    return parser.parse_args()


async def _replay(
    local: holdfast.LocalCluster, trace: Trace, plan: Plan, ledger: Ledger, console: Console
) -> None:
    done = asyncio.Event()
    watch = FillWatch(local)
    with local.connect(timeouts=plan.timeouts) as cluster:
        space = cluster.space(
            "replay",
            block_bytes=plan.block_bytes,
            redundancy=str(plan.redundancy),
            create=True,
        )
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
