"""An operator who spoils one disk at a time, mostly while another member is in maintenance.

Then the power fails, and the members boot in any order. All of this is within the promised
redundancy, so the invariants of the simulation must hold.
"""

from __future__ import annotations

from collections import Counter
from functools import partial

from tests.simulation.disk import Disk

_CALM_MS = 2_000
"""An image is old once the other members have run beside its member for this long."""
_POLL_MS = 100


class Operator:
    """Each mistake is a generator that yields the milliseconds until it goes on."""

    def __init__(self, cluster, end_ms):
        self._cluster, self._world, self._end_ms = cluster, cluster.world, end_ms
        self._draw = cluster.world.random
        self.mistakes = Counter()
        self.is_busy = False
        self.wants_calm = False
        """No other fault may begin."""
        self._continue(self._work())

    def _continue(self, steps):
        if (delay_ms := next(steps, None)) is not None:
            self._world.after(delay_ms, partial(self._continue, steps))

    def _work(self):
        while True:
            yield self._draw.randint(0, 2_000)
            while self._world.now_ms < self._end_ms and not self._cluster.is_whole():
                yield _POLL_MS
            if self._world.now_ms >= self._end_ms:
                return
            self.is_busy = True
            kind = self._draw.choice(("empty", "empty", "fill", "swap", "old_image"))
            yield from self._make(kind, *self._draw.sample(self._cluster.voters(), 2))
            self.is_busy = False

    def _make(self, kind, victim, other):
        draw, image = self._draw, None
        if kind == "old_image":
            image = victim.disk.image()
            if not (yield from self._let_age(victim, image)):
                return
        self.mistakes[kind] += 1
        if draw.random() < 0.8:
            other.is_switched_off = True
            other.crash()
        yield draw.randint(200, 2_500)
        if kind == "fill":
            victim.disk.is_full = True
            yield draw.randint(0, 1_000)
        self._cut_power()
        if kind == "empty":
            victim.disk = Disk(victim.id)
        elif kind == "old_image":
            victim.disk = image
        elif kind == "swap":
            victim.disk, other.disk = other.disk, victim.disk
        yield from self._boot()
        if kind == "swap":
            victim.disk, other.disk = other.disk, victim.disk
        victim.disk.is_full = False
        victim.start()
        other.start()
        # One disk at a time: the member must have heard from the others, or replaced its log.
        while self._world.now_ms < self._end_ms and not self._cluster.has_healed(victim):
            yield _POLL_MS

    def _let_age(self, victim, image):
        """Returns whether every voter was running while the victim got beyond its image."""
        cluster, self.wants_calm = self._cluster, True
        for _ in range(3):
            cluster.calm()
            yield _CALM_MS
            if cluster.leading() and _applied(victim) > image.log.last_index:
                break
        is_beyond = _applied(victim) > image.log.last_index
        cluster.calm()
        yield _CALM_MS // 2
        self.wants_calm = False
        return is_beyond and self._world.now_ms < self._end_ms

    def _cut_power(self):
        for member in self._cluster.members:
            member.is_switched_off = True
            member.crash()

    def _boot(self):
        members = self._cluster.members
        for member in self._draw.sample(members, len(members)):
            member.is_switched_off = False
            member.start()
            yield self._draw.choice((0, 0, 100, 2_000))


def _applied(member):
    return member.machine.applied().index if member.running else 0
