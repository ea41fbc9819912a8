"""Decides what an engine's keys are salted with after a reset or a change of weights."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable

from holdfast.engines.vllm.step import Report

NONCE_BYTES = 16
"""An adapter's digest has 32: the length of a salt tells which of the two it contains."""
_DIGEST_S = 300.0


class Generation:
    """A generation begins with a random nonce that nobody shares. The nonce becomes a digest of
    the weights in the workers' memory, which replicas share, once the engine's own prefix cache
    cannot hold blocks of earlier weights: those would be stored under the new name."""

    def __init__(
        self, workers: int, clock: Callable[[], float], *, shares: bool, prefix_caching: bool
    ) -> None:
        """shares: whether digests are taken. prefix_caching: whether the engine reuses blocks."""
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
        """Starts a generation. first_step: the first step that ran with the present weights."""
        self.nonce = secrets.token_bytes(NONCE_BYTES)
        self._private = True
        self._asked = None
        stale = self._first_use is not None and self._first_use < first_step
        self._wanted = self._shares and not (stale and self._prefix_caching)

    def used(self, step: int) -> None:
        """Step number `step` may add blocks to the engine's prefix cache."""
        if self._first_use is None:
            self._first_use = step

    def emptied(self) -> None:
        """The engine emptied its prefix cache, and no request has blocks."""
        self._first_use = None
        self._wanted = self._shares and self._private

    def delays(self, step: int) -> bool:
        """Whether a request must wait for the digests, which step number `step` then asks for.
        They are taken only for a request, because a sleeping engine has no weights to read."""
        if self._wanted and self._asked is None:
            self._asked, self._answers = (step, self._clock() + _DIGEST_S), []
        if self._asked is not None and self._clock() >= self._asked[1]:
            self._wanted, self._asked = False, None
        return self._wanted

    def asks_in(self, step: int) -> bool:
        """Whether the workers are to digest their weights in step number `step`."""
        return self._asked is not None and self._asked[0] == step

    def heard(self, report: Report) -> bool:
        """Takes the workers' digests. Returns whether the nonce changed."""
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
