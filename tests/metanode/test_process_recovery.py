"""A cluster of real processes that has lost the majority of its metadata members for good."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest

import holdfast
from holdfast.local_cluster.daemon_process import DaemonProcess
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.errors import HoldfastError, NotFound
from tests.support.client.blocks import check_blocks, contents, keys
from tests.support.metanode.member_processes import PAUSE, Members, wait_until
from tests.support.patience import PATIENT
from tests.support.processes import run_command

pytestmark = [pytest.mark.process, pytest.mark.slow]

COUNT, BLOCK_BYTES = 40, 70_000


def recover(config: Path, status: int = 0) -> str:
    return run_command(
        os.environ, "member", "recover", "--config", str(config), "--force", status=status
    )


def put(cluster: holdfast.Cluster, name: str) -> holdfast.Space:
    space = cluster.space(
        name, block_bytes=BLOCK_BYTES, redundancy="mirror:2", storage_class="durable",
        create=True,
    )  # fmt: skip
    with space.register(contents(0, COUNT, BLOCK_BYTES)) as region:
        assert space.put(keys(0, COUNT), region.blocks(), deadline=30).all_kept
    return space


def enter(local: holdfast.LocalCluster, member_id: int, folder: Path) -> DaemonProcess:
    """Starts a member that asks the recovered one to let it in."""
    folder.mkdir()
    config = folder / "config.toml"
    config.write_text(
        f"""[member]
id = {member_id}
data = "{folder / "state"}"
listen = "127.0.0.1:{free_ports(1)[0]}"
[cluster]
secret = "file:{local.secret_path}"
join = ["{local.address.split(",")[0]}"]
"""
    )
    daemon = DaemonProcess(f"meta-{member_id}", "holdfast_metanode", config, folder / "log")
    daemon.start()
    return daemon


def is_served(space: holdfast.Space) -> bool:
    with suppress(holdfast.HoldfastError):
        return bool(np.all(space.exists(keys(0, COUNT))))
    return False


def voters(local: holdfast.LocalCluster) -> set[int]:
    return {member.id for member in local.admin.status().members if not member.learner}


@pytest.mark.full
def test_survivor_that_lagged_carries_the_cluster_on(tmp_path: Path) -> None:
    layout = holdfast.LocalLayout(
        data_nodes=3, metadata_nodes=3, arena_mib=32, flash_mib=256, down_after_ms=5_000
    )
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        kept = put(cluster, "kept")
        before = local.admin.status()
        survivor, *lost = local.members
        assert "stop it first" in recover(survivor.config_path, status=1)
        survivor.stop()
        put(cluster, "made-meanwhile")  # data nodes know more than the survivor from here on
        nodes = [daemon.pid for daemon in local.data_nodes]
        for member in lost:
            member.kill()
            shutil.rmtree(member.config_path.parent / "state")

        assert "made-meanwhile" not in recover(survivor.config_path)
        survivor.start()
        wait_for("a leader", lambda: leads(local), 60)
        after = local.admin.status()
        assert after.cluster_id == before.cluster_id
        assert [member.id for member in after.members] == [1]
        assert [tenant.name for tenant in local.admin.list_tenants()] == [local.tenant]
        local.wait_for_nodes(3)
        assert [daemon.pid for daemon in local.data_nodes] == nodes
        local.admin.backups.keep_restored_keys()
        wait_for("the data nodes to serve", lambda: is_served(kept), 30)

        check_blocks(kept, 0, COUNT)
        with local.connect(timeouts=PATIENT) as anew:
            check_blocks(anew.space("kept"), 0, COUNT)
            with pytest.raises(NotFound):
                anew.space("made-meanwhile")
            # Of the same name, but not the one whose blocks data nodes have seen.
            again = anew.space("made-meanwhile", block_bytes=BLOCK_BYTES, create=True)
            assert not np.any(again.exists(keys(0, COUNT)))
            check_blocks(put(anew, "afterwards"), 0, COUNT)

        joined = enter(local, 4, tmp_path / "meta-4")
        try:
            wait_for("a second voter", lambda: voters(local) == {1, 4}, 60)
            with pytest.raises(HoldfastError, match="removed"):
                local.admin.add_member(2, "127.0.0.1:7300")
        finally:
            joined.kill()


def leads(local: holdfast.LocalCluster) -> bool:
    try:
        return local.admin.status().leader_id == 1
    except HoldfastError:
        return False


def test_members_given_up_for_lost_do_not_unseat_the_recovered_one(three: Members) -> None:
    """They come back from their folders, against all advice, and are a majority of their own."""
    three.leader()
    client = three.client()
    client.create_tenant("kept")
    three.wait_applied(three.status_of(three.leader()).applied_index)
    for member in three.members:
        member.stop()
    recovered = three.member(1)
    recover(recovered.config)
    recovered.start()
    wait_until("the recovered one to lead", lambda: three.status_of(recovered).leader_id == 1)
    term = three.status_of(recovered).term
    for member in three.members[1:]:
        member.start()
    wait_until("the others to elect", lambda: three.status_of(three.member(2)).leader_id in (2, 3))
    PAUSE.wait(4)  # several election timeouts, with heartbeats of the other leader
    found = three.status_of(recovered)
    assert (found.leader_id, found.term) == (1, term)
    assert [member.id for member in found.members] == [1]
