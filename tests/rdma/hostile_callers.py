"""Callers that do not keep to the protocol harm themselves at most."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np

from holdfast._rdma.queue_pair import SEND_ID
from holdfast.errors import DeadlineExceeded
from holdfast_native import KeyStatus
from ops.soft_roce.cluster import RigCluster
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import contents, keys, over_rdma
from tests.rdma.raw_caller import (
    BUSY,
    DELETE,
    GET_ANSWER,
    GOODBYE,
    LIMIT_S,
    PING,
    PUT_DONE,
    QUEUE_PAIR_ENDED,
    RawCaller,
    Rights,
    frame,
    raw_caller,
    rights,
)

BLOCK_BYTES = 64 << 10
COUNT = 24
"""So many that each node has some."""
PAIRS = 40
"""More than the smaller node of the rig has places for."""
PAIRS_AT_ONCE = 200
FLOOD = 280
SHARE = 30
"""Of that node's, those that one tenant may have at a time."""
MESSAGE_BYTES = 16 << 10


def junk(caller: RawCaller) -> int:
    caller.pair.send(os.urandom(100))
    return GOODBYE


def wrong_kind(caller: RawCaller) -> int:
    caller.pair.send(frame(DELETE))
    return GOODBYE


def too_large(caller: RawCaller) -> int:
    caller.pair.send(frame(PING, bytes(MESSAGE_BYTES)))
    return QUEUE_PAIR_ENDED


def region_never_offered(caller: RawCaller) -> int:
    caller.pair.send(caller.get(region=5))
    return GET_ANSWER


def outside_of_a_region(caller: RawCaller) -> int:
    caller.offer(1, caller.registered.rkey, BLOCK_BYTES)
    caller.pair.send(caller.get(region=1, offset=1))
    return GET_ANSWER


def wrong_key(caller: RawCaller) -> int:
    caller.offer(1, caller.registered.rkey ^ 0x55, BLOCK_BYTES)
    caller.pair.send(caller.get(region=1))
    return QUEUE_PAIR_ENDED


def more_than_is_registered(caller: RawCaller) -> int:
    caller.offer(1, caller.registered.rkey, 2 * BLOCK_BYTES)
    caller.pair.send(caller.get(region=1, offset=BLOCK_BYTES))
    return QUEUE_PAIR_ENDED


def stale_key(caller: RawCaller) -> int:
    caller.offer(1, caller.registered.rkey, BLOCK_BYTES)
    caller.registered.close()
    caller.pair.send(caller.get(region=1))
    return QUEUE_PAIR_ENDED


def put_with_a_wrong_key(caller: RawCaller) -> int:
    caller.offer(1, caller.registered.rkey ^ 0x55, BLOCK_BYTES)
    caller.pair.send(caller.put(region=1))
    return QUEUE_PAIR_ENDED


def put_with_a_stale_key(caller: RawCaller) -> int:
    caller.offer(1, caller.registered.rkey, BLOCK_BYTES)
    caller.registered.close()
    caller.pair.send(caller.put(region=1))
    return QUEUE_PAIR_ENDED


def put_with_wrong_sums(caller: RawCaller) -> int:
    caller.offer(1, caller.registered.rkey, BLOCK_BYTES)
    caller.pair.send(caller.put(region=1))
    return PUT_DONE


ATTACKS: tuple[Callable[[RawCaller], int], ...] = (
    junk,
    wrong_kind,
    too_large,
    region_never_offered,
    outside_of_a_region,
    wrong_key,
    more_than_is_registered,
    stale_key,
    put_with_a_wrong_key,
    put_with_a_stale_key,
    put_with_wrong_sums,
)
"""Each returns the kind of frame that the node is to say last."""


