"""`python -m bench.peers`: Holdfast beside other systems, in one run, on a private network."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from rich.console import Console

from bench.figure import Figure
from bench.pairs import PAIRS
from bench.peers import sites, slow_link
from bench.peers.gateways import agents, clones, exports, import_bucket, mount, s3, work_tree
from bench.peers.isolation import enter_private_namespaces
from bench.peers.kv import comparison as kv
from bench.peers.kv import restarts
from bench.peers.ranks import fetched, models, prompts
from bench.peers.sql import busy_table, csv_file, recent_records, tpcds, tpch
from bench.peers.streams import kafka, topic_table
from bench.peers.vectors import million, puts
from bench.peers.vectors import search as vectors
from bench.peers.volumes import clients, creates, diffs, growth, large_files, scale
from bench.peers.weights import comparison as weights
from bench.report import machine, print_table, update_json

PARTS: dict[str, Callable[[int], list[Figure]]] = {
    "kv": kv.measure,
    "kv-restarts": restarts.measure,
    "eight-ranks": prompts.measure,
    "eight-workers": models.measure,
    "fetched-bytes": fetched.measure,
    "file-creates": creates.measure,
    "many-clients": clients.measure,
    "large-files": large_files.measure,
    "many-files": scale.measure,
    "diffs": diffs.measure,
    "growth": growth.measure,
    "s3": s3.measure,
    "mount": mount.measure,
    "work-tree": work_tree.measure,
    "clones": clones.measure,
    "agents": agents.measure,
    "exports": exports.measure,
    "import-bucket": import_bucket.measure,
    "weights": weights.measure,
    "sites": sites.measure,
    "slow-link": slow_link.measure,
    "kafka": kafka.measure,
    "topic-table": topic_table.measure,
    "sql": tpch.measure,
    "sql-tpcds": tpcds.measure,
    "sql-csv": csv_file.measure,
    "busy-table": busy_table.measure,
    "recent-records": recent_records.measure,
    "vectors": vectors.measure,
    "million-vectors": million.measure,
    "vector-puts": puts.measure,
}
"""Each part takes the number of rounds and returns its figures."""


def main() -> int:
    """Measures, prints the table and updates the JSON file. Returns 1 if a bound is missed."""
    parser = argparse.ArgumentParser(prog="python -m bench.peers", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer and shorter samples")
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, help="run these parts and keep the other figures"
    )
    parser.add_argument("--out", type=Path, default=Path("build/bench-peers.json"))
    arguments = parser.parse_args()
    enter_private_namespaces()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # to remove the temporary files
    console = Console(soft_wrap=True, width=None if sys.stdout.isatty() else 240)
    about = machine()
    figures: list[Figure] = []
    for name in arguments.only or PARTS:
        console.print(f"measuring {name} ...", highlight=False)
        figures.extend(PARTS[name](3 if arguments.quick else PAIRS))
        update_json(arguments.out, figures, about)
    print_table(figures, console)
    console.print(f"written to {arguments.out}", highlight=False)
    return 1 if any(figure.verdict == "SHORT" for figure in figures) else 0


if __name__ == "__main__":
    raise SystemExit(main())
