"""The cluster's time at one member: its boot clock plus an offset that no single clock can move.

The boot clock (CLOCK_BOOTTIME) is slewed by NTP and runs during a suspend, but is never set. Every
time in this module is an offset from it, so that readings of different ages can be compared.
"""

from __future__ import annotations

import json
import zlib
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from fractions import Fraction
from pathlib import Path
from typing import NamedTuple

import structlog

from holdfast_kvstore.errors import FailedPrecondition, Unavailable
from holdfast_kvstore.policies import TIMES
from holdfast_metanode.clock import MachineClock

_LOG = structlog.get_logger("clock")
JUMP_MS = TIMES.credential_skew_s * 1000
"""Clocks agree if they are at most this far apart. A larger change of the time is a jump."""
_PRECISION_MS = 2_000
"""The precision of another process's reading, which may be in whole seconds and is delayed."""
_NOISE_MS, _ROUNDING_MS = 100, 1
"""Smaller differences are ignored: the first for a remote clock, the second for the local one."""
_READING_LIFE_MS = 10_000
_SHORT_HOLD_MS, _LONG_HOLD_MS = 2_000, 30_000
"""For how long clocks must agree on a jump before it is made."""
_OWN = "this metadata node"


class _Reading(NamedTuple):
    offset_ms: int
    boot_id: str
    at_ms: int


