"""Writes the archive of a release's cluster whose processes were all killed under load.

    python -m tests.upgrade.killed_clusters COMMIT

It builds the release. The secrets in the archive belong to this throwaway cluster alone.
"""

import os
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from holdfast.local_cluster.waiting import wait_for
from tests.support.source_files import ROOT
from tests.upgrade.release_cluster import DEADLINE_S, Load, ReleaseCluster
from tests.upgrade.volume_folders import pack

COMMITS = ("9e920c5d", "b771c80f", "5eaaf4c0")
_STEPS = 45
_HOST = "127.76.69.1"
"""The metadata keeps the old addresses. No test listens on this one."""


def archive_of(commit):
    return ROOT / "tests" / "golden" / f"killed_cluster_{commit}.tar.xz"


def write_archive(folder, commit):
    with ExitStack() as stack:
        cluster = ReleaseCluster(folder, commit, _HOST)
        stack.callback(cluster.stop)
        cluster.start()
        load = Load("load", cluster, is_release=True, program="mixed_load")
        stack.callback(load.process.kill)
        load.wait_for_progress()
        cluster.admin.transfer_leader(cluster.admin.status().leader_id % 3 + 1)
        wait_for("the load", lambda: len(load.acknowledged()) >= _STEPS, DEADLINE_S)
        assert load.process.poll() is None
        for daemon in cluster.daemons:
            os.kill(daemon.pid, signal.SIGKILL)
    pack(folder, archive_of(commit))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        write_archive(Path(temporary), sys.argv[1])
