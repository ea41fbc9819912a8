"""`make simulate-scale`: prints the figures that docs/operations/sizing.md explains."""

from __future__ import annotations

import argparse
import json
import logging
from pathlib import Path

import structlog

from bench.report import machine
from bench.scale.crowd import many_data_nodes, many_followers
from bench.scale.leader import leader_costs
from bench.scale.scenario import simulate
from holdfast_kvstore.policies import LIMITS

_NODES_MIN = 8


def main(arguments: list[str] | None = None) -> None:
    """Runs the simulation, and writes its figures to the terminal and to a file."""
    parser = argparse.ArgumentParser(prog="python -m bench.scale", description=__doc__)
    parser.add_argument("--nodes", type=int, default=1_000)
    parser.add_argument("--tenants", type=int, default=10_000)
    parser.add_argument("--followers", type=int, default=10_000)
    parser.add_argument("--out", type=Path, default=Path("build/scale.json"))
    options = parser.parse_args(arguments)
    if not _NODES_MIN <= options.nodes < LIMITS.nodes_max or options.tenants < 1:
        parser.error(f"give {_NODES_MIN} to {LIMITS.nodes_max - 1} nodes and at least 1 tenant")
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
    steps = simulate(options.nodes, options.tenants) | {"metadata node": leader_costs()}
    steps["real metadata node with that many data nodes"] = many_data_nodes(options.nodes)
    steps["real metadata node with idle followers"] = many_followers(options.followers)
    for step, figures in steps.items():
        print(step)
        for name, value in figures.items():
            print(f"  {name:<24}{value:>18,.{0 if value == int(value) else 3}f}")
    options.out.parent.mkdir(parents=True, exist_ok=True)
    report = {"machine": machine(), "steps": steps}
    options.out.write_text(json.dumps(report, indent=2, default=float) + "\n")


if __name__ == "__main__":
    main()