class ClusterClock:
    """A `Clock`. Any thread may read it, and only the event loop changes it.

    Args:
        machine: This machine's clocks.
        path: The file that keeps the offset while the machine stays up.
        pause_ms: For how long nothing is deleted after a jump forward.
    """

    def __init__(self, machine: MachineClock, path: Path, pause_ms: int) -> None:
        self.machine = machine
        self.monotonic_ms = machine.monotonic_ms
        self.has_history = False
        """Whether the member has a Raft log. The log's latest time is unknown until the replay."""
        self._path = path
        self._pause_ms = pause_ms
        self._readings: dict[str, _Reading] = {}
        self._offset_ms: int | None = None
        """None until the time is known in this boot."""
        self._deletes_from_ms = 0
        self._state_ms = 0
        self._proposed: tuple[int, int] | None = None
        """A pending jump: the new offset that most clocks agree on, and when they first agreed."""
        self._has_agreed = False
        """Whether this process has seen most clocks agree with the cluster's time."""
        with suppress(OSError, ValueError, TypeError):
            *content, checksum = json.loads(path.read_text())
            boot_id, offset_ms, deletes_from_ms = content
            if boot_id == machine.boot_id and checksum == _checksum(content):
                self._offset_ms, self._deletes_from_ms = int(offset_ms), int(deletes_from_ms)

    def unix_ms(self) -> int:
        """Returns the cluster's time. While a jump is pending, it returns the later of the times
        before and after the jump, so that nothing with an expiry time, such as a key, is valid for
        too long."""
        offset_ms, proposed = self._offset_ms, self._proposed
        if offset_ms is None:
            return max(self.machine.unix_ms(), self._state_ms)
        return self.machine.boot_ms() + max(offset_ms, proposed[0] if proposed else offset_ms)

    def plausible_ms(self, claimed_ms: int) -> int:
        """Returns the cluster's or the machine's time, whichever is closest to `claimed_ms`."""
        times = [self.unix_ms(), self.machine.unix_ms()]
        if self._offset_ms is not None:
            times.append(self.machine.boot_ms() + self._offset_ms)
        return min(times, key=lambda each: abs(each - claimed_ms))

    @property
    def is_set(self) -> bool:
        """Whether the time has been known since the machine booted."""
        return self._offset_ms is not None

    @property
    def is_in_doubt(self) -> bool:
        """Whether the cluster's time is unknown, or may be about to jump forward."""
        offset_ms, proposed = self._offset_ms, self._proposed
        return offset_ms is None or (proposed is not None and proposed[0] > offset_ms + JUMP_MS)

    @property
    def state_ahead_ms(self) -> int:
        """How far the last command's time is ahead of this clock, or 0 if within `JUMP_MS`."""
        ahead_ms = self._state_ms - self.unix_ms()
        return ahead_ms if ahead_ms > JUMP_MS else 0

    @property
    def may_delete(self) -> bool:
        """Whether the cluster's time is reliable enough to delete expired data."""
        is_paused = self.machine.boot_ms() < self._deletes_from_ms
        return self.is_set and not (is_paused or self._proposed or self.state_ahead_ms)

    def require_certain(self) -> None:
        """Raises Unavailable while the time is in doubt."""
        if self.is_in_doubt:
            raise Unavailable(
                "this metadata node waits until the cluster's clocks agree on the time: try again, "
                "or see `holdfast status`"
            )

    def skews_ms(self) -> dict[str, int]:
        """Returns how far each recently reported clock is ahead of the cluster's time."""
        offset_ms = self.unix_ms() - self.machine.boot_ms()
        return {name: each.offset_ms - offset_ms for name, each in self._fresh().items()}

    def hear(self, name: str, boot_id: str, unix_ms: int) -> None:
        """Notes the time of day of a member or a data node, for the next `review`."""
        now_ms = self.machine.boot_ms()
        self._readings[name] = _Reading(unix_ms - now_ms, boot_id, now_ms)

    def note_state(self, state_ms: int) -> None:
        self._state_ms = state_ms

    def follow(self, unix_ms: int) -> None:
        """Takes the time from a source that is trusted, such as the leader."""
        self._has_agreed = True
        self._move_to(unix_ms - self.machine.boot_ms())

    def confirm(self, operator_ms: int) -> None:
        """Accepts the time that an operator confirms, and unpauses. Raises FailedPrecondition."""
        unix_ms = self.plausible_ms(operator_ms)
        if abs(unix_ms - operator_ms) > JUMP_MS:
            raise FailedPrecondition(
                "the time to confirm is neither the cluster's nor that of the leader's machine: "
                "correct the clock of the leader's machine first"
            )
        self.follow(unix_ms)
        self._deletes_from_ms = 0
        self._save()

    def review(self, clocks: int) -> None:
        """Moves the time toward the median of the machines' clocks. `clocks` is the number of
        members and data nodes in the cluster, including those that have not reported."""
        self._readings = readings = self._fresh()
        now_ms, own_ms = self.machine.boot_ms(), readings[_OWN].offset_ms
        held_ms = own_ms if self._offset_ms is None else self._offset_ms
        low_ms, high_ms = _medians(readings.values())
        if self._offset_ms is None and high_ms - low_ms > JUMP_MS:
            self._proposed = None  # The clocks are split evenly, and nothing breaks the tie.
            return
        target_ms = min(max(held_ms, low_ms), high_ms)
        # Remote readings are imprecise. So if this machine's clock or the current cluster time is
        # close to the target, use that instead.
        target_ms = next(
            each for each in (own_ms, held_ms, target_ms) if abs(each - target_ms) <= _PRECISION_MS
        )
        has_quorum = 2 * len(readings) > clocks
        # A small change is made at once, except for a step back of more than `_PRECISION_MS`. Such
        # a step may come from a delayed reading, so it is treated as a jump.
        if self.is_set and -_PRECISION_MS <= target_ms - held_ms <= JUMP_MS:
            self._has_agreed |= has_quorum
            # This process may have been paused between reading its two clocks.
            own_noise_ms = _ROUNDING_MS + now_ms - readings[_OWN].at_ms
            noise_ms = own_noise_ms if target_ms == own_ms else _NOISE_MS
            self._move_to(target_ms if has_quorum else held_ms, noise_ms)
            return
        if self._proposed is None or abs(self._proposed[0] - target_ms) > JUMP_MS:
            self._proposed = target_ms, now_ms
        since_ms = self._proposed[1]
        self._proposed = target_ms, since_ms
        hold_ms = self._hold_ms(target_ms, clocks)
        if hold_ms is not None and now_ms - since_ms >= hold_ms:
            self.follow(now_ms + target_ms)

    def _hold_ms(self, target_ms: int, clocks: int) -> int | None:
        """Returns how long the clocks must agree on a jump, or None if too few have reported."""
        readings = self._readings.values()
        agreeing = [each for each in readings if abs(each.offset_ms - target_ms) <= JUMP_MS]
        if not self.is_set and len(agreeing) >= clocks:
            return 0
        if 2 * len(readings) <= clocks:
            return None if self.is_set else _LONG_HOLD_MS
        is_one_machine = len({each.boot_id for each in agreeing}) == 1
        return _LONG_HOLD_MS if is_one_machine and self._has_agreed else _SHORT_HOLD_MS

    def _fresh(self) -> dict[str, _Reading]:
        now_ms = self.machine.boot_ms()
        own = _Reading(self.machine.unix_ms() - now_ms, self.machine.boot_id, now_ms)
        oldest_ms = now_ms - _READING_LIFE_MS
        heard = {name: it for name, it in self._readings.items() if it.at_ms > oldest_ms}
        return heard | {_OWN: own}

    def _move_to(self, offset_ms: int, noise_ms: int = _NOISE_MS) -> None:
        now_ms, old_ms = self.machine.boot_ms(), self._offset_ms
        if old_ms is None or abs(offset_ms - old_ms) > noise_ms:
            may_have_jumped = old_ms is None and self.has_history and not self._state_ms
            if old_ms is None:
                old_ms = self._state_ms - now_ms if self._state_ms else offset_ms
            if may_have_jumped or offset_ms - old_ms > JUMP_MS:
                self._deletes_from_ms = now_ms + self._pause_ms
            if abs(offset_ms - old_ms) > JUMP_MS:
                _LOG.info("the cluster's time has jumped", seconds=(offset_ms - old_ms) // 1000)
            self._offset_ms = offset_ms
            self._save()
        self._proposed = None

    def _save(self) -> None:
        """Writes the offset to its file, without a sync, since it is useless after a reboot."""
        partial = self._path.with_suffix(".partial")
        content = [self.machine.boot_id, self._offset_ms, self._deletes_from_ms]
        try:
            partial.write_text(json.dumps([*content, _checksum(content)]))
            partial.rename(self._path)
        except OSError as error:
            _LOG.warning("failed to store the cluster's time", error=str(error))


def _checksum(content: object) -> int:
    return zlib.crc32(json.dumps(content).encode())


def _medians(readings: Iterable[_Reading]) -> tuple[int, int]:
    """Returns the lower and the upper median. The processes of a machine share its one vote."""
    ordered = sorted(readings)
    processes = Counter(each.boot_id for each in ordered)
    half, votes, middle = Fraction(len(processes), 2), Fraction(), []
    for each in ordered:
        votes += Fraction(1, processes[each.boot_id])
        if votes >= half:
            middle.append(each.offset_ms)
        if votes > half:
            break
    return middle[0], middle[-1]
