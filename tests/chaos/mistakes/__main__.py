"""Checks a cluster whose operator spoils disks before power failures (docs/reference/chaos.md)."""

from __future__ import annotations

import argparse
import itertools
import json
import math
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any

import holdfast
from tests.chaos.history import Violation
from tests.chaos.mistakes.acts import ACTIVITIES, ENDINGS, make_mistake
from tests.chaos.mistakes.disks import MISTAKES
from tests.chaos.mistakes.scene import Scene
from tests.chaos.network import enter_own_namespace
from tests.chaos.recovery.scene import BrokenRuleError
from tests.support.rounds import SECURE

_MISTAKES_PER_ROUND = 3
_LAYOUT = holdfast.LocalLayout(
    metadata_nodes=3,
    data_nodes=5,
    arena_mib=32,
    durable_flash=True,
    gc_grace_s=3,
    scan_delay_ms=1000,
    tls=SECURE,
    encryption=SECURE,
)


def shuffled(random: Random, items: Sequence[Any]) -> Iterator[Any]:
    """Yields each item once before any again."""
    while True:
        yield from random.sample(items, len(items))


class Run:
    def __init__(self, seed: int, can_mount: bool, logs: Path) -> None:
        self._seed, self._can_mount, self._logs = seed, can_mount, logs
        random, kinds = Random(seed), [it for it in MISTAKES if can_mount or it != "fill"]
        self._mistakes = shuffled(random, list(itertools.product(kinds, (True, False))))
        self._activities, self._kinds = shuffled(random, ACTIVITIES), shuffled(random, kinds)
        self._endings = shuffled(random, list(ENDINGS))
        self.counts = Counter[str]()

    def play_round(self, number: int) -> list[Violation]:
        """Each round has a new cluster, because its ending leaves one metadata node."""
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chaos-")))
            stack.callback(self._keep_logs, folder)
            try:
                local = stack.enter_context(holdfast.LocalCluster(_LAYOUT, folder))
                self._play(Scene(local, stack, self._can_mount), Random(f"{self._seed}/{number}"))
            except BrokenRuleError as broken:
                return broken.violations
            except holdfast.HoldfastError:
                return [Violation("wrong_error", traceback.format_exc())]
        return []

    def _play(self, scene: Scene, random: Random) -> None:
        scene.user.work(random)
        for _ in range(_MISTAKES_PER_ROUND):
            (kind, of_member), activity = next(self._mistakes), next(self._activities)
            name = f"{kind}_{'member' if of_member else 'node'}"
            scene.note(f"fault: {name} during {activity}")
            make_mistake(scene, Random(random.getrandbits(64)), activity, kind, of_member)
            self.counts[name] += 1
        scene.note(f"fault: {(ending := next(self._endings))}")
        ENDINGS[ending](scene, random, next(self._kinds))
        self.counts[ending] += 1

    def _keep_logs(self, folder: Path) -> None:
        self._logs.mkdir(parents=True, exist_ok=True)
        for log in folder.glob("*.log"):
            shutil.copy(log, self._logs)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.mistakes", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--minutes", type=float, default=3, help="one round for each")
    parser.add_argument("--out", type=Path, default=Path("build/chaos-mistakes.json"))
    options = parser.parse_args()
    if not 0 < options.minutes <= 24 * 60:
        parser.error("--minutes must be above 0 and at most a day")
    if no_namespace := enter_own_namespace(["-m", "tests.chaos.mistakes", *sys.argv[1:]]):
        print(f"full disks are left out: {no_namespace}")
    else:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    replay = f"make chaos ONLY=mistakes SEED={options.seed} MINUTES={options.minutes:g}"
    replay += " SECURE=1" if SECURE else ""
    print(f"seed {options.seed}; replay with: {replay}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.out.unlink(missing_ok=True)
    logs = options.out.with_name(f"{options.out.stem}-logs")
    shutil.rmtree(logs, ignore_errors=True)
    run = Run(options.seed, not no_namespace, logs)
    for number in range(1, math.ceil(options.minutes) + 1):
        print(f"round {number}", flush=True)
        if found := run.play_round(number):
            break
    summary = {"seed": options.seed, "faults": run.counts.total(), "violations": len(found)}
    details = {"faults_by_kind": run.counts, "violations_by_rule": Counter(it.rule for it in found)}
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
