"""The home stores no chunk that garbage collection would not find."""

from contextlib import suppress

import pytest

import holdfast
from holdfast._volumes.data import writing
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import HASTY, LAYOUT, is_linked
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

pytestmark = pytest.mark.process
MIB = 1 << 20


def test_the_home_refuses_the_chunks_of_a_slice_that_it_does_not_know(shared, monkeypatch):
    monkeypatch.setattr(writing, "write_key", lambda _, index: bytes(15) + bytes([index]))
    with shared.away.objects.writer("a") as writer:
        writer.write(bytes(8 * MIB))
        with pytest.raises(holdfast.Expired, match="before it arrived"):
            writer.commit()
    assert not shared.home.exists("a")


@pytest.mark.full
def test_chunks_that_a_partition_holds_up_beyond_their_collection_are_not_stored():
    def stored_bytes():
        return sites.clusters["eu"].admin.list_nodes().nodes[0].load.durable_used_bytes

    def open_connections(volume):
        """Opening the link's connections can outlast the short grace period on a busy machine."""
        with suppress(holdfast.Expired):
            volume.put("a", bytes(32 * MIB))
        return volume.exists("a")

    def wait_for_collection():
        """Abandons a write, whose slice is collected after all earlier ones."""
        with home.objects.writer("marker") as marker:
            marker.write(bytes(8 * MIB))
            wait_for("the report of the chunks", stored_bytes, 60)
        wait_for("the collection", lambda: not stored_bytes(), 60)

    layouts = {
        "eu": holdfast.LocalLayout(**LAYOUT, gc_grace_s=4),
        "us": holdfast.LocalLayout(**LAYOUT),
    }
    with (
        SiteGroup(layouts) as sites,
        sites.clusters["eu"].connect(timeouts=PATIENT) as eu,
        sites.clusters["us"].connect(timeouts=HASTY) as us,
    ):
        home = eu.volume("files", create=True)
        eu.sharing("files").share("us")
        with sites.clusters["us"].connect(timeouts=PATIENT) as patient:
            wait_for("the first write", lambda: open_connections(patient.volume("files")), 120)
        home.delete("a")
        with us.volume("files").objects.writer("a") as writer:
            writer.write(bytes(8 * MIB))
            sites.cut("us")
            with pytest.raises(holdfast.HoldfastError):
                writer.commit()
        wait_for_collection()
        sites.heal()
        wait_for("the link", lambda: is_linked(sites.clusters["us"]), 60)
        wait_for_collection()
