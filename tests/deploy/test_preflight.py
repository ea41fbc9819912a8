"""The chart's check that a cluster can be upgraded while it serves."""

import runpy

import pytest

import holdfast
from holdfast_proto import meta_pb2 as pb
from tests.support.deploy.pods import CHART


def too_old(status):
    return list(runpy.run_path(str(CHART / "files/preflight.py"))["too_old"](status))


@pytest.mark.parametrize(
    ("level", "level_max", "version", "reasons"),
    [
        (10, 10, "0.4.0", []),
        (11, 11, "0.10.0", []),
        (9, 10, "0.4.0", ["the cluster has feature level 9: run `holdfast member raise-level`"]),
        (9, 9, "0.3.0", ["the cluster has feature level 9", "data node 1 runs 0.3.0"]),
        (10, 10, "", ["data node 1 runs a release before 0.3.0"]),
    ],
)
def test_what_is_too_old_is_named(level, level_max, version, reasons):
    status = pb.StatusReply(level=level, level_max=level_max)
    status.nodes.add(id=1, load={"version": version})
    status.nodes.add(id=2)  # The leader has not heard from it.
    assert too_old(status) == reasons


@pytest.mark.process
def test_a_running_cluster_of_this_release_passes():
    with holdfast.local() as local:
        assert too_old(local.admin.status()) == []
