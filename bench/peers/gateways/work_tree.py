"""git and pip in a mount, beside the same commands on the local disk that holds the cluster."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path
from random import Random
from statistics import mean, median
from typing import Any

from bench.figure import Bound, Figure
from bench.peers.gateways.store import TIMEOUT_S
from bench.peers.gateways.stores import Holdfast
from tests.support.fuse.numpy_wheel import make_wheel

FILES, FILES_PER_DIRECTORY = 2400, 15
ROUNDS_MAX = 5
STATUS_WARM_UPS, STATUS_RUNS = 2, 20
BOUNDS = {
    "git_clone": Bound(3.5, 2, at_least=False),
    "venv": Bound(2.5, 1.3, at_least=False),
    "git_status": Bound(5, 1.5, at_least=False),
}
_RACY_S = 1.1
"""git reads a file again and again while the index is of the same second."""
GIT_ENVIRONMENT = {
    "GIT_CONFIG_GLOBAL": os.devnull,
    **{f"GIT_{role}_NAME": "Benchmark" for role in ("AUTHOR", "COMMITTER")},
    **{f"GIT_{role}_EMAIL": "benchmark@example.com" for role in ("AUTHOR", "COMMITTER")},
}


def seconds_of(*command: str | Path, directory: Path) -> float:
    """Returns the time of a command, which must print nothing."""
    options: dict[str, Any] = {"cwd": directory, "env": os.environ | GIT_ENVIRONMENT}
    began_s = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.PIPE, **options) as process:
        # A timeout of `communicate` would poll for the end, which distorts a short command's time.
        (timer := threading.Timer(TIMEOUT_S, process.kill)).start()
        output = process.communicate()[0]
        seconds = time.perf_counter() - began_s
        timer.cancel()
    if output or process.returncode:
        raise RuntimeError(
            f"{command} exited with {process.returncode}, and printed {output[:200]!r}"
        )
    return seconds


def path_of(number: int) -> str:
    """Returns the path of one of the repository's files."""
    directory = number // FILES_PER_DIRECTORY
    return f"package{directory // 12}/module{directory}/file{number}.txt"


def make_repository(root: Path) -> None:
    """Commits text files of 256 bytes to 64 KiB, with as many in each doubling."""
    random = Random(1)
    words = [random.randbytes(random.randint(1, 5)).hex() for _ in range(5000)]
    for number in range(FILES):
        path = root / path_of(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(" ".join(random.choices(words, k=int(2 ** random.uniform(8, 16)) // 7)))
    for command in ("init -q", "add .", "commit -qm files", "gc -q"):
        seconds_of("git", *command.split(), directory=root)


def clone(source: Path, target: Path) -> float:
    """Returns the seconds of a clone."""
    os.sync()
    return seconds_of("git", "clone", "-q", source.as_uri(), target, directory=source)


def status(repository: Path) -> float:
    """Returns the mean seconds of a repeated `git status`, which must find no difference."""
    time.sleep(_RACY_S)
    runs = range(STATUS_WARM_UPS + STATUS_RUNS)
    times = [seconds_of("git", "status", "--short", directory=repository) for _ in runs]
    return mean(times[STATUS_WARM_UPS:])


def install(wheel: Path, target: Path) -> float:
    """Returns the seconds for a virtual environment with numpy, which must then work."""
    os.sync()
    python, folder = target / "bin/python", wheel.parent
    pip = ("-m", "pip", "install", "-q", "--no-index", "--disable-pip-version-check", wheel)
    seconds = seconds_of(sys.executable, "-m", "venv", target, directory=folder)
    seconds += seconds_of(python, *pip, directory=folder)
    seconds_of(python, "-c", "import numpy; assert numpy.eye(3).sum() == 3", directory=folder)
    return seconds


def measure(rounds: int) -> list[Figure]:
    """Divides the mount's times by the disk's. That of `git status` is of the worse mode."""
    ours: dict[str, list[float]] = defaultdict(list)
    local: dict[str, list[float]] = defaultdict(list)
    with Holdfast() as store, tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        make_repository(source := folder / "source")
        wheel = make_wheel(folder)
        store.serve_files()
        for turn in range(min(rounds, ROUNDS_MAX)):
            with store.mounted("--write-back") as mount:
                places = [(ours, mount), (local, folder)]
                for times, root in places[:: -1 if turn % 2 else 1]:
                    times["git_clone"].append(clone(source, root / f"clone-{turn}"))
                    times["git_status"].append(status(root / f"clone-{turn}"))
                    times["venv"].append(install(wheel, root / f"venv-{turn}"))
            with store.mounted() as mount:
                durable_s = status(mount / f"clone-{turn}")
                ours["git_status"][-1] = max(ours["git_status"][-1], durable_s)
    return [
        Figure(
            f"mount_{load}_vs_local",
            "",
            [a / b for a, b in zip(ours[load], local[load], strict=True)],
            bound,
            {"holdfast": f"{median(ours[load]):.3g} s", "local": f"{median(local[load]):.3g} s"},
        )
        for load, bound in BOUNDS.items()
    ]
