"""`python -m bench`: every figure, as ratios against limits measured in the same run."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

from rich.console import Console

from bench import (
    emptied_disk,
    encoding,
    encryption,
    flash,
    gpu_gather,
    idle_clients,
    index_size,
    latency,
    lookups,
    metadata,
    node_loss,
    rebuild,
    shared_memory,
    sick_nodes,
    small_files,
    stripes,
    tcp_throughput,
    tls,
)
from bench.bed import MIB
from bench.eviction import agent_hits, curve_error, hit_rate_error, hit_rates, usable_hits
from bench.figure import Figure
from bench.pairs import PAIRS
from bench.report import machine, print_table, write_json

GIB = 1024 * MIB


def suites(quick: bool, plots: Path) -> dict[str, Callable[[], list[Figure]]]:
    """What is measured, by name; `quick` takes fewer and shorter samples. "gpu" only where there is
    one, and cupy in this environment, and "sick-nodes" only as root."""
    pairs = 3 if quick else PAIRS
    share = 8 if quick else 1
    found = {
        "tcp": lambda: tcp_throughput.measure(pairs, 6 * GIB // share),
        "latency": lambda: latency.measure(pairs, 2_500),
        "lookups": lambda: lookups.measure(pairs, 32_000 // share),
        "idle-clients": lambda: idle_clients.measure(pairs),
        "shm": lambda: shared_memory.measure(pairs, 20 * GIB // share),
        "encoding": lambda: encoding.measure(pairs),
        "flash": lambda: flash.measure(pairs, 2 * GIB // (4 if quick else 1)),
        "tls": lambda: tls.measure(pairs),
        "encryption": lambda: encryption.measure_flash(pairs),
        "stripes": lambda: stripes.measure(pairs, 2 * GIB // share, 400 // share),
        "small-files": lambda: small_files.measure(pairs, 1000 // (4 if quick else 1)),
        "rebuild": lambda: rebuild.measure(pairs, GIB, 300 // share),
        "emptied-disk": lambda: emptied_disk.measure(1 if quick else 3),
        "node-loss": node_loss.measure,
        "index": lambda: index_size.measure(10_000_000 // share),
        "eviction": lambda: hit_rates.measure(plots),
        "agents": agent_hits.measure,
        "prefixes": usable_hits.measure,
        "curve": curve_error.measure,
        "hit-rate": hit_rate_error.measure,
        "metadata": lambda: metadata.measure(pairs, 2.0),
    }
    if sick_nodes.is_possible():
        found["sick-nodes"] = sick_nodes.measure
    if gpu_gather.is_possible():
        found["gpu"] = lambda: gpu_gather.measure(pairs, 32 * GIB // share)
    return found


def main() -> int:
    """Measures, prints the table, writes `build/bench.json`; 1 when a bound is not met."""
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer and shorter samples")
    parser.add_argument("--only", action="append", metavar="SUITE", help="just this suite")
    parser.add_argument("--out", type=Path, default=Path("build/bench.json"))
    arguments = parser.parse_args()
    console = Console(soft_wrap=True, width=None if sys.stdout.isatty() else 200)
    about = machine()
    chosen = suites(arguments.quick, arguments.out.parent)
    unknown = set(arguments.only or ()) - set(chosen)
    if unknown:
        parser.error(f"no suite {', '.join(sorted(unknown))}: there are {', '.join(chosen)}")
    figures: list[Figure] = []
    for name, measure in chosen.items():
        if arguments.only and name not in arguments.only:
            continue
        console.print(f"measuring {name} ...", highlight=False)
        figures.extend(measure())
        write_json(arguments.out, figures, about)
    print_table(figures, console)
    console.print(f"written to {arguments.out}", highlight=False)
    return 1 if any(figure.verdict == "SHORT" for figure in figures) else 0


if __name__ == "__main__":
    raise SystemExit(main())
