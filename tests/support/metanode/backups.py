"""A cluster with files, and the commands that restore it."""

from __future__ import annotations

import os
import random
import shutil

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.processes import run_command

FILES = {f"f{number}": random.Random(number).randbytes(60_000) for number in range(24)}


def cluster(directory=None, **settings):
    layout = holdfast.LocalLayout(
        arena_mib=32, durable_flash=True, gc_grace_s=3, scan_delay_ms=1000, **settings
    )
    return holdfast.LocalCluster(layout, directory)


def run(local, *arguments, status=0):
    access = {"HOLDFAST_ADDRESS": local.address, "HOLDFAST_SECRET": f"file:{local.secret_path}"}
    return " ".join(run_command(os.environ | access, *arguments, status=status).split())


def restore(local, backup, *, restart_nodes=False, keep_keys=True):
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
    if keep_keys:
        local.admin.backups.keep_restored_keys()


def problems(local):
    return {problem.check for problem in local.admin.status().problems}


def used(local):
    return [node.load.durable_used_bytes for node in local.admin.list_nodes().nodes]


def check_files(volume):
    assert volume.batch.get(list(FILES)) == list(FILES.values())
