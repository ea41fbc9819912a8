"""Makes a fork wait until no other thread is in code that would leave the child unusable."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Condition

_ENTRY_FACTOR = 5
"""A thread waits for a fork to finish for up to this multiple of `fork_s_max`. The fork itself
waits at most `fork_s_max`, so it normally finishes before the thread stops waiting."""


class ForkGate:
    """Keeps forks and `inside` blocks from overlapping: each waits for the other. Thread-safe.

    A fork waits for at most `fork_s_max` seconds.
    """

    def __init__(self, fork_s_max: float) -> None:
        self._fork_s_max = fork_s_max
        self._changed = Condition()
        self._inside: dict[int, int] = {}
        self._forker: int | None = None

    def register(self) -> None:
        """Applies the gate to all later forks of this process."""
        os.register_at_fork(
            before=self.before_fork,
            after_in_parent=self.after_fork_in_parent,
            after_in_child=self.after_fork_in_child,
        )

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Marks the block as unsafe for a fork. Unless nested, it waits for a fork in progress."""
        me = threading.get_ident()
        with self._changed:
            self._changed.wait_for(
                lambda: self._forker in (None, me) or me in self._inside,
                _ENTRY_FACTOR * self._fork_s_max,
            )
            self._inside[me] = self._inside.get(me, 0) + 1
        try:
            yield
        finally:
            with self._changed:
                self._inside[me] -= 1
                if not self._inside[me]:
                    del self._inside[me]
                self._changed.notify_all()

    def before_fork(self) -> None:
        """Blocks new entries, and waits a limited time for threads to leave."""
        me = threading.get_ident()
        until_s = time.monotonic() + self._fork_s_max
        with self._changed:
            self._changed.wait_for(lambda: self._forker is None, self._fork_s_max)
            self._forker = me
            self._changed.wait_for(
                lambda: not self._inside.keys() - {me}, until_s - time.monotonic()
            )

    def after_fork_in_parent(self) -> None:
        with self._changed:
            self._forker = None
            self._changed.notify_all()

    def after_fork_in_child(self) -> None:
        """Resets the state, because the child has no thread that would release the locks."""
        self._changed = Condition()
        self._inside = {}
        self._forker = None
