"""The leader's loop that publishes the events of triggers."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from itertools import islice

import structlog

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.qos import WEIGHT_DEFAULT
from holdfast_kvstore.streams.records import Record, encode_batch, partition_for
from holdfast_kvstore.triggers import CONTENT_TYPE
from holdfast_metanode.cluster.context import MemberContext, check_store_room
from holdfast_metanode.state import tables, triggers
from holdfast_metanode.state.trigger_events import Step, has_work
from holdfast_proto import command_pb2 as records
from holdfast_proto.triggers_pb2 import TriggerRecord

_LOG = structlog.get_logger("controller")
_IDLE_S = 0.5
_POLL_S = 0.05
_PAGE = 100
_STEPS_MAX = 16
"""The most steps in progress at a time. Each tenant has at most one."""
_RETRY_S = 1.0
_WAIT_S_MAX = 5.0
"""The longest pause of a trigger that waits for its function. It grows while that is inactive."""
_TURN_S = 5.0
_STEP_OPERATIONS = 100
"""The number of operations that one step is charged in its tenant's fair share."""


class EventPublisher:
    """Looks for triggers that have work, and runs one task for each tenant that has any.

    It keeps nothing that a new leader would need: each step starts from the replicated state.
    """

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._slots = asyncio.Semaphore(_STEPS_MAX)
        self._busy_tenants: set[int] = set()
        self._paused_until_s: dict[int, float] = {}
        """When to retry each trigger whose last step failed or waited, by the trigger's id."""
        self.counts = {"trigger_events": 0, "trigger_failures": 0}
        """Counters by metric name. Any thread may read them."""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            await self._member.jobs.repeat(
                "publish_events", lambda: self._search(tasks), _IDLE_S, when=self._member.leads
            )

    async def _search(self, tasks: asyncio.TaskGroup) -> float:
        """Scans all triggers page by page, starts those with work, and returns the next pause."""
        now_s, start = time.monotonic(), b""
        self._paused_until_s = {k: v for k, v in self._paused_until_s.items() if v > now_s}
        due: dict[int, list[str]] = defaultdict(list)
        rows: list[tuple[bytes, bytes]] = []
        while self._member.host.role_status.leads:
            now_ms = self._member.clock.unix_ms()
            with self._member.machine.view() as view:
                rows = list(islice(view.reader.scan(tables.TRIGGERS, start), _PAGE))
                for trigger in (TriggerRecord.FromString(data) for _, data in rows):
                    is_paused = trigger.id in self._paused_until_s
                    if not is_paused and has_work(view.reader, trigger, now_ms):
                        due[trigger.tenant_number].append(trigger.name)
            if len(rows) < _PAGE:
                break
            start = rows[-1][0][1:] + b"\0"
            await asyncio.sleep(_POLL_S / 5)
        for tenant_number in due.keys() - self._busy_tenants:
            self._busy_tenants.add(tenant_number)
            tasks.create_task(self._serve(tenant_number, due[tenant_number]))
        return _POLL_S if rows or start else _IDLE_S

    async def _serve(self, tenant_number: int, names: list[str]) -> None:
        """Gives each trigger one step, or several if few of the tenant's triggers have work."""
        try:
            for name in names * max(1, _STEPS_MAX // len(names)):
                async with self._slots:
                    await self._step(tenant_number, name)
                await asyncio.sleep(0)
        except Exception as error:  # An escaping error would stop the whole member.
            self._member.jobs.note_error("publish_events", error)
            await asyncio.sleep(_RETRY_S)
        self._busy_tenants.remove(tenant_number)

    async def _step(self, tenant_number: int, name: str) -> None:
        member = self._member
        with member.machine.view() as view:
            trigger = triggers.find_trigger(view.reader, tenant_number, name)
            if trigger is None or not has_work(view.reader, trigger, member.clock.unix_ms()):
                return
            weight = view.tenant_of_number(tenant_number).qos.weight or WEIGHT_DEFAULT
        if trigger.id in self._paused_until_s or not member.host.role_status.leads:
            return
        try:
            async with member.scheduler.turn(tenant_number, weight, _STEP_OPERATIONS, _TURN_S):
                if (events_command := self._next_events(tenant_number, name)) is None:
                    return
                command = records.Command(publish_events=events_command)
                if not (await member.proposer.propose(command)).HasField("trigger"):
                    events = command.publish_events.progress.events - trigger.progress.events
                    self.counts["trigger_events"] += max(0, events)
                    return
        except HoldfastError:
            pass  # If the cause persists, the trigger's status shows it to its owner.
        # Tenants control the input here, and a bug that it triggers must not crash each leader.
        except Exception:
            _LOG.exception("a trigger failed unexpectedly", tenant=tenant_number, trigger=name)
        self.counts["trigger_failures"] += 1
        self._paused_until_s[trigger.id] = time.monotonic() + _RETRY_S

    def _next_events(self, tenant_number: int, name: str) -> records.PublishEvents | None:
        """Returns the command for a trigger's next step, or None if it waits for its function."""
        member, now_ms = self._member, self._member.clock.unix_ms()
        check_store_room(member)
        with member.machine.view() as view:
            trigger = triggers.get_trigger(view.reader, tenant_number, name)
            topic = triggers.target_of(view.reader, trigger, now_ms)
            step = Step(view.reader, trigger, now_ms)
        if step.waits_since_ms is not None and step.progress == trigger.progress:
            pause_s = min(max((now_ms - step.waits_since_ms) / 8000, _POLL_S), _WAIT_S_MAX)
            self._paused_until_s[trigger.id] = time.monotonic() + pause_s
            return None
        command = records.PublishEvents(
            tenant_number=tenant_number,
            name=name,
            id=trigger.id,
            revision=trigger.revision,
            progress=step.progress,
            topic_id=topic.id,
            grace_ms=member.config.volumes.gc_grace_s * 1000,
        )
        partitions: dict[int, list[Record]] = defaultdict(list)
        for key, value in step.events:
            record = Record(value, key, (CONTENT_TYPE,), now_ms)
            partitions[partition_for(key, topic.partitions)].append(record)
        for partition, events in partitions.items():
            for data in _batches(events, topic.max_batch_bytes):
                command.batches.add(partition=partition, data=data)
        return command


def _batches(events: list[Record], bytes_max: int) -> list[bytes]:
    data, half = encode_batch(events), len(events) // 2
    if len(data) <= bytes_max or not half:
        return [data]
    return _batches(events[:half], bytes_max) + _batches(events[half:], bytes_max)
