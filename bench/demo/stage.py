"""What surrounds the demo: its cluster, its processes and its output."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event
from typing import Any, Self

from rich.console import Console
from rich.table import Table

import holdfast

_WAIT_S = 600
_HOLDFAST = (sys.executable, "-m", "holdfast")
_CONSOLE = Console(highlight=False, markup=False)
say = _CONSOLE.print


def step(title: str) -> None:
    """Prints a heading."""
    say(f"\n{title}", style="bold cyan")


def check(holds: bool, claim: str) -> None:
    """Prints a claim, or ends the demo if it does not hold."""
    if not holds:
        raise SystemExit(f"FAILED: {claim}")
    say(f"ok: {claim}", style="green")


def show(cluster: holdfast.Cluster, query: str, *parameters: object) -> list[dict[str, Any]]:
    """Runs a query, prints it with its result, and returns the rows."""
    say(query, style="dim")
    result = cluster.sql(query, parameters)
    table, rows = Table(*result.column_names), list(result.to_pylist())
    for row in rows:
        table.add_row(*map(str, row.values()))
    say(table)
    return rows


class Stage(ExitStack):
    """A temporary cluster. Leaving the `with` block stops all that was started."""

    def __enter__(self) -> Self:
        layout = holdfast.LocalLayout(arena_mib=128, flash_mib=512, serve="s3,kafka,sql")
        self.local = self.enter_context(holdfast.LocalCluster(layout))
        self._workers: list[subprocess.Popen[bytes]] = []
        return self

    def run_function(self, source: str) -> None:
        """Starts `holdfast function run pipeline.py`, and returns once it gets events."""
        log = self.local.directory / f"function-{source}.log"
        command = (*_HOLDFAST, "function", "run", str(Path(__file__).with_name("pipeline.py")))
        environment = self._environment(self.local.key) | {"SOURCE": source}
        with log.open("wb") as output:
            worker = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
        self.callback(_stop, worker)
        self._workers.append(worker)
        with _CONSOLE.status(f"starting the function for {source}"):
            for _ in self._polls():
                if "ready:" in log.read_text():
                    break
        say(f"the function watches the volume {source}")

    def wait_for_functions(self, cluster: holdfast.Cluster, index: holdfast.VectorIndex) -> None:
        """Shows the index grow, until no event is waiting."""
        shown = 0
        with _CONSOLE.status("the function is running"):
            for _ in self._polls():
                functions = cluster.functions.list()
                for function in functions:
                    if function.failures or function.problem:
                        raise SystemExit(f"FAILED: {function.problem or function.last_error}")
                if (count := index.count()) != shown:
                    shown = count
                    say(f"{count} passages are in the index")
                if not any(function.lag for function in functions):
                    return

    def wait_for_table(self, topic: holdfast.Topic) -> None:
        """Returns once the table of a topic has all of its records."""
        with _CONSOLE.status("the table is being written"):
            for _ in self._polls():
                progress = topic.describe().table_progress
                if progress is None or not progress.lag_records:
                    return
                if progress.problem:
                    raise SystemExit(f"FAILED: {progress.problem}")

    @contextmanager
    def mounted(self, volume: str, key: str) -> Iterator[Path]:
        """Yields the directory of `holdfast mount`."""
        directory, log = self.local.directory / volume, self.local.directory / "mount.log"
        directory.mkdir()
        self._run(key, "mount", f"holdfast://{volume}", str(directory), "--log", str(log))
        try:
            yield directory
        finally:
            self._run(key, "umount", str(directory))

    def _run(self, key: str, *words: str) -> None:
        done = subprocess.run(
            (*_HOLDFAST, *words), env=self._environment(key), timeout=_WAIT_S, check=False
        )
        if done.returncode:
            raise SystemExit(f"FAILED: holdfast {' '.join(words)}")

    def _environment(self, key: str) -> dict[str, str]:
        """Leaves out whatever names another cluster."""
        kept = {name: text for name, text in os.environ.items() if not name.startswith("HOLDFAST_")}
        return kept | {
            "HOLDFAST_ADDRESS": self.local.address,
            "HOLDFAST_TENANT": self.local.tenant,
            "HOLDFAST_KEY": "env:DEMO_KEY",
            "DEMO_KEY": key,
            "XDG_CONFIG_HOME": str(self.local.directory),
            "PYTHONPATH": str(Path(__file__).parents[2]),
        }

    def _polls(self) -> Iterator[None]:
        deadline_s = time.monotonic() + _WAIT_S
        while time.monotonic() < deadline_s and all(one.poll() is None for one in self._workers):
            yield
            Event().wait(0.5)
        logs = "".join(log.read_text() for log in self.local.directory.glob("function-*.log"))
        raise SystemExit(f"FAILED: the function has stopped, or is stuck. Its log:\n{logs}")


def _stop(worker: subprocess.Popen[bytes]) -> None:
    worker.terminate()
    try:
        worker.wait(30)
    except subprocess.TimeoutExpired:
        worker.kill()
        worker.wait()
