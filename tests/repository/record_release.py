"""Writes what a release offers to `released_surface.json`. See `make released-surface`."""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.source_files import ROOT
from tests.upgrade.release_cluster import as_release

HERE = Path(__file__).parent
PATH = HERE / "released_surface.json"
_METRICS = """
import json, pathlib, sys
from tests.repository.served_metrics import metrics
print(json.dumps(list(metrics(pathlib.Path(sys.argv[1]), sys.argv[2:]))))
"""
_DOCUMENTED = """
import json
from ops.docs.hooks import documented_names
print(json.dumps([name for names in documented_names().values() for name in names]))
"""
_VERSION = "from holdfast_kvstore.version import VERSION; print(f'\"{VERSION}\"')"


def main(commit):
    """Starting daemons takes the release's own test helpers, so everything runs in its folder."""
    folder, released = ROOT / "build" / f"release-{commit}", as_release(commit)

    def run(*arguments, prefix=released):
        command = [*prefix, sys.executable, *arguments]
        return json.loads(subprocess.check_output(command, cwd=folder, timeout=600))

    offered = run(HERE / "surface.py")
    with tempfile.TemporaryDirectory() as scratch:
        # Some metrics appear late, so wait for those that the release before has served.
        offered["metrics"] = run("-c", _METRICS, scratch, *json.loads(PATH.read_text())["metrics"])
    documented = run("-c", _DOCUMENTED, prefix=())
    offered["names"] = [it for it in offered["names"] if re.split(r"\W", it)[1] in documented]
    recorded = {"version": run("-c", _VERSION)}
    recorded |= {kind: sorted(set(items)) for kind, items in offered.items()}
    PATH.write_text(json.dumps(recorded, indent=0) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
