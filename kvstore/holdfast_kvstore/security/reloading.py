"""Values that are read from files, and read again when the files change."""

from __future__ import annotations

import stat
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic
from typing import Generic, TypeVar

import grpc
import structlog

from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.settings.config_file import expand_home

_LOG = structlog.get_logger("tls")
_RETRY_S = 1.0
T = TypeVar("T")
_Version = tuple[tuple[int, int, int] | None, ...]


class Reloading(Generic[T]):
    """The latest valid result of `load`, which reads the TLS files at `paths`. Thread-safe.

    Raises ConfigInvalid if the first load does. A later failure is logged and leaves the previous
    value in use: the files of a renewal do not all change at the same instant.
    """

    def __init__(self, paths: Sequence[Path], load: Callable[[], T]) -> None:
        self._paths = [expand_home(path) for path in paths]
        self._load = load
        self._lock = threading.Lock()
        self._loaded = self._tried = self._version()
        self._retry_at_s = 0.0
        self._value = load()

    def current(self) -> T:
        """Returns the value, after reloading it if a file has changed."""
        with self._lock:
            version = self._version()
            is_new = version != self._tried
            if version != self._loaded and (is_new or monotonic() >= self._retry_at_s):
                self._reload(version, is_new)
            return self._value

    def _reload(self, version: _Version, is_new: bool) -> None:
        self._tried, self._retry_at_s = version, monotonic() + _RETRY_S
        try:
            self._value = self._load()
        except ConfigInvalid as error:
            if is_new:
                _LOG.warning("keeping the previous TLS files", reason=error.message)
        else:
            self._loaded = version
            _LOG.info("reloaded the TLS files", files=[str(path) for path in self._paths])

    def _version(self) -> _Version:
        return tuple(map(_file_version, self._paths))


def _file_version(path: Path) -> tuple[int, int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    # A pipe gets no version and is never reloaded, because it can be read only once.
    is_file = stat.S_ISREG(found.st_mode)
    return (found.st_ino, found.st_size, found.st_ctime_ns) if is_file else None


def reloading_credentials(key_pair: Callable[[], tuple[bytes, bytes]]) -> grpc.ServerCredentials:
    """Returns credentials that ask for the PEM private key and chain at each new connection.

    The caller must keep them for as long as the server runs, because `grpc.aio` does not.
    """
    served = key_pair()

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        nonlocal served
        if (pair := key_pair()) == served:
            return None
        served = pair
        return grpc.ssl_server_certificate_configuration([pair])

    initial = grpc.ssl_server_certificate_configuration([served])
    # gRPC documents None as "unchanged", which its type stubs omit.
    return grpc.dynamic_ssl_server_credentials(initial, fetch)  # type: ignore[arg-type]
