"""A slice that a site has collected is copied again only when no delete of it can still arrive."""

from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

import holdfast
from holdfast_kvstore.security.tickets import key_id, public_key_bytes
from holdfast_metanode.auth.ticket_issuer import TicketIssuer
from holdfast_metanode.controller.collector import Collector
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_proto import command_pb2 as records
from holdfast_proto import sites_pb2 as pb
from tests.support.kvstore.tickets import verify
from tests.support.volumes.in_process import InProcess

SLICE = pb.SliceInfo(id=b"s" * 16, size_class=0, chunks=2)
CLOCK_SKEW_MS = 60_000


def site_with_a_shared_volume():
    cluster = InProcess()
    rig = cluster.rig
    cluster.volume("files", create=True)
    for command in (
        {"init": pb.LocalSite(info=pb.SiteInfo(name="eu", tag=1, certificate=b"eu"))},
        {"add_peer": pb.AddPeer(info=pb.SiteInfo(name="us", tag=2, certificate=b"us"))},
        {"link_tenant": pb.SiteRequest(name="us", tenant="t")},
        {"share": pb.SharingRequest(name="files", site="us")},
    ):
        rig.apply(change_sites=pb.SiteCommand(tenant_number=1, **command))
    (key,) = cluster.rows(tables.SHARED_VOLUMES)
    return rig, int.from_bytes(key[-8:], "big")


def test_a_former_leaders_ticket_expires_before_the_slice_is_copied_again():
    rig, volume = site_with_a_shared_volume()
    copy = pb.SiteCommand(volume=volume, lease_slices=pb.SliceList(slices=[SLICE]))
    rig.apply(change_sites=copy)
    rig.now_ms += 3_600_000
    rig.apply(collect_garbage=records.CollectGarbage())
    # The former leader is paused between its look at the clock and the signing of its ticket.
    readings = iter([rig.now_ms])
    clock = SimpleNamespace(unix_ms=lambda: next(readings, rig.now_ms + 3_600_000))
    config = SimpleNamespace(volumes=SimpleNamespace(gc_grace_s=60))
    member = SimpleNamespace(clock=clock, config=config, tickets=TicketIssuer(clock, 600))
    with rig.machine.view() as view:
        (garbage,), _ = Collector(member)._due_garbage(view)
        cluster = view.cluster()
    assert garbage.slices == [(SLICE.id, 2)]
    key = public_key_bytes(Ed25519PrivateKey.from_private_bytes(cluster.signing_keys[0]))
    ticket = verify(
        {key_id(key): key}, garbage.space.space_ticket, rig.now_ms // 1000, cluster.cluster_id
    )
    expires_at_ms = 1000 * ticket.expires_at_s

    collected = records.CollectGarbage(deleted_slices=[SLICE.id])
    while rig.now_ms <= expires_at_ms + CLOCK_SKEW_MS:
        rig.apply(collect_garbage=collected)
        with pytest.raises(holdfast.FailedPrecondition, match="must first be collected"):
            rig.apply(change_sites=copy)
        rig.now_ms += 10_000

    rig.now_ms += 60_000
    rig.apply(collect_garbage=records.CollectGarbage())
    clock.unix_ms = lambda: rig.now_ms
    with rig.machine.view() as view:
        assert Collector(member)._due_garbage(view) == ([], [SLICE.id])
    rig.apply(collect_garbage=collected)
    with rig.store.read() as reader:
        assert find_slice(reader, SLICE.id) is None
    assert list(rig.apply(change_sites=copy).site.slices) == [SLICE]
