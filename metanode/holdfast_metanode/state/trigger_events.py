"""Derives a trigger's next events from the change log, the volume's files or the clock."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from copy import copy
from datetime import UTC, datetime
from itertools import islice
from typing import NamedTuple, TypeVar

from holdfast_kvstore.namespace.tree import DIRECTORY, Tree
from holdfast_kvstore.objects.limits import STORED_PATH_BYTES_MAX
from holdfast_kvstore.triggers import EVENT_TYPE_PREFIX, RESET_KINDS, next_tick_ms
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.change_log import (
    changes_after,
    count_changes,
    dropped_position,
)
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.listing import list_page
from holdfast_metanode.state.namespace.rows import Rows
from holdfast_metanode.state.streams import functions, topics
from holdfast_metanode.state.triggers import volume_of
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.triggers_pb2 import TriggerProgress, TriggerRecord, TriggerScan

_ROWS_MAX = 1000
_BYTES_MAX = 128 << 10
"""A step ends after this many rows or bytes, because Raft's messages share the event loop."""
_MISSED_TICKS_MAX = 100
_TREES, _CHANGES = 1, 2
"""Flags for two sorts of events: those about a whole tree, and those that create or change a path.

A tree's files are spread over all partitions, so a function gets events of one sort only when it
has finished those of the other. Deletes of files belong to neither, because deletes commute."""
_Source = TypeVar("_Source")


class Event(NamedTuple):
    """The key and the value of one record."""

    key: bytes
    value: bytes


def has_work(reader: Reader, trigger: TriggerRecord, now_ms: int) -> bool:
    """Returns whether a step would advance the trigger."""
    progress = trigger.progress
    if not trigger.volume_id:
        return progress.due_at_ms <= now_ms
    volume = volume_of(reader, trigger)
    is_behind = count_changes(volume, progress.position, volume.position) > 0
    return is_behind or progress.HasField("scan") or trigger.HasField("deleted_volume")