def scenario_rdma_hostile_callers(cluster: RigCluster) -> None:
    """Each is refused or cut off, no byte lands anywhere, and another caller notices nothing."""
    address = cluster.address_of("data-1")
    with over_rdma(cluster) as connected:
        space = connected.space("rdma-hostile", block_bytes=BLOCK_BYTES, create=True)
        stored = contents(6, COUNT, BLOCK_BYTES)
        read = np.zeros_like(stored)
        with space.register(stored) as source, space.register(read) as target:
            assert space.put(keys("hostile", COUNT), source.blocks()).stored == COUNT
            right = _rights(cluster, "rdma-hostile")
            for attack in ATTACKS:
                with raw_caller(address, right) as caller:
                    assert caller.connect().status == 0
                    awaited = attack(caller)
                    fate = caller.fate()
                    assert fate.kind == awaited, f"{attack.__name__}: {fate}"
                    assert fate.kind != GET_ANSWER or fate.status != 0, attack.__name__
                    if fate.kind == PUT_DONE:
                        assert KeyStatus.CORRUPT in fate.body, fate
                        assert KeyStatus.STORED not in fate.body, fate
                    assert (caller.memory == 7).all(), attack.__name__
                read[:] = 0
                assert space.get(keys("hostile", COUNT), target.blocks()).all_hit, attack.__name__
                assert np.array_equal(stored, read)
        assert connected.stats()["rdma_failures"] == 0


def scenario_rdma_flood(cluster: RigCluster) -> None:
    """More messages than the node has slots take nothing from another tenant."""
    names, node, address = keys("flood", COUNT), cluster.data_nodes[0], cluster.address_of("data-1")
    hostile = _new_tenant(cluster, "rdma-flood", BLOCK_BYTES)
    with (
        over_rdma(cluster) as connected,
        raw_caller(address, _rights(hostile, "rdma-flood")) as caller,
    ):
        space = connected.space("rdma-flood", block_bytes=BLOCK_BYTES, create=True)
        with space.register(contents(7, COUNT, BLOCK_BYTES)) as region:
            assert space.put(names, region.blocks()).stored == COUNT
            assert caller.connect().status == 0
            node.pause()
            try:
                for _ in range(FLOOD):
                    caller.pair.send(frame(PING))
                wait_for(
                    "the end of its slots",
                    lambda: any(it.status for it in caller.device.take()),
                    LIMIT_S,
                )
                pending = space.futures.get(names, region.blocks())
                # Far longer than a card tries where there is no slot.
                with contextlib.suppress(DeadlineExceeded):
                    pending.result(0.5)
            finally:
                node.resume()
            assert pending.result().all_hit
        assert connected.stats()["rdma_failures"] == 0


def scenario_rdma_answers_not_taken(cluster: RigCluster) -> None:
    """A caller that awaits no further answers is cut off."""
    hostile = _new_tenant(cluster, "rdma-deaf", BLOCK_BYTES)
    with raw_caller(cluster.address_of("data-1"), _rights(hostile, "rdma-deaf")) as caller:
        assert caller.connect().status == 0
        for _ in range(30):
            caller.pair.send(frame(PING))
        while caller.fate().kind != QUEUE_PAIR_ENDED:
            pass


def scenario_rdma_tenant_budget(cluster: RigCluster) -> None:
    """A tenant whose cards take nothing runs into its own bound of bytes in flight, and only it."""
    names, node, address = (
        keys("budget", COUNT),
        cluster.data_nodes[0],
        cluster.address_of("data-1"),
    )
    neighbour = _new_tenant(cluster, "rdma-budget", 256 << 10)
    with contextlib.ExitStack() as stack:
        own, other = (
            stack.enter_context(over_rdma(it)).space(
                "rdma-budget", block_bytes=256 << 10, create=True
            )
            for it in (cluster, neighbour)
        )
        blocks = stack.enter_context(own.register(contents(20, COUNT, 256 << 10))).blocks()
        assert own.put(names, blocks).all_kept and other.put(names, blocks).all_kept
        right = _rights(cluster, "rdma-budget")
        # Each connection may have half of it.
        greedy = replace(right, ids=right.ids * 18)
        callers = [stack.enter_context(raw_caller(address, greedy)) for _ in range(2)]
        for caller in callers:
            assert caller.connect().status == 0
            caller.offer(1, caller.registered.rkey, right.block_bytes)
        node.pause()
        try:
            for caller in callers:
                caller.send_and_fall_silent([caller.get(region=1)] * 16)
        finally:
            node.resume()
        wait_for("the bound", lambda: "busy" in own.get(names, blocks).reasons, LIMIT_S)
        assert other.get(names, blocks).all_hit
        for caller in callers:
            assert caller.fate().kind == QUEUE_PAIR_ENDED
        wait_for("the budget's return", lambda: own.get(names, blocks).all_hit, LIMIT_S)


