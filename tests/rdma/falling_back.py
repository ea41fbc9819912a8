"""Payload goes on over TCP when RDMA fails, and returns to it."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Callable, Iterator
from functools import partial

import numpy as np

import holdfast
from ops.soft_roce.cluster import ClusterAccess
from ops.soft_roce.device import DEVICES, RdmaDevice, require_device
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import contents, keys, over_rdma

BLOCK_BYTES = 256 << 10
COUNT = 8
LIMIT_S = 300.0
DEADLINE_S = 3.0
PACKET_BYTES = 4096
OUTAGE_S = 1.0
ROCE_PORT = "4791"
UDP = "17"
"""By number: a guest has no names of protocols."""


def scenario_two_guests_fallback(remote_cluster: ClusterAccess) -> None:
    """A network that begins to drop RDMA's packets costs no hit."""
    with remote_cluster.connect("auto", lanes=1) as connected:
        space = connected.space("fallback", block_bytes=BLOCK_BYTES, create=True)
        stored = contents(8, COUNT, BLOCK_BYTES)
        read = np.zeros_like(stored)
        with space.register(stored) as source, space.register(read) as target:
            assert space.put(keys("fallback", COUNT), source.blocks()).stored == COUNT

            def moves_by_rdma() -> bool:
                before = connected.stats()["rdma_requests"]
                assert space.get(keys("fallback", COUNT), target.blocks()).all_hit
                return connected.stats()["rdma_requests"] > before

            wait_for("payload by RDMA", moves_by_rdma, LIMIT_S)
            failures = connected.stats()["rdma_failures"]
            with dropping_roce():
                read[:] = 0
                assert space.get(keys("fallback", COUNT), target.blocks()).all_hit
                assert np.array_equal(stored, read)
                assert connected.stats()["rdma_failures"] > failures
            wait_for("payload by RDMA again", moves_by_rdma, LIMIT_S)


def scenario_two_guests_short_outage(remote_cluster: ClusterAccess) -> None:
    """Neither side gives a queue pair up for a silence far below the caller's deadlines."""
    with over_rdma(remote_cluster) as connected:
        space = connected.space("outage", block_bytes=BLOCK_BYTES, create=True)
        stored = contents(14, COUNT, BLOCK_BYTES)
        memory = stored.copy()
        with space.register(memory) as region:
            assert space.put(keys("outage", COUNT), region.blocks()).stored == COUNT
            memory[:] = 0
            with dropping_roce():
                pending = space.futures.get(keys("outage", COUNT), region.blocks())
                with contextlib.suppress(holdfast.DeadlineExceeded):
                    pending.result(OUTAGE_S)
            assert pending.result().all_hit, (pending.result(), connected.node_errors())
        assert np.array_equal(stored, memory)
        assert connected.stats()["rdma_failures"] == 0


def scenario_two_guests_wire_cut(device: RdmaDevice, remote_cluster: ClusterAccess) -> None:
    """Without a wire a get ends by its deadline; once it is mended everything is found again."""
    with remote_cluster.connect("auto", lanes=1) as connected:
        space = connected.space("wire-cut", block_bytes=BLOCK_BYTES, create=True)
        stored = contents(13, COUNT, BLOCK_BYTES)
        read = np.zeros_like(stored)
        with space.register(stored) as source, space.register(read) as target:
            assert space.put(keys("cut", COUNT), source.blocks()).stored == COUNT
            with dropping("iif", device.interface):
                began = time.monotonic()
                result = space.get(keys("cut", COUNT), target.blocks(), deadline=DEADLINE_S)
                assert time.monotonic() - began < DEADLINE_S + LIMIT_S / 10
                assert not result.hits, result
                read[:] = 7
            assert (read == 7).all(), "bytes came after the call had ended"
            wait_for(
                "hits over the mended wire",
                lambda: space.get(keys("cut", COUNT), target.blocks()).all_hit,
                LIMIT_S,
            )
            assert np.array_equal(stored, read)


def scenario_two_guests_rails(remote_cluster: ClusterAccess) -> None:
    """Blocks come through both devices, and through one when the other's network drops RDMA."""
    second = require_device("rxe1")
    packets = DEVICES / second.name / "ports/1/hw_counters/rcvd_pkts"
    with remote_cluster.connect("rdma", lanes=2) as connected:
        space = connected.space("rails", block_bytes=BLOCK_BYTES, create=True)
        stored = contents(15, COUNT, BLOCK_BYTES)
        memory = stored.copy()
        with space.register(memory) as region:
            assert space.put(keys("rails", COUNT), region.blocks()).stored == COUNT

            def read() -> None:
                memory[:] = 0
                pending = [
                    space.futures.get([key], region.blocks(indices=[number]))
                    for number, key in enumerate(keys("rails", COUNT))
                ]
                assert all(each.result().all_hit for each in pending), connected.node_errors()
                assert np.array_equal(stored, memory)

            def second_carries_a_block() -> bool:
                before = int(packets.read_text())
                read()
                return int(packets.read_text()) - before >= BLOCK_BYTES // PACKET_BYTES

            def has_lost_a_pair() -> bool:
                read()
                return connected.stats()["rdma_failures"] > 0

            wait_for("payload on the second rail", second_carries_a_block, LIMIT_S)
            with dropping("iif", second.interface, "ipproto", UDP):
                wait_for("failure of the second rail", has_lost_a_pair, LIMIT_S)
            wait_for("payload on the mended rail", second_carries_a_block, LIMIT_S)


def scenario_two_guests_first_rail_dead(device: RdmaDevice, remote_cluster: ClusterAccess) -> None:
    """Nodes serve by RDMA although the address that they advertise carries TCP alone."""
    with (
        dropping("iif", device.interface, "ipproto", UDP),
        remote_cluster.connect("rdma", lanes=2) as connected,
    ):
        space = connected.space("first-rail", block_bytes=BLOCK_BYTES, create=True)
        with space.register(contents(17, COUNT, BLOCK_BYTES)) as region:
            names = keys("first-rail", COUNT)

            def goes_by_rdma(call: Callable[[], bool]) -> bool:
                before = connected.stats()["rdma_requests"]
                return call() and connected.stats()["rdma_requests"] > before

            def get() -> bool:
                assert space.get(names, region.blocks()).all_hit, connected.node_errors()
                return True

            for call in (lambda: space.put(names, region.blocks()).all_kept, get):
                wait_for("a call by RDMA", partial(goes_by_rdma, call), LIMIT_S)


def dropping_roce() -> contextlib.AbstractContextManager[None]:
    """This machine hears nothing of what RoCE v2 sends it; TCP goes on."""
    return dropping("ipproto", UDP, "dport", ROCE_PORT)


@contextlib.contextmanager
def dropping(*packets: str) -> Iterator[None]:
    """This machine does not hear packets that `ip rule` selects so."""
    _rule("add", "pref", "200", "lookup", "local")
    _rule("del", "pref", "0")
    _rule("add", "pref", "100", *packets, "blackhole")
    try:
        yield
    finally:
        _rule("del", "pref", "100")
        _rule("add", "pref", "0", "lookup", "local")
        _rule("del", "pref", "200")


def _rule(*arguments: str) -> None:
    subprocess.run(("ip", "rule", *arguments), check=True, timeout=60)
