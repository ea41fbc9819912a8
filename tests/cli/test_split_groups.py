"""`holdfast node split-groups`: finer groups, and every block is where it was."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.app import app
from tests.support.client.blocks import check_blocks, put_blocks
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

COUNT = 200


def test_blocks_are_found_after_groups_were_split() -> None:
    layout = holdfast.LocalLayout(data_nodes=3, arena_mib=32)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        space = cluster.space("split", block_bytes=4096, create=True)
        put_blocks(space, 0, COUNT)
        before = local.admin.list_nodes()
        reach = ("--address", local.address, "--secret", f"file:{local.secret_path}")
        done = CliRunner().invoke(app, [*reach, "node", "split-groups", "3"])
        assert done.exit_code == 0, done.output
        check_blocks(space, 0, COUNT)

        def nodes_know() -> bool:
            found = local.admin.list_nodes()
            return all(node.load.epoch == found.epoch > before.epoch for node in found.nodes)

        wait_for("the new map", nodes_know, 60)
        check_blocks(space, 0, COUNT)
        put_blocks(space, COUNT, COUNT)
        after = local.admin.list_nodes()
        assert [node.groups for node in after.nodes] == [3 * node.groups for node in before.nodes]
