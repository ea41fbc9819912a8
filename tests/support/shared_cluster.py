"""Brings a cluster that several tests share and damage into a known state."""

from __future__ import annotations

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT

WAIT_S = 120.0


def restore(running: holdfast.LocalCluster) -> None:
    """Resumes paused daemons and starts stopped ones. Returns once all of them serve."""
    for daemon in (*running.members, *running.data_nodes):
        if daemon.running:
            daemon.resume()
        else:
            daemon.start()
    running.wait_for_members(WAIT_S)
    running.wait_for_nodes(len(running.data_nodes), WAIT_S)


def reset(running: holdfast.LocalCluster) -> None:
    """Restores the cluster and deletes its spaces. Returns once no node reports a block."""
    restore(running)
    with running.connect(timeouts=PATIENT) as cluster:
        for name in cluster.spaces():
            cluster.delete_space(name)

    def is_empty() -> bool:
        listed = running.admin.list_nodes()
        return all(
            node.load.epoch == listed.epoch and not node.load.blocks for node in listed.nodes
        )

    wait_for("removal of all blocks", is_empty, WAIT_S)


def leads(running: holdfast.LocalCluster, member: int) -> bool:
    """Returns whether `member` leads, and requests a transfer to it if not."""
    running.members[member - 1].check_running()
    try:
        if running.admin.status().leader_id == member:
            return True
        running.admin.transfer_leader(member)
    except holdfast.HoldfastError as error:
        print(error)
    return False
