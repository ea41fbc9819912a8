"""Adds what the named releases offered to `released_surface.json`. See `make released-surface`."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.source_files import ROOT
from tests.upgrade.release_cluster import as_release

HERE = Path(__file__).parent
_METRICS = """
import json, pathlib, sys
from tests.repository.{} import metrics
print(json.dumps(list(metrics(pathlib.Path(sys.argv[1])))))
"""


def offered_by(commit):
    """Starting daemons takes a release's own test helpers. The file has the metrics of 0.1.0."""
    folder = ROOT / "build" / f"release-{commit}"

    def run(*arguments):
        command = [*as_release(commit), sys.executable, *arguments]
        return json.loads(subprocess.check_output(command, cwd=folder, timeout=600))

    offered = run(HERE / "surface.py")
    for module in ("served_metrics", "surface"):
        if (folder / "tests" / "repository" / f"{module}.py").exists():
            with tempfile.TemporaryDirectory() as scratch:
                return offered | {"metrics": run("-c", _METRICS.format(module), scratch)}
    return offered


def main(commits):
    path = HERE / "released_surface.json"
    released = json.loads(path.read_text())
    for commit in commits:
        for kind, items in offered_by(commit).items():
            released[kind] = sorted({*released.get(kind, ()), *items})
    path.write_text(json.dumps(released, indent=0) + "\n")


if __name__ == "__main__":
    main(sys.argv[1:])
