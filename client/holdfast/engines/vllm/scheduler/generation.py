"""Decides what an engine's keys are salted with after a reset or a change of weights."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable

from holdfast.engines.vllm.step import Report

NONCE_BYTES = 16
"""The size of a nonce. It differs from an adapter digest's, so the two cannot be confused."""
_DIGEST_S = 300.0


class Generation:
    """The key salt for the engine's current weights.

    After a change of weights, the salt is a random nonce, so no other engine shares its blocks.
    Later it becomes a digest of the weights, which is equal on all replicas. The switch waits until
    the prefix cache has no blocks of earlier weights, which would otherwise be saved under the new
    salt.
    """

    def __init__(
        self, workers: int, clock: Callable[[], float], *, shares: bool, prefix_caching: bool
    ) -> None:
        """`shares` enables digests. `prefix_caching` says whether the engine reuses its blocks."""
        self.nonce = b""
        self._workers = workers
        self._clock = clock
        self._shares = shares
        self._prefix_caching = prefix_caching
        self._first_use: int | None = None
        """The first step that may have filled the engine's prefix cache since it was emptied."""
        self._private = False
        self._wanted = False
        self._asked: tuple[int, float] | None = None
        """The step that asks the workers for their digests, and the deadline."""
        self._answers: list[bytes | None] = []

    def renew(self, first_step: int) -> None:
        """Starts a generation with a new nonce. `first_step` is the first with the new weights."""
        self.nonce = secrets.token_bytes(NONCE_BYTES)
        self._private = True
        self._asked = None
        stale = self._first_use is not None and self._first_use < first_step
        self._wanted = self._shares and not (stale and self._prefix_caching)

    def used(self, step: int) -> None:
        """Records that `step` may add blocks to the engine's prefix cache."""
        if self._first_use is None:
            self._first_use = step

    def emptied(self) -> None:
        """Records that the engine's prefix cache is empty, and that no request has blocks."""
        self._first_use = None
        self._wanted = self._shares and self._private

    def delays(self, step: int) -> bool:
        """Returns whether a request must wait for the workers' digests, and schedules their
        computation for `step`. That waits for a request, because an idle engine may be asleep and
        have no weights in memory."""
        if self._wanted and self._asked is None:
            self._asked, self._answers = (step, self._clock() + _DIGEST_S), []
        if self._asked is not None and self._clock() >= self._asked[1]:
            self._wanted, self._asked = False, None
        return self._wanted

    def asks_in(self, step: int) -> bool:
        """Whether the workers are to digest their weights in step number `step`."""
        return self._asked is not None and self._asked[0] == step

    def heard(self, report: Report) -> bool:
        """Collects the workers' digests from a report, and returns whether the nonce changed."""
        if self._asked is None:
            return False
        self._answers += [digest for step, digest in report.digests if step == self._asked[0]]
        if len(self._answers) < self._workers:
            return False
        self._wanted, self._asked = False, None
        digests = sorted(filter(None, self._answers))
        if len(digests) != self._workers:
            return False
        self.nonce = hashlib.sha256(b"".join(digests)).digest()[:NONCE_BYTES]
        self._private = False
        return True
