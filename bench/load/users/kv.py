"""Users of the Python library, which get KV blocks over TCP."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass

import gevent

import holdfast
from bench.bed import keys
from bench.load.job import BLOCKS, BULK_BYTES, SMALL_BYTES, Outcome, Step
from bench.load.users.base import JOB, TenantUser

_OPEN_LOOP_TICK_S = 0.002


def _open(name: str) -> holdfast.Space:
    tenant = JOB.tenant
    cluster = holdfast.connect(tenant.address, tenant=tenant.name, key=tenant.key, transport="tcp")
    return cluster.space(name)


def _outcome(result: holdfast.GetResult) -> Outcome:
    if result.all_hit:
        return Outcome.SERVED
    is_busy = result.hits + result.count_of(holdfast.Status.BUSY) == len(result)
    return Outcome.BUSY if is_busy else Outcome.FAILED


class SmallGets(TenantUser):
    """Gets one block of 64 KiB at a time."""

    def prepare(self) -> None:
        self._space = _open("small")
        self._target = self._space.allocate(SMALL_BYTES).blocks()
        self._keys, self._count = keys(0, BLOCKS), 0
        self._space.get(self._keys[:1], self._target)

    def run_step(self, step: Step) -> None:
        self._count += 1
        key = self._keys[self._count % step.blocks :][:1]
        began_s = time.monotonic()
        result = self._space.get(key, self._target, deadline=JOB.deadline_s)
        self.record("get 64 KiB", began_s, SMALL_BYTES, _outcome(result))
        gevent.sleep(JOB.pause_s)


@dataclass(frozen=True, slots=True)
class _Get:
    pending: holdfast.Pending[holdfast.GetResult]
    buffer: holdfast.Segments
    began_s: float


class BulkGets(TenantUser):
    """Keeps many gets of several 1 MiB blocks in flight."""

    def prepare(self) -> None:
        self._space = _open("bulk")
        self._get_bytes = JOB.keys_per_get * BULK_BYTES
        regions = [self._space.allocate(self._get_bytes) for _ in range(JOB.buffers)]
        self._free = deque(region.blocks() for region in regions)
        self._keys, self._next_key = keys(0, BLOCKS), 0
        self._gets: deque[_Get] = deque()
        self._served, self._peak_per_s, self._due_s = 0, 0.0, 0.0
        for buffer in self._free:  # The first write to memory is slow.
            self._space.get(self._keys[: JOB.keys_per_get], buffer)

    def run_step(self, step: Step) -> None:
        if step.mode == "closed":
            while len(self._gets) < JOB.depth:
                self._start(step)
            self._gets[0].pending.result()
        else:
            self._due_s = self._due_s or time.monotonic()
            while self._due_s <= time.monotonic():
                self._due_s += 1 / (JOB.overload * self._peak_per_s)
                self._start(step)
        for get in [get for get in self._gets if get.pending.done()]:
            self._finish(get)
        gevent.sleep(_OPEN_LOOP_TICK_S if step.mode == "open" else 0)

    def end_step(self, step: Step) -> None:
        if step.mode == "closed":
            self._peak_per_s = self._served / step.seconds
        while self._gets:
            self._finish(self._gets[0])
        self._served, self._due_s = 0, 0.0

    def _start(self, step: Step) -> None:
        if not self._free:
            self.record("no free buffer", time.monotonic(), 0, Outcome.FAILED)
            return
        first, self._next_key = self._next_key, self._next_key + JOB.keys_per_get
        wanted = self._keys[[number % step.blocks for number in range(first, self._next_key)]]
        buffer, began_s = self._free.popleft(), time.monotonic()
        pending = self._space.futures.get(wanted, buffer, deadline=JOB.deadline_s)
        self._gets.append(_Get(pending, buffer, began_s))

    def _finish(self, get: _Get) -> None:
        outcome = _outcome(get.pending.result())
        self._served += outcome is Outcome.SERVED
        self._gets.remove(get)
        self._free.append(get.buffer)
        self.record(f"get {JOB.keys_per_get} MiB", get.began_s, self._get_bytes, outcome)
