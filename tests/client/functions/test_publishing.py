"""The command that publishes events, in states that are slow to reach with real daemons."""

import json

import pytest

from holdfast_kvstore.streams.records import Record, encode_batch
from holdfast_metanode.state import tables, triggers
from holdfast_metanode.state.namespace import change_log
from holdfast_metanode.state.trigger_events import Step
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.streams_pb2 import TopicRequest
from holdfast_proto.triggers_pb2 import TriggerRequest, TriggerSpec
from tests.support.volumes.in_process import GRACE_MS, InProcess


class Rig(InProcess):
    """Has a volume "v", a topic "t" and a trigger "t"."""

    def __init__(self, due_at_ms=0, **spec):
        super().__init__()
        self.files = self.volume("v", create=True, changes_kept=1)
        self.change_topic("create_topic")
        spec = spec or {"volume": "v", "kinds": ["put", "overflow"]}
        request = TriggerRequest(name="t", spec=TriggerSpec(topic="t", **spec))
        command = records.TriggerCommand(principal=self.principal, request=request)
        command.due_at_ms = due_at_ms
        self.rig.apply(put_trigger=command)

    def change_topic(self, operation):
        command = records.TopicCommand(principal=self.principal, request=TopicRequest(topic="t"))
        self.rig.apply(**{operation: command})

    def state(self):
        """Returns the trigger and its topic."""
        with self.rig.store.read() as reader:
            trigger = triggers.get_trigger(reader, self.principal.tenant_number, "t")
            return trigger, triggers.target_of(reader, trigger, 0)

    def step(self, now_ms=0):
        """Returns the events of the next step, and its command."""
        trigger, topic = self.state()
        with self.rig.store.read() as reader:
            step = Step(reader, trigger, now_ms)
        command = records.PublishEvents(
            tenant_number=trigger.tenant_number,
            name="t",
            id=trigger.id,
            revision=trigger.revision,
            progress=step.progress,
            topic_id=topic.id,
            grace_ms=GRACE_MS,
        )
        for event in step.events:
            command.batches.add(data=encode_batch([Record(event.value)]))
        return [json.loads(event.value) for event in step.events], command

    def publish(self, now_ms=0):
        events, command = self.step(now_ms)
        self.rig.apply(publish_events=command)
        return [(event["type"], event["subject"]) for event in events]


def test_a_command_of_a_former_leader_publishes_nothing():
    rig = Rig()
    rig.files.put("a", b"")
    _, stale = rig.step()
    rig.publish()
    before = rig.state()
    rig.rig.apply(publish_events=stale)
    assert rig.state() == before and before[1].segments == 1


def test_a_trigger_beyond_the_longest_backlog_lists_the_files(monkeypatch):
    monkeypatch.setattr(change_log, "BACKLOG_MAX", 3)
    rig = Rig()
    for path in "abab":
        rig.files.put(path, b"")
    assert len(list(rig.files.changes())) == 3
    assert rig.publish() == [("holdfast.overflow", "/")]
    assert rig.publish() == [("holdfast.put", "a"), ("holdfast.put", "b")]


def test_a_full_quota_stops_a_trigger_without_a_partial_step():
    rig = Rig()
    with rig.rig.machine.view() as view:
        tenant = view.tenant_of_number(rig.principal.tenant_number).name
    rig.files.batch.put({"a": b"", "b": b""})
    rig.rig.apply(set_volume_quota=meta.VolumeQuotaRequest(name=tenant, quota_bytes=400))
    rig.publish()
    trigger, topic = rig.state()
    assert "quota" in trigger.problem and (trigger.progress.position, topic.segments) == (0, 0)
    rig.rig.apply(set_volume_quota=meta.VolumeQuotaRequest(name=tenant, quota_bytes=0))
    assert len(rig.publish()) == 2 and rig.state()[0].problem == ""


def test_missed_ticks_are_bounded():
    rig = Rig(due_at_ms=60_000, schedule="* * * * *")
    assert len(rig.publish(now_ms=180_500)) == 3
    assert len(rig.publish(now_ms=86_400_000)) == 100
    assert rig.state()[0].progress.due_at_ms == 86_460_000


@pytest.mark.parametrize("is_drained", [True, False])
def test_nothing_is_left_of_a_deleted_volume_and_tenant(is_drained):
    rig = Rig()
    rig.files.put("a", b"")
    rig.delete_volume("v", force=True)
    rig.collect_all()
    if is_drained:
        assert rig.publish() == [("holdfast.put", "a")] and not rig.rows(tables.TRIGGERS)
    rig.change_topic("delete_topic")
    rig.collect_all()
    with rig.rig.machine.view() as view:
        tenant = view.tenant_of_number(rig.principal.tenant_number).name
    rig.rig.apply(delete_tenant=records.DeleteTenant(name=tenant))
    rig.collect_all()
    for table in (tables.TRIGGERS, tables.VOLUME_TRIGGERS, tables.LAYERS, tables.LAYER_ROWS):
        assert not rig.rows(table)
