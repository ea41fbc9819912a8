"""A read keeps a file's data from garbage collection only while it runs."""

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process


def test_the_error_of_a_failed_read_does_not_keep_a_deleted_file():
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=64, gc_grace_s=4, down_after_ms=15_000)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:

        def used_bytes():
            return local.admin.list_nodes().nodes[0].load.durable_used_bytes

        volume = cluster.volume("v", create=True)
        volume.put("file", bytes(10_000))
        wait_for("the report of the file's chunks", used_bytes, 60)
        # Each of these keeps the traceback, and with it the frames of the call.
        with pytest.raises(holdfast.InvalidArgument) as too_small:
            volume.read_into("file", bytearray(1), length=2)
        with pytest.raises(holdfast.InvalidArgument) as negative:
            volume.get("file", offset=-1)
        with pytest.raises(holdfast.NotFound) as missing:
            volume.batch.get(["file", "missing"])
        volume.delete("file")
        wait_for("the collection of the file", lambda: not used_bytes(), 60)
        assert too_small.tb and negative.tb and missing.tb
