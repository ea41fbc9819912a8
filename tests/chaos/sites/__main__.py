"""Checks three sites under failing links and an operator's changes (docs/reference/chaos.md)."""

from __future__ import annotations

import argparse
import json
import math
import secrets
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from threading import Event

import holdfast
from tests.chaos.history import Violation
from tests.chaos.sites import history, operator_faults
from tests.chaos.sites.workload import VOLUME, SiteWorkload
from tests.support.rounds import SECURE
from tests.support.sites.group import SiteGroup

SITES = ("eu", "us", "asia")
DELAY_S = 0.025
"""In each direction."""
FENCE_S = 5
FAULTS = ("isolate", "cut_link", "reset", "gateway")
LAYOUT = holdfast.LocalLayout(arena_mib=256, durable_flash=True, tls=SECURE, encryption=SECURE)
ROUND_MINUTES = 3
"""The operator injects each of its faults once for this many of `--minutes`."""


def inject(group: SiteGroup, fault: str, random: Random, stopped: Event) -> str:
    """Some faults end within a read lease, and some outlast the fence time. Returns the target."""
    site, other = random.sample(SITES, 2)
    if fault == "isolate":
        group.cut(site)
    elif fault == "cut_link":
        group.cut(site, other)
    elif fault == "reset":
        for proxy in group.proxies.values():
            proxy.reset()
    else:
        group.clusters[site].gateways["site"].kill()
    stopped.wait(0 if fault == "reset" else random.uniform(1, 9))
    group.heal()
    if fault == "gateway":
        group.clusters[site].gateways["site"].start()
    return {"reset": "all", "cut_link": f"{site}-{other}"}.get(fault, site)


def run(group: SiteGroup, seed: int, duration_s: float) -> tuple[SiteWorkload, Counter[str]]:
    stopped, faults, random = Event(), Counter[str](), Random(seed)

    def repeat(step: Callable[[Random], None], own_seed: float) -> None:
        own = Random(own_seed)
        while not stopped.is_set():
            step(own)

    def slow_step(own: Random) -> None:
        """A slow link overlaps with the other faults, so it does not make them rarer."""
        if stopped.wait(own.uniform(10, 25)):
            return
        (site, other), began_s = own.sample(SITES, 2), workload.now_s()
        group.limit(site, other, own.choice(operator_faults.SLOW_BYTES_PER_S))
        stopped.wait(own.uniform(3, 9))
        group.limit(site, other, None)
        print(f"{began_s:8.3f} {workload.now_s():8.3f}  slow_link {site}-{other}", flush=True)
        faults["slow_link"] += 1

    with ExitStack() as stack:
        clusters = {name: stack.enter_context(it.connect()) for name, it in group.clusters.items()}
        home = clusters[SITES[0]]
        home.volume(VOLUME, create=True)
        home.sharing(VOLUME).share(SITES[1], replica=True, fence_after=FENCE_S)
        home.sharing(VOLUME).share(SITES[2])
        workload = SiteWorkload(clusters, stopped)
        steps = [partial(it, s) for it in (workload.read_step, workload.write_step) for s in SITES]
        steps += [workload.move_step, slow_step]
        with ThreadPoolExecutor(len(steps)) as pool:
            threads = [pool.submit(repeat, step, random.random()) for step in steps]
            try:
                end_s, order = time.monotonic() + duration_s, []
                while not stopped.wait(random.uniform(4, 10)) and time.monotonic() < end_s:
                    order = order or random.sample(FAULTS, len(FAULTS))
                    fault, began_s = order.pop(), workload.now_s()
                    target = inject(group, fault, random, stopped)
                    print(f"{began_s:8.3f} {workload.now_s():8.3f}  {fault} {target}", flush=True)
                    faults[fault] += 1
            finally:
                stopped.set()
        for thread in threads:
            thread.result()
        workload.read_everything()
    return workload, faults


def operate(folder: Path, seed: int, minutes: float, faults: Counter[str]) -> list[Violation]:
    """Plays the operator's rounds, each on new sites, up to the first violation."""
    random, kinds = Random(seed), operator_faults.FAULTS
    layouts = dict.fromkeys(SITES, replace(LAYOUT, data_nodes=2, arena_mib=64))
    total = math.ceil(len(kinds) * minutes / ROUND_MINUTES)
    for done in range(0, total, len(kinds)):
        order = random.sample(kinds, len(kinds))[: total - done]
        with SiteGroup(layouts, DELAY_S, directory=folder / f"operator-{done}") as group:
            if found := operator_faults.play(group, order, random, faults):
                return found
    return []


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.sites", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--minutes", type=float, default=3, help="how long faults are injected")
    parser.add_argument("--out", type=Path, default=Path("build/chaos-sites.json"))
    options = parser.parse_args()
    if not 0 < options.minutes <= 24 * 60:
        parser.error("--minutes must be above 0 and at most a day")
    replay = f"make chaos ONLY=sites SEED={options.seed} MINUTES={options.minutes:g}"
    print(f"seed {options.seed}; replay with: {replay}{' SECURE=1' if SECURE else ''}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logs = options.out.with_name(f"{options.out.stem}-logs")
    shutil.rmtree(logs, ignore_errors=True)
    with tempfile.TemporaryDirectory(prefix="chaos-") as folder:
        try:
            with SiteGroup(dict.fromkeys(SITES, LAYOUT), DELAY_S, directory=Path(folder)) as group:
                workload, faults = run(group, options.seed, options.minutes * 60)
            found = operate(Path(folder), options.seed, options.minutes, faults)
        finally:
            logs.mkdir(parents=True)
            for log in Path(folder).rglob("*.log"):
                shutil.copy(log, logs / "-".join(log.relative_to(folder).parts))
    found += workload.violations + history.violations(workload.calls, SITES)
    if not workload.outcomes["move ok"] and options.minutes >= 2:
        found.append(Violation("no_progress", "the home never moved"))
    summary = {
        "seed": options.seed,
        "operations": workload.outcomes.total(),
        "faults": faults.total(),
        "moves": workload.outcomes["move ok"],
        "violations": len(found),
    }
    details = {"faults_by_kind": faults, "operations_by_outcome": workload.outcomes}
    options.out.write_text(json.dumps(summary | details, indent=2, sort_keys=True) + "\n")
    for violation in found:
        print(f"FAILED {violation.rule} {violation.space}: {violation.message}\n")
    if found:
        print(f"the daemons' logs are in {logs}")
    else:
        shutil.rmtree(logs)
    print(", ".join(f"{name} {value}" for name, value in summary.items()))
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
