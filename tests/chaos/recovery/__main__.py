"""Checks backups, lost disks, damaged stores and wrong clocks (docs/reference/chaos.md)."""

from __future__ import annotations

import argparse
import json
import math
import os
import secrets
import shutil
import signal
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from unittest.mock import patch

import holdfast
from tests.chaos.history import Violation
from tests.chaos.recovery import harmless, losses
from tests.chaos.recovery.scene import AWAY, HOME, BrokenRuleError, Scene
from tests.support.faults.clock import ShiftedClock
from tests.support.rounds import SECURE
from tests.support.sites.group import SiteGroup

Fault = Callable[[Scene, Random], None]

_MINUTES_PER_ROUND = 1.5
_SMALL = holdfast.LocalLayout(
    arena_mib=32, durable_flash=True, gc_grace_s=3, tls=SECURE, encryption=SECURE
)
_LAYOUTS = {HOME: replace(_SMALL, metadata_nodes=3, data_nodes=4), AWAY: _SMALL}
_SHUFFLED: dict[str, Fault] = {
    "member_clock_ahead": partial(harmless.jump_clock, of_member=True, sign=1),
    "member_clock_behind": partial(harmless.jump_clock, of_member=True, sign=-1),
    "node_clock_ahead": partial(harmless.jump_clock, of_member=False, sign=1),
    "node_clock_behind": partial(harmless.jump_clock, of_member=False, sign=-1),
    "bit_flip": harmless.flip_bit,
    "replica_disk": harmless.lose_replica_disk,
}


def play(scene: Scene, random: Random, counts: Counter[str]) -> None:
    """Injects every fault once. The backup and the disk image grow old during the first ones."""
    for _ in range(3):
        scene.user.work(random)
    image, backup = harmless.DiskImage(scene, random), losses.Backup(scene)
    faults = random.sample(list(_SHUFFLED.items()), len(_SHUFFLED))
    faults += [("old_image", image.put_back), ("restore", backup.restore)]

    def inject(name: str, fault: Fault) -> None:
        scene.user.work(random)
        scene.note(f"fault: {name}")
        fault(scene, Random(random.getrandbits(64)))
        counts[name] += 1
        scene.verify()

    for name, fault in faults:
        inject(name, fault)
        scene.verify_blocks()
    inject("lost_disks", losses.lose_disks)
    scene.note("delete everything, and wait for its space")
    losses.check_space(scene)
    scene.note("read the promoted replicas")
    backup.check_replicas()


def run_round(random: Random, counts: Counter[str], logs: Path) -> list[Violation]:
    """Each round has new sites, because a restore leaves one metadata node."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chaos-")))
        stack.callback(keep_logs, folder, logs)
        clock = ShiftedClock(folder)
        stack.enter_context(patch.dict(os.environ, clock.environment))
        try:
            group = stack.enter_context(SiteGroup(_LAYOUTS, directory=folder))
            play(Scene(group, clock, folder, stack), random, counts)
        except BrokenRuleError as broken:
            return broken.violations
        except holdfast.HoldfastError:
            return [Violation("wrong_error", traceback.format_exc())]
    return []


def keep_logs(folder: Path, logs: Path) -> None:
    logs.mkdir(parents=True, exist_ok=True)
    for log in folder.glob("*/*.log"):
        shutil.copy(log, logs / "-".join(log.relative_to(folder).parts))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.recovery", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--minutes", type=float, default=3, help="one round for every 1.5")
    parser.add_argument("--out", type=Path, default=Path("build/chaos-recovery.json"))
    options = parser.parse_args()
    if not 0 < options.minutes <= 24 * 60:
        parser.error("--minutes must be above 0 and at most a day")
    replay = f"make chaos ONLY=recovery SEED={options.seed} MINUTES={options.minutes:g}"
    replay += " SECURE=1" if SECURE else ""
    print(f"seed {options.seed}; replay with: {replay}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.out.unlink(missing_ok=True)
    logs = options.out.with_name(f"{options.out.stem}-logs")
    shutil.rmtree(logs, ignore_errors=True)
    counts = Counter[str]()
    for number in range(1, math.ceil(options.minutes / _MINUTES_PER_ROUND) + 1):
        print(f"round {number}", flush=True)
        if found := run_round(Random(f"{options.seed}/{number}"), counts, logs):
            break
    summary = {"seed": options.seed, "faults": counts.total(), "violations": len(found)}
    details = {"faults_by_kind": counts, "violations_by_rule": Counter(it.rule for it in found)}
    options.out.write_text(json.dumps(summary | details, indent=2, sort_keys=True) + "\n")
    for violation in found:
        print(f"FAILED {violation.rule}: {violation.message}")
    if found:
        print(f"the daemons' logs are in {logs}; replay with: {replay}")
    else:
        shutil.rmtree(logs)
    print(", ".join(f"{name} {value}" for name, value in summary.items()))
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
