"""A watcher that gets deltas must end up exactly where one that gets the whole state does."""

from __future__ import annotations

import contextlib
import random
import sys

import pytest

from holdfast_datanode.cluster.view import View
from holdfast_kvstore.cluster.map_codec import diff_maps, encode_map, patch_map
from holdfast_kvstore.errors import Corrupt, HoldfastError
from holdfast_metanode.cluster.updates import MapUpdates, NodeUpdates
from holdfast_metanode.services.survivals import Survivals
from holdfast_metanode.state import row_journal
from holdfast_metanode.state.durable_demand import DurableDemandCache
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from tests.support.fake_native_node import FakeNode
from tests.support.metanode.simulated_cluster import SimulatedCluster, node_fields
from tests.support.rounds import draw_seed


def change_something(cluster: SimulatedCluster, chance: random.Random) -> None:
    name, node = f"t{chance.randrange(4)}", chance.choice(cluster.map.nodes).id
    with cluster.machine.view() as view:
        number = view.tenant_number(name) or 0
    state = chance.choice([meta.NODE_STATE_UP, meta.NODE_STATE_DOWN])
    limit = records.SetTenantLimit(name=name, limit_bytes=chance.randrange(3) << 20)
    changes = [
        lambda: cluster.add_tenant(name, with_volume=name == "t0"),
        lambda: cluster.run(delete_space=records.DeleteSpace(tenant_number=number, name="kv")),
        lambda: cluster.run(delete_tenant=records.DeleteTenant(name=name)),
        lambda: cluster.run(delete_tenant=records.DeleteTenant(name=name, with_data=True)),
        lambda: cluster.run(collect_garbage=records.CollectGarbage()),
        lambda: cluster.run(set_tenant_limit=limit),
        lambda: cluster.run(
            set_node_state=records.SetNodeState(node=node, incarnation=1, state=state)
        ),
        lambda: cluster.finish_moves(nodes_max=2),
    ]
    with contextlib.suppress(HoldfastError):
        chance.choice(changes)()


@pytest.mark.parametrize("journal_rows", [3, 1_000], ids=["overflowing", "complete"])
def test_deltas_lead_to_the_same_state_as_whole_views(monkeypatch, journal_rows: int) -> None:
    monkeypatch.setattr(row_journal, "_ROWS_MAX", journal_rows)
    demand, survivals = DurableDemandCache(), Survivals()
    seed = draw_seed()
    chance, cluster = random.Random(seed), SimulatedCluster(8)
    for_nodes, for_clients = NodeUpdates(), MapUpdates()
    native = FakeNode()
    watcher, client, deltas = View(1, native), meta.MapReply(), 0
    for step in range(60):
        for _ in range(chance.randrange(1, 5)):
            change_something(cluster, chance)
        if step % 20 == 5:
            cluster.run(join_node=records.JoinNode(**node_fields(100 + step)))
            cluster.place()
        with cluster.machine.view() as view:
            update = for_nodes.reply(view, watcher.version, as_delta=True)
            if update.version > watcher.version:
                deltas += bool(update.base_version)
                watcher.apply(update)
            reply = for_clients.reply(view, client.epoch, as_delta=True)
            if reply.epoch > client.epoch:
                data = reply.map or patch_map(client.map, reply.map_delta)
                client = meta.MapReply(epoch=reply.epoch, map=data)
            assert client.map == view.map_bytes(), seed
            fresh_native = FakeNode()
            fresh = View(1, fresh_native)
            fresh.apply(NodeUpdates().reply(view, 0, as_delta=False))
            assert demand.of(view) == DurableDemandCache().of(view), seed
            assert survivals.of(view, []) == Survivals().of(view, []), seed
        for name in ("spaces", "pools"):
            assert getattr(watcher.knowledge, name) == getattr(fresh.knowledge, name), seed
        for name in ("version", "map", "spaces", "cut", "durable", "tenant_names"):
            assert getattr(watcher, name) == getattr(fresh, name), (seed, step, name)
        assert limits_of(native) == limits_of(fresh_native), seed
    assert deltas > 10


def lines_run_by(work) -> int:
    count, tracer = 0, sys.gettrace()

    def trace(frame, event, argument):
        nonlocal count
        count += event == "line" and "/tests/" not in frame.f_code.co_filename
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(tracer)
    return count


def test_a_tenant_takes_the_same_work_however_many_exist() -> None:
    cluster, updates, node = SimulatedCluster(8), NodeUpdates(), View(1, FakeNode())
    demand, survivals = DurableDemandCache(), Survivals()
    cluster.place()

    def publish() -> None:
        with cluster.machine.view() as view:
            node.apply(updates.reply(view, node.version, as_delta=True))
            demand.of(view)
            survivals.of(view, [])

    def add_and_delete() -> None:
        spaces = len(node.spaces)
        cluster.add_tenant("brief", with_volume=True)
        publish()
        cluster.run(delete_tenant=records.DeleteTenant(name="brief", with_data=True))
        for _ in range(5):
            cluster.run(collect_garbage=records.CollectGarbage())
            publish()
        assert len(node.spaces) == spaces

    lines = []
    for numbers in (range(5), range(5, 200)):
        for number in numbers:
            cluster.add_tenant(f"t{number}", with_volume=True)
        publish()
        lines.append(lines_run_by(add_and_delete))
    assert lines[1] < lines[0] + 195, "not even one more line for each tenant"


def limits_of(native: FakeNode) -> dict[int, int]:
    return {tenant: limit for tenant, limit in native.limits.items() if limit}


def test_a_watcher_of_an_earlier_release_always_gets_the_whole_state() -> None:
    cluster, updates = SimulatedCluster(8), NodeUpdates()
    known = 0
    for count in (1, 2):
        cluster.add_tenant(f"t{count}", with_volume=False)
        with cluster.machine.view() as view:
            reply = updates.reply(view, known, as_delta=False)
            assert reply.map == view.map_bytes()
        assert (len(reply.spaces), len(reply.tenants), reply.base_version) == (count, count, 0)
        known = reply.version


def test_a_delta_for_another_base_is_refused() -> None:
    cluster = SimulatedCluster(8)
    maps = [encode_map(cluster.map)]
    for node in (1, 2):
        down = records.SetNodeState(node=node, incarnation=1, state=meta.NODE_STATE_DOWN)
        cluster.run(set_node_state=down)
        maps.append(encode_map(cluster.map))
    delta = diff_maps(maps[1], maps[2])
    assert patch_map(maps[1], delta) == maps[2]
    for base, data in ((maps[0], delta), (maps[1], delta[:-3])):
        with pytest.raises(Corrupt, match="cannot apply a delta"):
            patch_map(base, data)
    with pytest.raises(Corrupt, match="changes since view 7"):
        View(1, FakeNode()).apply(meta.NodeView(version=8, base_version=7))
