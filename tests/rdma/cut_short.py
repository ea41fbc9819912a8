"""Calls that end while cards are in the middle of their payload."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator
from functools import partial
from threading import Event

import numpy as np
import pytest

import holdfast
from holdfast import Status
from holdfast._rdma.device import Device
from holdfast._rdma.queue_pair import QueuePair
from holdfast._rdma.verbs import MASK_STATE, STATE_RESET
from ops.soft_roce.cluster import RigCluster
from ops.soft_roce.fault import RigError
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import BLOCK_BYTES, LIMIT_S, Bytes, contents, keys, over_rdma

COUNT = 24
KILLS_LIMIT_S = 420.0
"""A kill can come too late, and each further attempt must wait for the node to start again."""
CUTS = 2
REUSED = 7


class Blocks:
    """Blocks that are stored, and zeroed memory to read them into."""

    def __init__(self, connected: holdfast.Cluster, name: str) -> None:
        self.space = connected.space(name, block_bytes=BLOCK_BYTES, create=True)
        self._connected = connected
        self.names = keys(name, COUNT)
        self.stored = contents(3, COUNT, BLOCK_BYTES)
        self.read: Bytes = np.zeros_like(self.stored)
        self.source = self.space.register(self.stored).blocks()
        self.target = self.space.register(self.read).blocks()
        self.store()

    def store(self) -> None:
        put = partial(self.space.put, self.names, self.source)
        try:
            wait_for("a put", lambda: put().all_kept, LIMIT_S)
        except RigError as error:
            error.add_note(f"one more ended with {put()}; {self._connected.node_errors()}")
            raise

    def is_reachable(self, names: list[bytes]) -> bool:
        """A put cannot tell, because it succeeds while an owner is down."""
        return set(self.space.exists(names).raw) <= {Status.HIT, Status.MISS}

    def get_under_way(self, deadline_s: float = LIMIT_S) -> holdfast.Pending[holdfast.GetResult]:
        """Returns when its first bytes have arrived."""
        self.read[:] = 0
        pending = self.space.futures.get(self.names, self.target, deadline=deadline_s)
        while not pending.done() and not self.read[:, :8].any():
            pass
        return pending

    def have_partly_arrived(self) -> bool:
        return bool(self.read[:, :8].any() and not self.read[:, -8:].any(axis=1).all())

    def check_hits(self, result: holdfast.GetResult) -> None:
        hits = [status == Status.HIT for status in result.raw]
        assert np.array_equal(self.read[hits], self.stored[hits])

    def reuse_until_served(self, resume: Callable[[], None]) -> None:
        """Nothing is written into `read` while nodes go on, and answer a whole get elsewhere."""
        self.read[:] = REUSED
        resume()
        with self.space.register(np.zeros_like(self.stored)) as other:
            wait_for("a get", lambda: self.space.get(self.names, other.blocks()).all_hit, LIMIT_S)
        assert (self.read == REUSED).all(), "bytes came after the call had ended"


@contextlib.contextmanager
def stopped(cluster: RigCluster) -> Iterator[Callable[[], None]]:
    """SIGSTOP of every data node; yields what ends it. Their cards go on with their work."""
    with contextlib.ExitStack() as stack:
        for node in cluster.data_nodes:
            node.pause()
            stack.callback(node.resume)
        yield stack.close


def scenario_rdma_no_late_bytes(cluster: RigCluster) -> None:
    """Once a get has ended nothing writes into its memory, whatever the nodes had begun."""
    with over_rdma(cluster) as connected:
        blocks = Blocks(connected, "rdma-late")
        began = time.monotonic()
        assert blocks.space.get(blocks.names, blocks.target).all_hit
        whole_s = time.monotonic() - began
        deadlines_s = itertools.cycle(whole_s * part for part in (0.3, 0.15, 0.6))

        def was_cut(cancels: bool) -> bool:
            pending = blocks.get_under_way(LIMIT_S if cancels else next(deadlines_s))
            with stopped(cluster) as resume:
                if cancels:
                    pending.cancel()
                result, is_partial = pending.result(), blocks.have_partly_arrived()
                blocks.check_hits(result)
                blocks.reuse_until_served(resume)
            return is_partial

        for cancels in (True, False) * CUTS:
            wait_for("an end in mid-transfer", partial(was_cut, cancels), LIMIT_S)


def scenario_rdma_driver_stands_still(cluster: RigCluster) -> None:
    """A get ends, for good, while the thread that would close its queue pair waits for that end: as
    it does where the collector runs a finalizer there that cancels the get."""
    states, reset = list[int](), QueuePair.reset

    def reset_and_look(pair: QueuePair) -> None:
        reset(pair)
        states.append(pair._pair.query(MASK_STATE)[0].qp_state)

    with over_rdma(cluster) as connected, pytest.MonkeyPatch.context() as patch:
        blocks = Blocks(connected, "rdma-still")
        patch.setattr(QueuePair, "reset", reset_and_look)
        ended, go_on, take = Event(), Event(), Device.take
        with stopped(cluster) as resume:
            pending = blocks.space.futures.get(blocks.names, blocks.target)

            def cancel_here(device: Device) -> object:
                patch.setattr(Device, "take", take)
                pending.cancel()
                ended.set()
                go_on.wait(LIMIT_S)
                return take(device)

            patch.setattr(Device, "take", cancel_here)
            # One node's answer wakes that thread; the other has not begun to write.
            cluster.data_nodes[0].resume()
            try:
                assert ended.wait(LIMIT_S)
                assert Status.CANCELLED in pending.result().raw
                assert set(states) == {STATE_RESET}
            finally:
                go_on.set()
            blocks.reuse_until_served(resume)


def scenario_rdma_node_killed(cluster: RigCluster) -> None:
    """A node that dies in mid-WRITE costs misses; it is used again when it is back."""
    with over_rdma(cluster) as connected:
        blocks = Blocks(connected, "rdma-killed")

        def was_cut() -> bool:
            pending = blocks.get_under_way()
            with killed(cluster):
                result = pending.result()
            assert set(result.raw) <= {Status.HIT, Status.UNREACHABLE, Status.TIMED_OUT}, result
            blocks.check_hits(result)
            blocks.store()
            return not result.all_hit

        wait_for("a death in mid-transfer", was_cut, KILLS_LIMIT_S)
        assert blocks.space.get(blocks.names, blocks.target).all_hit
        assert np.array_equal(blocks.stored, blocks.read)


def scenario_rdma_node_killed_in_a_put(cluster: RigCluster) -> None:
    """A node that dies in mid-READ leaves its blocks missing, and the other's right."""
    with over_rdma(cluster) as connected:
        blocks, rounds = Blocks(connected, "rdma-killed-put"), itertools.count()

        def was_cut() -> bool:
            names, before = keys(f"round {next(rounds)}", COUNT), connected.stats()
            pending = blocks.space.futures.put(names, blocks.source)
            while not pending.done():
                if connected.stats()["rdma_requests"] >= before["rdma_requests"] + 2:
                    break
            with killed(cluster):
                put = pending.result()
            wait_for("the node's return", lambda: blocks.is_reachable(names), LIMIT_S)
            blocks.read[:] = 0
            got = blocks.space.get(names, blocks.target)
            assert set(got.raw) == {Status.HIT, Status.MISS}, got
            blocks.check_hits(got)
            return not put.all_kept

        wait_for("a death in mid-transfer", was_cut, KILLS_LIMIT_S)


@contextlib.contextmanager
def killed(cluster: RigCluster) -> Iterator[None]:
    """SIGKILL of a data node, which is back afterwards, empty."""
    node = cluster.data_nodes[0]
    node.kill()
    try:
        yield
    finally:
        node.start()
        cluster.wait_until_serving()
