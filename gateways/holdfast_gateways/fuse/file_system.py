"""Assembles the parts of a mount, and routes the kernel's requests to them."""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Any

import structlog

from holdfast.errors import HoldfastError, Unavailable
from holdfast_gateways.fuse.attributes import Attributes
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.follower import Follower
from holdfast_gateways.fuse.handover.inodes import restore_tree, save_tree
from holdfast_gateways.fuse.listings import Listings
from holdfast_gateways.fuse.locks import Locks
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.names import Names
from holdfast_gateways.fuse.processes import CALLER, is_another_process
from holdfast_gateways.fuse.protocol import DEFERRED, number_of
from holdfast_gateways.fuse.requests import Open, Requests
from holdfast_gateways.fuse.tree import Node
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_native import FuseRequest
from holdfast_proto import handover_pb2 as pb

_LOG = structlog.get_logger("mount")
_LOGGED = (errno.EIO, errno.EACCES, errno.EDQUOT, errno.ENOSPC)
"""The errors that are logged, because the errno alone does not explain them to the user."""
_BEFORE_WRITES = b"security.capability"
"""The kernel asks for this attribute before the first write to a file."""
_WITH_ENTRY = ("lookup", "mknod", "mkdir", "symlink", "link")
_READING = ("lookup", "getattr", "read", "readlink", "opendir", "readdirplus", "statfs", "flush")


