"""Checks a history against the contract of durable spaces. Pure: no clock, cluster or file.

One call is before another only if it ended before the other began. An unacknowledged write may
take effect at any time, and may come and go, until a later acknowledged write supersedes it.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence

from tests.chaos.history import WRONG_BYTES, DiskLoss, Operation, SpaceSpec, Violation

DEADLINE_SLACK_S = 3.0
"""How late a call may return: its thread has to wait for a core on a loaded machine."""
ACKNOWLEDGED_MIN = 10
"""Acknowledged puts, gets and deletes, each, below which a space counts as not tested."""

Finding = tuple[str, str]
"""A rule and a message."""


def check_history(
    operations: Iterable[Operation],
    spaces: Iterable[SpaceSpec],
    disk_losses: Sequence[DiskLoss] = (),
    healed_s: float | None = None,
) -> list[Violation]:
    """Returns the first violation of each rule for each key.

    healed_s: when the cluster had healed for good; None if it never did.
    """
    fragile = {space.name for space in spaces if space.disk_losses_tolerated < 1}
    violations: list[Violation] = []
    for (space, key), calls in by_key(operations).items():
        found = list(_check_calls(calls, disk_losses if space in fragile else ()))
        if healed_s is not None:
            found += _check_healed([call for call in calls if call.start_s >= healed_s])
        first: dict[str, Violation] = {}
        for (rule, message), call in found:
            first.setdefault(rule, Violation(rule, message, space, key, call))
        violations += first.values()
    return violations


def check_progress(operations: Iterable[Operation], spaces: Iterable[SpaceSpec]) -> list[Violation]:
    """A cluster that acknowledges nothing breaks no other rule, so that is a violation itself."""
    counts = Counter((call.space, call.kind) for call in operations if call.acknowledged)
    return [
        Violation("no_progress", f"only {count} {kind}s were acknowledged", space.name)
        for space in spaces
        for kind in ("put", "get", "delete")
        if (count := counts[space.name, kind]) < ACKNOWLEDGED_MIN
    ]


def by_key(operations: Iterable[Operation]) -> dict[tuple[str, str], list[Operation]]:
    """The operations of each space and key, in the order of their start."""
    keys = defaultdict(list)
    for call in sorted(operations, key=lambda call: call.start_s):
        keys[call.space, call.key].append(call)
    return keys


class _PossibleStates:
    """What a key may hold at some moment of one call, given the writes of the key."""

    def __init__(
        self, call: Operation, writes: Sequence[Operation], losses: Sequence[DiskLoss]
    ) -> None:
        begun = [write for write in writes if write.start_s <= call.end_s and write is not call]
        self._puts = [write for write in begun if write.kind == "put"]
        self._deletes = [write for write in begun if write.kind == "delete"]
        lost_s = max((it.end_s for it in losses if it.start_s <= call.end_s), default=-math.inf)
        # A write that a destroyed disk may have taken along counts as unacknowledged.
        self.promises = [write for write in begun if write.acknowledged and write.start_s > lost_s]
        self._settled = [write for write in self.promises if write.end_s < call.start_s]
        deleted_s = max((delete.end_s for delete in self._deletes), default=-math.inf)
        self.standing = [
            put for put in self._settled if put.kind == "put" and put.start_s > deleted_s
        ]
        """Puts that were acknowledged before the call, and that no delete can have followed."""

    def why_not(self, value: int | None) -> Finding | None:
        """Returns why the key cannot hold `value`, or None if it can."""
        puts = [put for put in self._puts if put.value == value]
        if not puts:
            return "wrong_bytes", f"v{value} was not put before"
        for put in self.standing:
            if put.value != value:
                return "other_value", f"v{value} was read, but {_told(put)} still stands"
        put_s = max(put.end_s for put in puts)
        for write in reversed(self._settled):
            if write.start_s > put_s:
                rule = "deleted_value" if write.kind == "delete" else "other_value"
                return rule, f"v{value} was read, but {_told(write)} followed every put of it"
        return None

    def values(self) -> set[int | None]:
        """Every value that the key may hold."""
        return {value for value in {put.value for put in self._puts} if not self.why_not(value)}

    def delete_fits_between(self, first: Operation, second: Operation) -> bool:
        """Whether the order `first`, a delete, `second` agrees with the times."""
        return first.start_s <= second.end_s and any(
            delete.end_s >= first.start_s and delete.start_s <= second.end_s
            for delete in self._deletes
        )


def _told(write: Operation) -> str:
    what = "the delete" if write.kind == "delete" else f"the put of v{write.value}"
    return f"{what} that was acknowledged at {write.end_s:.3f} s"


def _check_calls(
    calls: Sequence[Operation], losses: Sequence[DiskLoss]
) -> Iterator[tuple[Finding, Operation]]:
    writes = [call for call in calls if call.kind in ("put", "delete")]
    for call in calls:
        took_s = call.end_s - call.start_s
        if took_s > call.deadline_s + DEADLINE_SLACK_S:
            message = f"a {call.kind} took {took_s:.1f} s with a deadline of {call.deadline_s:g} s"
            yield ("deadline", message), call
        if call.kind == "delete" or not (call.acknowledged or call.status == "REFUSED"):
            continue
        check = _check_put if call.kind == "put" else _check_read
        if finding := check(call, _PossibleStates(call, writes, losses)):
            yield finding, call


def _check_read(read: Operation, states: _PossibleStates) -> Finding | None:
    if read.status == "MISS" and states.standing:
        return "lost_put", f"{read.kind} missed, but {_told(states.standing[-1])} still stands"
    if read.status != "HIT":
        return None
    if read.kind == "exists":
        # Two standing puts of different values are reported at the second of them.
        if states.standing or states.values():
            return None
        return "deleted_value", "exists hit, but no value can be stored"
    if read.value == WRONG_BYTES:
        return "wrong_bytes", "get returned bytes that are no value of this key"
    return states.why_not(read.value)


def _check_put(put: Operation, states: _PossibleStates) -> Finding | None:
    if put.status == "REFUSED":
        if states.values() - {put.value} or any(it.value != put.value for it in states.standing):
            return None
        return "wrongly_refused", f"v{put.value} was refused, but no other value can be stored"
    for other in states.promises:
        # Each pair is judged at the put that ended last, when all deletes that matter have begun.
        if other.kind != "put" or other.value == put.value or other.end_s > put.end_s:
            continue
        if not (states.delete_fits_between(other, put) or states.delete_fits_between(put, other)):
            return "not_refused", f"v{put.value} was acknowledged, but {_told(other)} still stands"
    return None


def _check_healed(calls: Sequence[Operation]) -> Iterator[tuple[Finding, Operation]]:
    """The calls after healing are reads by every client, then a delete and a put of new bytes."""
    written_s = min((it.start_s for it in calls if it.kind in ("put", "delete")), default=math.inf)
    reads = [call for call in calls if call.end_s <= written_s and call.acknowledged]
    values = {read.value for read in reads if read.kind == "get"}
    if len(values) > 1 or len({read.status for read in reads}) > 1:
        yield ("disagreement", "the reads of the healed cluster do not agree"), reads[-1]
    last_attempts = {(call.client, call.kind, call.start_s < written_s): call for call in calls}
    for call in last_attempts.values():
        if not call.acknowledged:
            yield ("unusable", f"a {call.kind} on the healed cluster ended {call.status}"), call
