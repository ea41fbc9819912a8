"""The only tenant of a cluster has no limit but the size of the metadata store."""

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.tenants import STORE_BYTES
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process


def test_the_operator_is_told_when_groups_fill_the_store():
    with holdfast.LocalCluster(holdfast.LocalLayout(arena_mib=32, flash_mib=64)) as running:
        (member,) = running.members
        member.stop()
        with member.config_path.open("a") as config:
            config.write(f"\n[raft]\nstate_bytes_max = {STORE_BYTES}\n")
        member.start()
        running.wait_for_members()
        running.wait_for_nodes(1)

        def problems():
            return {it.check: it.found for it in running.admin.status().problems}

        with running.connect(timeouts=PATIENT) as cluster:
            cluster.topic("events", create=True, partitions=32)
            offsets = {("events", it): (0, "m" * 4000) for it in range(32)}
            assert "metadata_store" not in problems()
            for number in range(200):
                if failed := cluster.streams.commit_offsets(f"start-{number}", offsets):
                    break
            assert {type(it) for it in failed.values()} == {holdfast.StorageFull}
            assert not cluster.streams.commit_offsets("start-0", {("events", 0): (1, "m" * 4000)})
        wait_for("the warning", lambda: "is full" in problems().get("metadata_store", ""), 60)
