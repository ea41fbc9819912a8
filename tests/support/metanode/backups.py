"""A cluster with files, and the commands that restore it."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys

import holdfast
from holdfast.local_cluster.waiting import wait_for

FILES = {f"f{number}": random.Random(number).randbytes(60_000) for number in range(24)}


def cluster(**settings):
    layout = holdfast.LocalLayout(arena_mib=32, durable_flash=True, gc_grace_s=3, **settings)
    return holdfast.LocalCluster(layout)


def run(local, *arguments, status=0):
    access = {"HOLDFAST_ADDRESS": local.address, "HOLDFAST_SECRET": f"file:{local.secret_path}"}
    done = subprocess.run(
        [sys.executable, "-m", "holdfast", *map(str, arguments)],
        env=os.environ | access,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == status, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


def restore(local, backup, *, restart_nodes=False):
    member = local.members[0]
    member.kill()
    shutil.rmtree(member.config_path.parent / "state")
    run(local, "backup", "restore", backup, "--config", member.config_path, "--force")
    for node in local.data_nodes if restart_nodes else ():
        node.stop()
    member.start()
    for node in local.data_nodes if restart_nodes else ():
        node.start()
    local.wait_for_members()
    wait_for("the reports", lambda: not local.admin.status().recovery.awaits_nodes, 90)
    local.wait_for_nodes(len(local.data_nodes))


def used(local):
    return [node.load.durable_used_bytes for node in local.admin.list_nodes().nodes]


def check_files(volume):
    assert volume.batch.get(list(FILES)) == list(FILES.values())