def scenario_rdma_strange_address(cluster: RigCluster) -> None:
    """A queue pair to an address where nobody answers is refused; the node serves meanwhile."""
    address = cluster.address_of("data-1")
    _create_space(cluster, "rdma-strange", BLOCK_BYTES)
    with raw_caller(address, _rights(cluster, "rdma-strange")) as caller:
        own = caller.pair.open(LIMIT_S)
        elsewhere = own.gid[:-1] + bytes([own.gid[-1] ^ 0x40])
        nobody = own._replace(gid=elsewhere)
        assert b"does not reach" in caller.connect(nobody).body
        second, first = caller.connect_twice(
            nobody._replace(gid=own.gid[:-1] + bytes([own.gid[-1] ^ 0x10]))
        )
        assert b"too many" in second.body and b"superseded" in first.body


def scenario_rdma_many_pairs(cluster: RigCluster) -> None:
    """Queue pairs that come and go leave nothing behind."""
    _create_space(cluster, "rdma-many", BLOCK_BYTES)
    right = _rights(cluster, "rdma-many")
    address = cluster.address_of("data-1")
    for _ in range(PAIRS):
        with raw_caller(address, right) as caller:
            assert caller.connect().status == 0
            caller.pair.send(frame(PING))
            assert caller.fate().status == 0
    with contextlib.ExitStack() as callers:
        at_once = [callers.enter_context(raw_caller(address, right)) for _ in range(SHARE + 1)]
        answers = [caller.connect().status for caller in at_once]
    assert set(answers) == {0, BUSY}, answers
    assert answers == sorted(answers), answers


def scenario_rdma_hundreds_of_pairs(cluster: RigCluster) -> None:
    """Two tenants take all there are, the first 15/16 of them. They share one completion queue on
    each side, and none loses a message."""
    _create_space(cluster, "rdma-hundreds", 4096)
    with contextlib.ExitStack() as stack:
        right, address = _rights(cluster, "rdma-hundreds"), cluster.address_of("data-2")
        first = stack.enter_context(raw_caller(address, right))
        other = _rights(_new_tenant(cluster, "rdma-hundreds", 4096), "rdma-hundreds")
        callers = []
        for tenant in (right, other):
            while (
                caller := stack.enter_context(raw_caller(address, tenant, first))
            ).connect().status == 0:
                callers.append(caller)
        assert len(callers) >= PAIRS_AT_ONCE
        assert abs(sum(it.rights is other for it in callers) - len(callers) / 16) <= 2
        for caller in callers:
            caller.pair.send(frame(PING))
        unanswered = {caller.pair.number for caller in callers}

        def all_are_answered() -> bool:
            for entry in first.device.take():
                assert entry.status == 0
                if entry.wr_id < SEND_ID:
                    unanswered.remove(entry.qp_num)
            return not unanswered

        wait_for("an answer on every queue pair", all_are_answered, LIMIT_S)


def _create_space(cluster: RigCluster, name: str, block_bytes: int) -> None:
    with cluster.connect("tcp") as connected:
        connected.space(name, block_bytes=block_bytes, create=True)


def _new_tenant(cluster: RigCluster, name: str, block_bytes: int) -> RigCluster:
    """The cluster as a new tenant sees it, which has a space of the same name."""
    access = replace(cluster.access, tenant=name, key=cluster.admin.create_tenant(name).api_key)
    tenants_view = replace(cluster, access=access)
    _create_space(tenants_view, name, block_bytes)
    return tenants_view


def _rights(cluster: RigCluster, space: str) -> Rights:
    with tempfile.TemporaryDirectory() as folder:
        authority = Path(folder) / "authority.pem"
        authority.write_text(cluster.access.authority)
        return rights(cluster.access, authority, space, keys(space.removeprefix("rdma-"), COUNT))
