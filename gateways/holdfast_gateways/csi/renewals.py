"""Paces the renewal of mounts that have died, or that belong to an earlier mounter."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from time import monotonic

import structlog

from holdfast.errors import HoldfastError
from holdfast_gateways.csi.server import StatusError
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_proto import csi_pb2 as pb

_LOG = structlog.get_logger("csi")
_BACKOFF = Backoff(1.0, 30.0)
_FORGET_S = 120.0
"""A mount's backoff is reset once it has needed no renewal for this long."""


@dataclass(frozen=True, slots=True)
class _Attempt:
    outcome: Future[None]
    retries: int
    began_at_s: float


class Renewals:
    """Runs `renew` in the background, with growing pauses for a mount that keeps failing."""

    def __init__(self, renew: Callable[[pb.MountInfo], None], threads: int) -> None:
        self._renew = renew
        self._threads = ThreadPoolExecutor(threads, "holdfast-renewal")
        self._attempts: dict[str, _Attempt] = {}

    def start(self, due: Iterable[pb.MountInfo]) -> None:
        """Starts the renewals whose backoff has passed. Only one thread may call this method."""
        now_s = monotonic()
        for path, attempt in list(self._attempts.items()):
            if attempt.outcome.done() and now_s - attempt.began_at_s > _FORGET_S:
                del self._attempts[path]
        for mount in due:
            last = self._attempts.get(mount.path)
            if last is None or (
                last.outcome.done() and now_s - last.began_at_s > _BACKOFF.pause_s(last.retries)
            ):
                retries = last.retries + 1 if last else 0
                outcome = self._threads.submit(self._run, mount)
                self._attempts[mount.path] = _Attempt(outcome, retries, now_s)

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _run(self, mount: pb.MountInfo) -> None:
        try:
            self._renew(mount)
        except (HoldfastError, StatusError) as error:
            _LOG.warning("a mount could not be renewed", at=mount.path, error=str(error))
        except Exception:
            _LOG.exception("the renewal of a mount failed unexpectedly", at=mount.path)