class FileSystem:
    """Dispatches each request to the part of the mount that lists it in `OPERATIONS`.

    A handler gets the request, its node and its other arguments, and returns the reply.
    """

    OPERATIONS = "flush release"

    def __init__(
        self, mount: MountedVolume, lock_lease_s: float, metrics: GatewayMetrics | None
    ) -> None:
        self._metrics = metrics
        self._mount = mount
        self._tree = mount.tree
        self._requests = Requests(mount.tree, mount.posix.count_calls)
        self._files = files = Files(mount)
        attributes = Attributes(mount, files)
        names = Names(mount, files, attributes)
        self._listings = Listings(mount, attributes)
        self.follower = Follower(mount, files, self._listings.open_nodes)
        self._locks = Locks(mount, files, self.follower, lock_lease_s, self._answer)
        parts = (names, attributes, self._listings, files, self._locks, self)
        self._handlers: dict[str, Callable[..., object]] = {
            name: getattr(part, name) for part in parts for name in part.OPERATIONS.split()
        }

    def dispatch(
        self, operation: str, request: FuseRequest | None, arguments: tuple[Any, ...]
    ) -> None:
        if request is None:
            (self._locks.interrupt if operation == "interrupt" else self._forget)(*arguments)
            return
        if operation == "getxattr" and arguments[1] == _BEFORE_WRITES:
            request.fail(errno.EOPNOTSUPP)
            return
        node = self._tree.nodes[arguments[0]]
        serve = partial(self._handlers[operation], request, node, *arguments[1:])
        opened = Open(request, operation, node, monotonic())
        self._requests.serve(opened, partial(self._answer, request, operation, serve))

    def _forget(self, number: int, lookups: int) -> None:
        self._tree.release(node := self._tree.nodes[number], lookups)
        if node.references <= 0:
            self._mount.kernel.forget(node)

    def flush(self, request: FuseRequest, node: Node, handle: int, owner: int) -> None:
        """Serves a `close`, which also ends the `fcntl` locks of its process on the file."""
        self._requests.wait_for_abandoned(request, node)
        try:
            self._files.flush(handle)
        finally:
            self._locks.release_process(node, owner)

    def release(self, request: FuseRequest, node: Node, handle: int, _: int | None) -> None:
        """Serves the last close of an open file description, which also releases its locks."""
        self._requests.wait_for_abandoned(request, node)
        try:
            self._locks.release_handle(node, handle)
        finally:
            self._files.release(handle)

    def tick(self) -> None:
        """Runs the periodic work of the mount's parts. Call it a few times a second."""
        self._files.expire()
        self._mount.pins.expire()
        self._mount.kernel.repeat_expiries()
        for request_id in self._requests.abandon_slow(self._is_needless):
            self._locks.interrupt(request_id)

    def _is_needless(self, opened: Open) -> bool:
        """Returns whether this is a `flush` by a process that has not written the file.

        An example is a child that closes inherited descriptors. Such a process must not be blocked
        by an outage of the cluster, because it may be the command that ends the outage.
        """
        file = self._files.find(opened.node) if opened.operation == "flush" else None
        writers = file.writers() if file else set()
        return bool(writers) and is_another_process(opened.request.pid, writers)

    def close(self) -> None:
        """Commits what is left, and then releases the locks. Raises if changes are not durable."""
        try:
            self._files.commit_all()
            self._mount.posix.flush()
        finally:
            self._locks.close()
        self._mount.posix.close()
        try:
            self._mount.losses.report_at_end()
        except OSError as error:
            raise Unavailable(f"changes are lost ({error.strerror}): the log names them") from None

    def settle(self) -> None:
        """Commits the open files and releases the subtree leases, while requests continue. The
        mount takes no new leases until `resume`."""
        self._files.settle_all()
        self._mount.posix.close()

    def pause(self) -> None:
        """Asks the serving threads to stop at their next chance. See `Requests.pause`."""
        self._requests.pause()
        self._locks.pause()

    def is_paused(self) -> bool:
        """Returns whether all threads have stopped, and the mount holds no subtree lease."""
        is_leased = self._mount.posix.quiet_since_s() < inf
        return self._requests.is_paused() and self._locks.is_paused() and not is_leased

    def resume(self) -> None:
        """Ends `settle` and `pause`."""
        self._mount.posix.reopen()
        self._requests.resume()
        self._locks.resume()

    def save(self, state: pb.MountState, descriptors: list[int]) -> None:
        """Commits the open files of a paused mount, and saves the mount's state for a successor."""
        self._files.save(state, descriptors)  # Save files first: their commits change other state.
        save_tree(self._tree, state)
        self._listings.save(state)
        self._locks.save(state)
        self._mount.losses.save(state)

    def restore(self, state: pb.MountState, descriptors: list[int]) -> None:
        """Takes over the state of a predecessor. Requests for locks wait until `resume`."""
        restore_tree(self._tree, state)
        self._mount.kernel.doubt_inherited()
        self._files.restore(state, descriptors)
        self._listings.restore(state)
        self._locks.restore(state)
        self._locks.pause()
        self._mount.losses.restore(state)

    def _answer(self, request: FuseRequest, operation: str, serve: Callable[[], object]) -> None:
        began_s, number, value = monotonic(), 0, None
        CALLER.set(request.pid)
        try:
            if (value := serve()) is DEFERRED:
                return
        except (OSError, HoldfastError) as error:
            number = number_of(error)
            if number in _LOGGED and isinstance(error, HoldfastError):
                _LOG.warning("a request failed", operation=operation, error=str(error))
        except Exception:
            number = errno.EIO
            _LOG.exception("a request failed unexpectedly", operation=operation)
        if (abandoned := self._requests.take(request)) is not None:
            try:
                self._undo(abandoned, value)
            finally:
                self._requests.end(abandoned)
        elif number:
            request.fail(number)
        else:
            request.reply(value)
        if self._metrics is not None:
            seconds = None if operation in ("setlk", "flock") else monotonic() - began_s
            code = errno.errorcode[number] if number else "ok"
            self._metrics.observe(operation, code, seconds, is_fault=number == errno.EIO)

    def _undo(self, abandoned: Open, value: Any) -> None:
        """Releases the handles and lookup counts in a reply that the kernel will never get."""
        operation, entries = abandoned.operation, []
        # The kernel was told that this change failed, but the change may have been made.
        if operation not in _READING:
            self._mount.doubt_everything()
        if value is None:
            return
        if operation == "opendir":
            self._listings.releasedir(None, abandoned.node, value[0])
        elif operation in ("open", "create"):
            self._files.release(value[-2])
            entries = value[:-2]
        elif operation == "readdirplus":
            entries = [entry for raw, _, entry in value if raw not in (b".", b"..")]
        elif operation in _WITH_ENTRY:
            entries = [value]
        for stat, _, _ in entries:
            if stat[0]:
                self._tree.release(self._tree.nodes[stat[0]], 1)
