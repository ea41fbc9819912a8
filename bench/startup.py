"""`python -m bench.startup CHECKOUT`: the cost of starting and of testing, beside release 0.3.0.

CHECKOUT is a checkout of b771c80f in which `make install` has run. For `--suite`, run that suite
once in both checkouts first, so that it finds its builds and downloads.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median

from rich.console import Console

from bench.cpu import tree_cpu_seconds
from bench.figure import Bound, Figure
from bench.report import machine, print_table, update_json
from holdfast_cli.background import UpProcess

ROOT = Path(__file__).resolve().parents[1]
BOUNDS = {
    "version_cpu": Bound(0.3, 0.15, at_least=False),
    "ls_cpu": Bound(0.7, 0.5, at_least=False),
    "up_cpu": Bound(0.5, 0.3, at_least=False),
    "test_time": Bound(0.35, 0.25, at_least=False),
    "ci_time": Bound(0.7, 0.5, at_least=False),
}
SUITES = {"test": ("make", "test"), "ci": ("bash", ".ci/run")}
_COMMAND_S = 600
_SUITE_S = 3 * 3600


def measure_commands(checkout: Path) -> dict[str, float]:
    """Returns the CPU seconds of each command. Those of `up` include all its processes."""
    with tempfile.TemporaryDirectory() as folder:
        environment = {name: it for name, it in os.environ.items() if "HOLDFAST" not in name}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        run = partial(_command_cpu_s, checkout, environment | {"XDG_CONFIG_HOME": folder})
        found = {"version_cpu": run("--version")}
        try:
            own_s = run("up", "--detach", "--serve", "all", "--data", folder)
            with closing(UpProcess(Path(folder))) as up:
                pid = up.pid()
            assert pid, "`up` has said that it runs"
            found["up_cpu"] = own_s + tree_cpu_seconds(pid)
            run("volume", "create", "datasets")
            run("cp", str(ROOT / "LICENSE"), "holdfast://datasets/")
            found["ls_cpu"] = run("ls", "holdfast://datasets/")
        finally:
            run("down")
    return found


def measure_suite(name: str, checkout: Path) -> dict[str, float]:
    """Returns the seconds that a suite takes. It must pass."""
    began_s = time.monotonic()
    subprocess.run(SUITES[name], cwd=checkout, check=True, timeout=_SUITE_S)
    return {f"{name}_time": time.monotonic() - began_s}


def _command_cpu_s(checkout: Path, environment: Mapping[str, str], *arguments: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [str(checkout / ".venv/bin/holdfast"), *arguments]
    subprocess.check_output(command, env=environment, timeout=_COMMAND_S)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _compare(
    measure: Callable[[Path], dict[str, float]], release: Path, rounds: int
) -> list[Figure]:
    pairs = [(measure(ROOT), measure(release)) for _ in range(rounds)]
    figures = []
    for name in pairs[0][0]:
        beside = {
            label: f"{median(pair[side][name] for pair in pairs):.2f} s"
            for side, label in enumerate(("this checkout", "0.3.0"))
        }
        ratios = [ours[name] / theirs[name] for ours, theirs in pairs]
        figures.append(Figure(name, "", ratios, BOUNDS[name], beside))
    return figures


def main() -> None:
    """Prints the figures, and writes them to `build/bench-startup.json`."""
    parser = argparse.ArgumentParser(prog="python -m bench.startup", description=__doc__)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("--rounds", type=int, default=5, help="of the commands")
    parser.add_argument("--suite", choices=SUITES, help="time this once, instead of the commands")
    arguments, about = parser.parse_args(), machine()
    if arguments.suite:
        figures = _compare(partial(measure_suite, arguments.suite), arguments.checkout, 1)
    else:
        _compare(measure_commands, arguments.checkout, 1)  # Python compiles the modules.
        figures = _compare(measure_commands, arguments.checkout, arguments.rounds)
    print_table(figures, Console())
    update_json(ROOT / "build/bench-startup.json", figures, about)


if __name__ == "__main__":
    main()
