"""Wakes watch streams when the cluster map or the data nodes' view changes."""

from __future__ import annotations

import asyncio

from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.commands.machine import StateMachine


class WatchNotifier:
    """Wakes watchers when the map or what data nodes are told of has changed.

    A watcher that is slow sees only the newest state: there is no queue that could grow.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._waiting: asyncio.Future[None] | None = None
        self._closed = False
        self._turn: asyncio.Future[None] | None = None
        self.version = 0
        """Of the newest view."""
        self.epoch = 0
        """Of the newest cluster map."""

    def refresh(self) -> None:
        """Wakes the watches after a change of state. Call it on the node's event loop."""
        with self._machine.view() as view:
            version, epoch = view.counters().view_version, view.epoch()
        if (version, epoch) != (self.version, self.epoch):
            self.version, self.epoch = version, epoch
            self._wake()

    def end_turn(self) -> None:
        """The Raft host may have applied entries of any kind."""
        if self._turn is not None:
            turn, self._turn = self._turn, None
            turn.set_result(None)

    async def next_turn(self, timeout_s: float) -> None:
        """Waits for `end_turn`, or until the time is up."""
        if self._turn is None:
            self._turn = asyncio.get_running_loop().create_future()
        await asyncio.wait([self._turn], timeout=timeout_s)

    def close(self) -> None:
        """Ends every watch."""
        self._closed = True
        self._wake()

    def _wake(self) -> None:
        if self._waiting is not None:
            waiting, self._waiting = self._waiting, None
            waiting.set_result(None)

    async def changed(self) -> None:
        """Waits for the next change. Raises Unavailable when the member stops."""
        if not self._closed:
            if self._waiting is None:
                self._waiting = asyncio.get_running_loop().create_future()
            # Shielded: one watcher that goes away must not cancel the others.
            await asyncio.shield(self._waiting)
        if self._closed:
            raise Unavailable("this metadata member is shutting down: watch another one")
