"""The events that a function's topic drops before a worker gets them."""

import contextlib
from types import SimpleNamespace

import pytest

import holdfast
from holdfast import Record
from holdfast._functions.declaration import SPEC_ATTRIBUTE
from holdfast._streams import appending
from holdfast.worker.losses import LossCounter
from holdfast.worker.registration import register
from holdfast_kvstore.functions import BASELINE_PROPERTY, FUNCTION_PROPERTY, SOURCE_PROPERTY
from holdfast_metanode import usage_metrics
from holdfast_metanode.services.tenants.streams import _list_offsets
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.streams import topics
from tests.support.client.command_runner import runner
from tests.support.client.function_sources import HEADER, wait_done
from tests.support.client.workers import Workers, function_state, until
from tests.support.gateways.console_user import User
from tests.support.patience import PATIENT
from tests.support.streams.in_process import WithTopics
from tests.support.volumes.in_process import DictTransfer

GAP = 10**12


def spec_of(name, topic):
    return getattr(holdfast.function(topic=topic, name=name)(lambda e, c: None), SPEC_ATTRIBUTE)


def produce(topic, count, partition=0):
    topic.produce_many([Record(b"x", partition=partition)] * count)


def test_the_count_outlasts_workers(served, library, name, gateway, workers, run):
    def state():
        found = function_state(library, name)
        return found.lag, found.lost, bool(found.problem)

    topic = library.topic(name)
    produce(topic, 2)
    topic.delete_records(0)
    register(library, spec_of(name, name))
    assert state() == (0, 0, False)
    topic.configure(partitions=2)
    produce(topic, 4), produce(topic, 2, partition=1)
    topic.delete_records(0, 5), topic.delete_records(1)
    assert state() == (1, 5, True)

    source = f"@holdfast.function(topic={name!r}, name={name!r})\ndef f(e, c): note(e.id)"
    workers.path.write_text(HEADER + source)
    worker = workers.start()
    until("the worker to pass the lost events", lambda: state() == (0, 5, False))
    produce(topic, 1, partition=1)
    assert wait_done(library, name).lost == 5
    assert workers.calls() == [[f"{name}/0/5"], [f"{name}/1/2"]]
    assert worker.output().count("dropped from the topic") == 2
    topic.delete_records(0), topic.delete_records(1)
    assert f"{name}\ttopic {name}\t0\t0\t-\t5\n" in run("function", "list").stdout
    listed = User(served, served.key)("GET functions")["functions"]
    assert [it["lost"] for it in listed if it["name"] == name] == [5]

    library.delete_topic(name)
    produce(library.topic(name, create=True), 1)

    def offsets():
        return [it.offset for it in library.streams.committed(f"fn.{name}", [name])]

    until("the worker to start over", lambda: offsets() == [1])
    assert state() == (0, 0, False) and [f"{name}/0/0"] in workers.calls()


@pytest.mark.process
@pytest.mark.full
def test_a_worker_passes_the_gaps_of_compaction(tmp_path):
    layout = holdfast.LocalLayout(arena_mib=64, flash_mib=256, gc_grace_s=5, serve="kafka")
    with (
        holdfast.LocalCluster(layout) as local,
        local.connect(timeouts=PATIENT) as cluster,
        contextlib.closing(Workers(tmp_path)) as workers,
    ):
        runner(local, tmp_path / "context.toml")
        topic = cluster.topic(
            "t", create=True, cleanup_policy="compact", min_cleanable_dirty_ratio=0
        )
        register(cluster, spec_of("f", "t"))
        for key in b"aabcc":
            topic.produce(b"x", key=bytes([key]))
        until("compaction", lambda: [it.offset for it in topic.read(0)] == [1, 2, 4])
        workers.path.write_text(f"{HEADER}@holdfast.function(topic='t')\ndef f(e, c): note(e.id)")
        workers.start()
        state = wait_done(cluster, "f")
        assert (state.lost, state.problem) == (0, "")
        assert workers.calls() == [["t/0/1"], ["t/0/2"], ["t/0/4"]]


