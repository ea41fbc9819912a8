"""Checks durable spaces, volumes, S3 and mounts under faults (docs/reference/chaos.md)."""

from __future__ import annotations

import argparse
import json
import secrets
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from tests.chaos import report
from tests.chaos.cluster import DATA_HOSTS, METADATA_HOSTS, ChaosCluster
from tests.chaos.faults import FAULTS, NEED_DISK, NEED_MOUNTS, NEED_NETWORK
from tests.chaos.gateways.mount import why_no_mounts
from tests.chaos.network import Network, enter_own_namespace
from tests.chaos.run import Outcome, run
from tests.chaos.world import World
from tests.support.faults.own_disk import why_no_own_disk
from tests.support.rounds import SECURE


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--minutes", type=float, default=3, help="how long faults are injected")
    parser.add_argument("--out", type=Path, default=Path("build/chaos.json"), help="the summary")
    parser.add_argument(
        "--faults", nargs="+", choices=FAULTS, default=list(FAULTS), help="only these faults"
    )
    arguments = parser.parse_args()
    if not 0 < arguments.minutes <= 24 * 60:
        parser.error("--minutes must be above 0 and at most a day")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    no_network = enter_own_namespace(["-m", "tests.chaos", *sys.argv[1:]])
    faults = [name for name in arguments.faults if not (no_network and name in NEED_NETWORK)]
    if no_network:
        print(f"partitions are left out: {no_network}")
    if no_mounts := no_network or why_no_mounts():
        print(f"mounts are left out: {no_mounts}")
        faults = [name for name in faults if name not in NEED_MOUNTS]
    if no_disk := no_network or why_no_own_disk():
        print(f"sick disks are left out: {no_disk}")
        faults = [name for name in faults if name not in NEED_DISK]
    if not faults:
        return 2
    replay = f"make chaos SEED={arguments.seed} MINUTES={arguments.minutes:g}"
    replay += " SECURE=1" if SECURE else ""
    if faults != list(FAULTS):
        replay += f" CHAOS='--faults {' '.join(faults)}'"
    print(f"seed {arguments.seed}; replay with: {replay}", flush=True)
    out: Path = arguments.out
    out.parent.mkdir(parents=True, exist_ok=True)
    out.unlink(missing_ok=True)
    logs = out.with_name(f"{out.stem}-logs")
    shutil.rmtree(logs, ignore_errors=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    world, outcome = run_cluster(arguments, faults, not no_network, not no_mounts, logs)

    summary = report.summary(arguments.seed, world, outcome)
    out.write_text(json.dumps(summary, indent=2, sort_keys=True) + "\n")
    if outcome.violations:
        text = "\n\n".join(report.describe(outcome.violations, world.history, world.events))
        (logs / "violations.txt").write_text(text + "\n")
        print(f"\n{text}\n\nviolations by rule: {summary['violations_by_rule']}")
        print(f"the daemons' logs are in {logs}; replay with: {replay}")
    else:
        shutil.rmtree(logs)
    headline = ("seed", "operations", "faults", "violations", "recovery_s_max")
    print(", ".join(f"{name} {summary[name]}" for name in headline))
    return 1 if outcome.violations else 0


def run_cluster(
    arguments: argparse.Namespace,
    faults: list[str],
    has_namespace: bool,
    can_mount: bool,
    logs: Path,
) -> tuple[World, Outcome]:
    """Builds the cluster, runs against it, and removes all of it except the daemons' logs."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chaos-")))
        stack.callback(keep_logs, folder, logs)
        network = None
        if has_namespace:
            network = Network((*METADATA_HOSTS, *DATA_HOSTS))
            stack.callback(network.close)
        cluster = ChaosCluster(folder, network, has_own_disk=not set(faults).isdisjoint(NEED_DISK))
        stack.callback(cluster.stop)
        cluster.start()
        world = World(cluster, has_single_space=arguments.seed % 2 == 1)
        stack.callback(world.close)
        world.open(can_mount)
        world.note(f"the workloads begin at {datetime.now(UTC):%H:%M:%S.%f} UTC")
        return world, run(world, arguments.seed, arguments.minutes * 60, faults)


def keep_logs(folder: Path, logs: Path) -> None:
    logs.mkdir(exist_ok=True)
    for log in folder.glob("*.log"):
        shutil.copy(log, logs)


if __name__ == "__main__":
    sys.exit(main())
