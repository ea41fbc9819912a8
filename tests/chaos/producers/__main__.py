"""Checks that what Kafka's producers report as delivered is stored (docs/reference/chaos.md)."""

from __future__ import annotations

import argparse
import json
import os
import secrets
import shutil
import signal
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import patch

import holdfast
from ops import programs
from ops.program_sources import MissingProgramError
from tests.chaos.__main__ import keep_logs
from tests.chaos.producers.run import Run
from tests.support.rounds import SECURE

_LAYOUT = holdfast.LocalLayout(
    data_nodes=3,
    arena_mib=32,
    flash_mib=1024,
    durable_flash=True,
    gc_grace_s=8,
    serve="kafka",
    tls=SECURE,
    encryption=SECURE,
)
_SHORT_TIMES = Path(__file__).with_name("short_times")
_SHOWN_MAX = 20


def java_client() -> Path | None:
    try:
        programs.install("kafka-clients")
        return programs.find("kafka-clients")
    except MissingProgramError as error:
        print(f"the Java client is left out: {error}")
        return None


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.producers", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--minutes", type=float, default=3, help="how long faults are injected")
    parser.add_argument("--out", type=Path, default=Path("build/chaos-producers.json"))
    options = parser.parse_args()
    if not 0 < options.minutes <= 24 * 60:
        parser.error("--minutes must be above 0 and at most a day")
    replay = f"make chaos ONLY=producers SEED={options.seed} MINUTES={options.minutes:g}"
    replay += " SECURE=1" if SECURE else ""
    print(f"seed {options.seed}; replay with: {replay}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.out.unlink(missing_ok=True)
    logs, jars = options.out.with_name(f"{options.out.stem}-logs"), java_client()
    shutil.rmtree(logs, ignore_errors=True)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chaos-")))
        stack.callback(keep_logs, folder, logs)
        paths = filter(None, [str(_SHORT_TIMES), os.environ.get("PYTHONPATH")])
        stack.enter_context(patch.dict(os.environ, PYTHONPATH=os.pathsep.join(paths)))
        run = Run(stack.enter_context(holdfast.LocalCluster(_LAYOUT, folder)), stack, jars)
        found = run.play(options.seed, options.minutes * 60)
    sent = [record for sender in run.senders for record in sender.sent]
    outcomes = (f"{it.sender} {it.outcome if isinstance(it.outcome, str) else 'ok'}" for it in sent)
    summary = {"seed": options.seed, "records": len(sent), "faults": run.faults.total()}
    summary["violations"] = len(found)
    details = {
        "faults_by_kind": run.faults,
        "records_by_outcome": Counter(outcomes),
        "violations_by_rule": Counter(rule for rule, _ in found),
    }
    options.out.write_text(json.dumps(summary | details, indent=2, sort_keys=True) + "\n")
    for rule, message in found[:_SHOWN_MAX]:
        print(f"FAILED {rule}: {message}")
    if found:
        print(f"the daemons' logs are in {logs}; replay with: {replay}")
    else:
        shutil.rmtree(logs)
    print(", ".join(f"{name} {value}" for name, value in summary.items()))
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