class WithFunction(WithTopics):
    """A function `f` on the topic `t`, whose worker a test plays."""

    def call(self, method, request):
        if not method.path.endswith("ListOffsets"):
            return super().call(method, request)
        with self.rig.machine.view() as view:
            return _list_offsets(request, view, Caller(self.principal.tenant_number, None))

    def declare(self, **properties):
        marks = {FUNCTION_PROPERTY: "f", SOURCE_PROPERTY: "t", BASELINE_PROPERTY: "t"}
        self.streams.create("fn.f", properties=marks | properties)
        self.streams.create("fn.f.dead")

    def deliver(self, offset):
        """A new worker gets the record at this offset, and commits."""
        consumer = SimpleNamespace(get_watermark_offsets=lambda *_, **__: (-1, -1))
        done = LossCounter(spec_of("f", "t"), self, consumer).advance(0, offset, offset + 1)
        assert not self.streams.commit_offsets(
            "fn.f", {("t", 0): (done.offset, done.metadata or "")}
        )

    def lag_and_lost(self):
        info = holdfast.Functions(self.streams, None)._info("f", None)
        with self.rig.machine.view() as view:
            metric = usage_metrics.usage_values(view, [])["function_lost_events"]
        assert metric == {("t", "f"): info.lost}
        return info.lag, info.lost


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(appending, "Transfer", DictTransfer)
    return WithFunction()


@pytest.mark.parametrize("retention", [{"retention_ms": 1000}, {"retention_bytes": 0}])
def test_retention_is_counted_once_and_the_gap_of_a_restore_is_not(world, retention):
    topic = world.topic(**retention, function_hold_ms=0)
    world.declare()
    produce(topic, 3)
    world.deliver(0)
    with world.rig.store.write() as writer:
        restored = topics.topic_of_id(writer, topic.describe().id)
        restored.offset_floor = GAP
        topics.put_topic(writer, restored)
    produce(topic, 4)
    assert world.lag_and_lost() == (6, 0)
    world.wait(5000)
    produce(topic, 2)
    assert world.lag_and_lost() == (2, 6)
    for offset in (GAP + 4, GAP + 5):
        world.deliver(offset)
        assert world.lag_and_lost() == (GAP + 5 - offset, 6)


def test_neither_a_gap_nor_a_record_that_was_already_fetched_is_lost(world):
    topic = world.topic()
    world.declare()
    produce(topic, 5)
    world.deliver(2)
    assert world.lag_and_lost() == (2, 0)
    topic.delete_records(0, 4)
    assert world.lag_and_lost() == (1, 1)
    world.deliver(3)
    assert world.lag_and_lost() == (1, 0)


@pytest.mark.parametrize("properties", [{BASELINE_PROPERTY: ""}, {SOURCE_PROPERTY: "gone"}])
def test_nothing_is_counted_without_a_baseline_or_a_topic(world, properties):
    topic = world.topic()
    produce(topic, 5)
    topic.delete_records(0)
    world.declare(**properties)
    assert world.lag_and_lost() == (0, 0)


@pytest.mark.parametrize("retention", [{"retention_ms": 1000}, {"retention_bytes": 0}])
def test_a_function_holds_back_retention_up_to_a_bound(world, retention):
    def start_and_held_s():
        with world.rig.machine.view() as view:
            values = usage_metrics.usage_values(view, [], now_ms=world.rig.now_ms)
        return topic.describe().ranges[0].start_offset, values["function_held_seconds"]["t", "f"]

    topic = world.topic(**retention, offsets_retention_ms=1000)
    world.declare()
    assert not world.streams.commit_offsets("fn.f", {("t", 0): 0})
    produce(topic, 1), produce(topic, 1)
    world.wait(86_400_000)
    start, held_s = start_and_held_s()
    assert start == 0 and 86_399 <= held_s <= 86_400 and world.lag_and_lost() == (2, 0)
    world.deliver(0)
    world.wait(61_000)
    assert start_and_held_s()[0] == 1 and world.lag_and_lost() == (1, 0)
    world.wait(6 * 86_400_000)
    assert start_and_held_s() == (2, 0) and world.lag_and_lost() == (0, 1)


def test_a_group_that_only_has_a_functions_name_holds_nothing_back(world):
    topic = world.topic(retention_ms=1000)
    world.declare(**{SOURCE_PROPERTY: "other"})
    for group in ("fn.f", "fn.g", "fn.no topic"):
        assert not world.streams.commit_offsets(group, {("t", 0): 0})
    produce(topic, 1)
    world.wait(5000)
    assert topic.describe().ranges[0].start_offset == 1
