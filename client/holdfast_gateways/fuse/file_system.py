"""Puts the parts of a mount together, and routes the kernel's requests to them."""

from __future__ import annotations

import errno
from collections.abc import Callable
from time import monotonic
from typing import Any

import structlog

from holdfast.errors import HoldfastError
from holdfast_gateways.fuse.attributes import Attributes
from holdfast_gateways.fuse.files import Files
from holdfast_gateways.fuse.listings import Listings
from holdfast_gateways.fuse.locks import Locks
from holdfast_gateways.fuse.mounted import MountedVolume
from holdfast_gateways.fuse.names import Names
from holdfast_gateways.fuse.protocol import DEFERRED, number_of
from holdfast_gateways.fuse.tree import Node
from holdfast_gateways.runtime.metrics import GatewayMetrics
from holdfast_native import FuseRequest

_LOG = structlog.get_logger("mount")
_LOGGED = (errno.EIO, errno.EACCES, errno.EDQUOT, errno.ENOSPC)
"""The errors whose number does not tell the user enough."""


class FileSystem:
    """A handler gets the request, its node and its other arguments, and returns the reply.

    Each part of the mount names its handlers in `OPERATIONS`.
    """

    OPERATIONS = "flush release"

    def __init__(
        self, mount: MountedVolume, lock_lease_s: float, metrics: GatewayMetrics | None
    ) -> None:
        self._metrics = metrics
        self._tree = mount.tree
        self._retries = mount.retries
        self._files = files = Files(mount)
        self._locks = Locks(mount, files, lock_lease_s, self._answer)
        attributes = Attributes(mount, files)
        names = Names(mount, files, attributes)
        parts = (names, attributes, Listings(mount, attributes), files, self._locks, self)
        self._handlers: dict[str, Callable[..., object]] = {
            name: getattr(part, name) for part in parts for name in part.OPERATIONS.split()
        }

    def dispatch(
        self, operation: str, request: FuseRequest | None, arguments: tuple[Any, ...]
    ) -> None:
        """Serves one request of the kernel."""
        if operation == "interrupt":
            self._locks.interrupt(*arguments)
            return
        node = self._tree.nodes[arguments[0]]
        if request is None:
            self._tree.release(node, arguments[1])
        else:
            handler = self._handlers[operation]
            self._answer(request, operation, lambda: handler(request, node, *arguments[1:]))

    def flush(self, _: FuseRequest, node: Node, handle: int, owner: int) -> None:
        """Serves a `close`, which also ends the `fcntl` locks of its process on the file."""
        try:
            self._files.flush(handle)
        finally:
            self._locks.release_process(node, owner)

    def release(self, _: FuseRequest, node: Node, handle: int, __: int | None) -> None:
        """Serves the end of an open file description, and of its locks."""
        try:
            self._locks.release_handle(node, handle)
        finally:
            self._files.release(handle)

    def tick(self) -> None:
        """Does what is due. Call it a few times a second."""
        self._files.expire()
        self._retries.expire()

    def close(self) -> None:
        """Commits what is left, and then releases the locks."""
        self._files.commit_all()
        self._locks.close()

    def _answer(self, request: FuseRequest, operation: str, serve: Callable[[], object]) -> None:
        began_s, number = monotonic(), 0
        try:
            value = serve()
        except (OSError, HoldfastError) as error:
            number = number_of(error)
            if number in _LOGGED and isinstance(error, HoldfastError):
                _LOG.warning("a request failed", operation=operation, error=str(error))
        except Exception:
            number = errno.EIO
            _LOG.exception("a request failed unexpectedly", operation=operation)
        else:
            if value is DEFERRED:
                return
            request.reply(value)
        if number == errno.ESTALE:
            self._retries.begin(request, is_open=operation == "open")
        if number:
            request.fail(number)
        if self._metrics is not None:
            seconds = None if operation in ("setlk", "flock") else monotonic() - began_s
            code = errno.errorcode[number] if number else "ok"
            self._metrics.observe(operation, code, seconds, is_fault=number == errno.EIO)
