"""Assigns the kernel's requests to threads, and abandons those whose caller has been killed.

A reader is a thread that reads requests from the kernel, and usually serves them itself.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from threading import Condition, Event, Lock
from time import monotonic, sleep

from holdfast_gateways.fuse.processes import is_killed
from holdfast_gateways.fuse.tree import Node, Tree
from holdfast_native import FuseRequest

READERS = 16
_WATCH_S = 0.01
"""How often a reader on standby checks whether it is needed."""
_SHARED_S = 0.03
"""After a request has waited for the cluster, all reader threads stay active for this long."""
_IDLE_S = 0.05
_WAITING_MAX = 256
"""The most overflow threads, which serve requests while all readers but one are busy."""
_SLOW_S = 0.5
_ORDER_S = 1_800.0
"""The longest wait for an abandoned request. It exceeds the time that any request takes."""


@dataclass(slots=True)
class Open:
    """A request that has no reply yet."""

    request: FuseRequest
    operation: str
    node: Node
    began_at_s: float
    ended: Event | None = None
    """Only for an abandoned request: an event that is set when its handler has returned."""


class Requests:
    """The requests in progress.

    A killed process can exit only once its request has a reply. Such a request is therefore
    abandoned: the mount answers it at once, while its handler keeps running.
    """

    def __init__(self, tree: Tree, count_calls: Callable[[], int]) -> None:
        self._count_calls = count_calls
        self._tree = tree
        self._lock = Lock()
        self._busy_readers = 0
        self._standby_readers = 0
        self._watching = Lock()
        self._began_at_s = self._shared_until_s = 0.0
        self._overflow = ThreadPoolExecutor(_WAITING_MAX, "holdfast-request")
        self._open: dict[int, Open] = {}
        self._abandoned: dict[int, Open] = {}
        self._overflowed: set[Future[None]] = set()
        self._pausing = Condition()
        self._is_paused = False
        self._paused_readers = 0

    def serve(self, opened: Open, serve: Callable[[], None]) -> None:
        """Calls `serve`, in an overflow thread if no other reader would be left to read."""
        with self._lock:
            self._open[opened.request.id] = opened
            is_inline = self._busy_readers < READERS - 1
            self._busy_readers += is_inline
            self._began_at_s = opened.began_at_s
        if not is_inline:
            self._overflowed.add(future := self._overflow.submit(serve))
            future.add_done_callback(self._overflowed.discard)
            return
        calls = self._count_calls()
        try:
            serve()
        finally:
            if opened.operation == "read" or calls != self._count_calls():
                self._shared_until_s = monotonic() + _SHARED_S
            with self._lock:
                self._busy_readers -= 1
                is_spare = self._busy_readers + self._standby_readers < READERS - 1
                is_spare &= opened.began_at_s > self._shared_until_s
                self._standby_readers += is_spare
        if is_spare:
            self._stand_by()
        if self._is_paused:
            self._wait_while_paused()

    def pause(self) -> None:
        """Makes each reader stop reading after it has served one more request."""
        self._is_paused = True

    def resume(self) -> None:
        with self._pausing:
            self._is_paused, self._paused_readers = False, 0
            self._pausing.notify_all()

    def is_paused(self) -> bool:
        """Returns whether no reader reads, and no request that was read is being served."""
        return self._paused_readers == READERS and not self._overflowed

    def _wait_while_paused(self) -> None:
        with self._pausing:
            if self._is_paused:
                self._paused_readers += 1
                # No timeout is needed: a handover has deadlines, and ends in `resume` or an exit.
                self._pausing.wait()

    def _stand_by(self) -> None:
        """Keeps this thread from reading while one reader can keep up with the requests.

        The kernel hands requests to the waiting readers in turn. That costs a third more than if a
        single reader took them all.
        """
        with self._watching:
            while (now_s := monotonic()) > self._shared_until_s:
                is_blocked = self._busy_readers + self._standby_readers == READERS
                if now_s - self._began_at_s > (_WATCH_S if is_blocked else _IDLE_S):
                    self._shared_until_s = now_s + _SHARED_S
                else:
                    sleep(_WATCH_S)
            with self._lock:
                self._standby_readers -= 1

    def take(self, request: FuseRequest) -> Open | None:
        """Claims the right to reply to a request, and returns None. If the request was abandoned,
        it is returned instead, and the caller must pass it to `end` without replying."""
        with self._lock:
            return None if self._open.pop(request.id, None) else self._abandoned[request.id]

    def end(self, abandoned: Open) -> None:
        with self._lock:
            del self._abandoned[abandoned.request.id]
        self._tree.release(abandoned.node, 1)
        assert abandoned.ended is not None, "it was abandoned"
        abandoned.ended.set()

    def wait_for_abandoned(self, request: FuseRequest, node: Node) -> None:
        """Waits for the node's earlier abandoned requests, so that a close comes after them."""
        for each in list(self._abandoned.values()):
            if each.node is node and each.request.id < request.id and each.ended is not None:
                each.ended.wait(_ORDER_S)

    def abandon_slow(self, is_needless: Callable[[Open], bool]) -> list[int]:
        """Abandons slow requests, and returns their ids.

        Those of killed processes fail with EINTR. Those for which `is_needless` is true succeed.
        """
        oldest_s, found = monotonic() - _SLOW_S, []
        for number, each in list(self._open.items()):
            if each.began_at_s > oldest_s:
                continue
            if not (has_failed := is_killed(each.request.pid)) and not is_needless(each):
                continue
            with self._tree.lock, self._lock:
                if self._open.pop(number, None) is None:
                    continue
                each.ended, self._abandoned[number] = Event(), each
                each.node.references += 1
            if has_failed:
                each.request.fail(errno.EINTR)
            else:
                each.request.reply(None)
            found.append(number)
        return found
