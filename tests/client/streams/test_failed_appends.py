"""What a failed or abandoned append has stored is garbage, even while its client lives on."""

import gc

import pytest

import holdfast
from holdfast._volumes.data.transfer import Transfer
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.streams.batches import batch

pytestmark = pytest.mark.process


def test_the_chunks_of_a_failed_append_are_collected_in_an_idle_process(monkeypatch):
    finish = Transfer.finish

    def store_and_fail(transfer):
        finish(transfer)
        raise holdfast.StorageFull("some owners had no room")

    monkeypatch.setattr(Transfer, "finish", store_and_fail)
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=256, gc_grace_s=4, down_after_ms=15_000)
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:

        def used_bytes():
            return sum(node.load.durable_used_bytes for node in local.admin.list_nodes().nodes)

        cluster.topic("events", create=True)
        gc.disable()  # An idle process allocates too little to collect reference cycles.
        try:
            outcomes = cluster.streams.append([("events", 0, batch(bytes(40_000)))])
            assert isinstance(outcomes.pop(), holdfast.StorageFull)
            monkeypatch.undo()
            staged = cluster.streams.stage([("events", 0, batch(bytes(40_000)))])
            wait_for("the report of the chunks", used_bytes, 45)
            staged.close()
            wait_for("the collection of the chunks", lambda: not used_bytes(), 45)
        finally:
            gc.enable()
