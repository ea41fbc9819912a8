"""A client's counts of prompts, from which the cluster computes hit rates."""

from __future__ import annotations

import logging
import time
from itertools import islice
from threading import Event, Lock, Thread

from holdfast._meta.metadata_methods import COUNT_PROMPTS
from holdfast.errors import Busy, HoldfastError
from holdfast_kvstore.cache_counts import REPORT_WAIT_S_MAX, REPORT_WAIT_S_MIN, REPORTED_SPACES_MAX
from holdfast_kvstore.metadata.client import RETRIED, MetadataClient
from holdfast_proto import cache_pb2 as pb

_LOG = logging.getLogger("holdfast")
_CLOSE_S_MAX = 2.0
"""How long an unreachable metadata cluster may delay closing a client."""


class PromptCounts:
    """Adds up prompts by space, and sends the sums to the metadata leader. Thread-safe.

    A thread, which starts with the first prompt, does the sending, so a lookup never waits for it.
    """

    def __init__(self, metadata: MetadataClient, deadline_s: float) -> None:
        self._metadata = metadata
        self._deadline_s = deadline_s
        self._lock = Lock()
        self._sending = Lock()
        self._unsent: dict[int, tuple[float, float]] = {}
        self._wait_s = REPORT_WAIT_S_MIN
        self._closed = Event()
        self._thread: Thread | None = None

    def add(self, space: int, prompt_blocks: float, hit_blocks: float) -> None:
        with self._lock:
            before = self._unsent.get(space, (0, 0))
            self._unsent[space] = before[0] + prompt_blocks, before[1] + hit_blocks
            if self._thread is None:
                self._thread = Thread(target=self._run, name="holdfast-prompts", daemon=True)
                self._thread.start()

    def send(self, deadline_s: float) -> None:
        """Sends all counts. After a temporary failure they are kept for the next call."""
        end_s = time.monotonic() + deadline_s
        if not self._sending.acquire(timeout=deadline_s):
            return
        try:
            for _ in range(0, len(self._unsent), REPORTED_SPACES_MAX):
                self._send_some(end_s - time.monotonic())
        finally:
            self._sending.release()

    def close(self, deadline_s: float = _CLOSE_S_MAX) -> None:
        """Sends the last counts, and lets the thread exit. Close the metadata client afterwards."""
        self._closed.set()
        self.send(min(deadline_s, _CLOSE_S_MAX))

    def _run(self) -> None:
        while not self._closed.wait(self._wait_s):
            self.send(self._deadline_s)

    def _send_some(self, deadline_s: float) -> None:
        request = pb.CountPromptsRequest()
        with self._lock:
            for space in list(islice(self._unsent, REPORTED_SPACES_MAX)):
                counts = request.spaces[space]
                counts.prompt_blocks, counts.hit_blocks = self._unsent.pop(space)
        try:
            self._wait_s = self._metadata.call(COUNT_PROMPTS, request, deadline_s).wait_ms / 1000
        except (*RETRIED, Busy) as error:
            _LOG.debug("failed to send the counts for the hit rate, will retry: %s", error)
            for space, counts in request.spaces.items():
                self.add(space, counts.prompt_blocks, counts.hit_blocks)
        except HoldfastError as error:
            _LOG.debug("the cluster has refused the counts for the hit rate: %s", error)
            self._wait_s = REPORT_WAIT_S_MAX