class Step:
    """The next `events` of a trigger, and its `progress` once they are published."""

    def __init__(self, reader: Reader, trigger: TriggerRecord, now_ms: int) -> None:
        self._reader, self._trigger, self._now_ms = reader, trigger, now_ms
        self._spec, self._nbytes = trigger.spec, 0
        self.events: list[Event] = []
        self.progress = TriggerProgress()
        self.progress.CopyFrom(trigger.progress)
        self.waits_since_ms: int | None = None
        """Set if the next events must wait for a function: when that function was last active."""
        topic = topics.find_topic(reader, trigger.tenant_number, trigger.spec.topic)
        is_ordered = rules_in(reader).holds_for_functions
        self._inbox = topic if topic and is_ordered and functions.is_inbox(topic) else None
        self._sorts = 0
        if not trigger.volume_id:
            self._tick()
        elif self.progress.HasField("scan"):
            self._in_order(self._scan, volume_of(reader, trigger))
        else:
            self._follow(volume_of(reader, trigger))
        self.progress.events += len(self.events)

    def _in_order(self, add: Callable[[_Source], None], source: _Source) -> bool:
        """Calls `add`. If its events could overtake earlier ones, undoes it and returns False."""
        before, count, self._sorts = copy(self.progress), len(self.events), 0
        add(source)
        if self._inbox is None or not self._sorts:
            return True
        if self._sorts | (before.unfinished or _CHANGES) == _TREES | _CHANGES:
            if not count:
                self.waits_since_ms = functions.busy_since_ms(self._reader, self._inbox)
            if count or self.waits_since_ms is not None:
                self.progress = before
                del self.events[count:]
                return False
        self.progress.unfinished = self._sorts
        return True

    def _tick(self) -> None:
        progress, schedule = self.progress, self._spec.schedule
        while progress.due_at_ms <= self._now_ms:
            self._add("schedule", self._trigger.name, progress.due_at_ms, {"schedule": schedule})
            is_last = len(self.events) == _MISSED_TICKS_MAX
            after_ms = self._now_ms if is_last else progress.due_at_ms
            progress.due_at_ms = next_tick_ms(schedule, after_ms)

    def _follow(self, volume: ns.VolumeRecord) -> None:
        if (position := self.progress.position) < dropped_position(volume):
            self._in_order(self._overflow, volume)
            return
        for change in islice(changes_after(self._reader, volume, position), _ROWS_MAX):
            is_added = self._in_order(self._pass, change)
            if not is_added or self._nbytes > _BYTES_MAX or self.progress.HasField("scan"):
                return

    def _overflow(self, volume: ns.VolumeRecord) -> None:
        self.progress.position = volume.position
        self.progress.overflows += 1
        self._add_change(ns.ChangeRecord(kind="overflow", time_ms=self._now_ms))

    def _pass(self, change: ns.ChangeRecord) -> None:
        self.progress.position = change.position
        for part in self._parts_of(change):
            self._add_change(part)

    def _parts_of(self, change: ns.ChangeRecord) -> Iterator[ns.ChangeRecord]:
        """Yields a change. A rename becomes a delete and a put, one for each path's partition."""
        if change.kind == "rename":
            yield ns.ChangeRecord(
                kind="delete",
                path=change.source,
                position=change.position,
                time_ms=change.time_ms,
                hops=change.hops,
            )
            if change.path.endswith("/"):
                self._start_scan(change.path, change.hops)
            change.kind = "put"
        if change.kind == "put" and change.path.endswith("/"):
            change.kind = "mkdir"
        yield change

    def _add_change(self, change: ns.ChangeRecord) -> None:
        """Adds the event of a change if the trigger selects it. The event never names a path
        outside the trigger's prefix, because the trigger's owner may not be allowed to see that
        path."""
        kind, path, prefix = change.kind, change.path, self._spec.prefix
        is_everything = kind in RESET_KINDS
        if is_everything:
            self._start_scan("", change.hops)
        if is_tree := is_everything or (kind == "delete" and path.endswith("/")):
            if prefix.startswith(path):
                path = prefix[: prefix.rfind("/") + 1]
            elif not path.startswith(prefix):
                return
        elif not (path.startswith(prefix) and path.endswith(self._spec.suffix)):
            return
        # A rollback or an overflow stands for unknown deletes, so a trigger for deletes gets it.
        if kind not in self._spec.kinds and not (is_everything and "delete" in self._spec.kinds):
            return
        self._sorts |= _TREES if is_tree else 0 if kind == "delete" else _CHANGES
        data: dict[str, object] = {"volume": self._spec.volume, "path": path}
        if change.etag:
            data.update(etag=change.etag, size=change.size)
        if change.position:
            data["position"] = change.position
        self._add(kind, path, change.time_ms, data, change.hops)

    def _start_scan(self, directory: str, hops: int) -> None:
        shorter, longer = sorted((directory, self._spec.prefix), key=len)
        if longer.startswith(shorter) and "put" in self._spec.kinds:
            self.progress.scan.SetInParent()
            self.progress.scan.CopyFrom(TriggerScan(prefix=longer, hops=hops))

    def _scan(self, volume: ns.VolumeRecord) -> None:
        """Publishes a page of the existing files. Later changes to them come from the change
        log."""
        scan, page = self.progress.scan, ns.OperationResult()
        if not self._trigger.HasField("deleted_volume"):
            tree = Tree(Rows(self._reader, stack_of(self._reader, volume.layer)), volume)
            query = ns.ReadOperation(path=scan.prefix, recursive=True, cursor=scan.cursor)
            list_page(tree, query, _ROWS_MAX // 2, page)
        for entry in page.entries:
            if entry.inode.kind != DIRECTORY and len(entry.path) <= STORED_PATH_BYTES_MAX:
                change = ns.ChangeRecord(kind="put", path=entry.path, time_ms=self._now_ms)
                change.etag, change.size = entry.inode.etag, entry.inode.size
                change.hops = scan.hops
                self._add_change(change)
            if self._nbytes > _BYTES_MAX:
                scan.cursor = entry.path.encode()
                return
        if page.HasField("cursor"):
            scan.cursor = page.cursor
        else:
            self.progress.ClearField("scan")

    def _add(self, kind: str, subject: str, time_ms: int, data: object, hops: int = 0) -> None:
        trigger = self._trigger
        time = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
        event = {
            "specversion": "1.0",
            "id": f"{trigger.id}.{trigger.revision}.{len(self.events)}",
            "source": f"/holdfast/triggers/{trigger.name}",
            "type": EVENT_TYPE_PREFIX + kind,
            "subject": subject or "/",
            "time": time.replace("+00:00", "Z"),
            "hops": min(hops, 2**31 - 1),
            "data": data,
        }
        value = json.dumps(event, ensure_ascii=False, separators=(",", ":")).encode()
        self.events.append(Event(subject.encode(), value))
        self._nbytes += len(value) + len(subject)
