"""Estimates whether the quotas have room for a change before it is committed."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from threading import Lock
from time import monotonic

from holdfast import Volume, VolumeInfo
from holdfast.errors import HoldfastError

_AGE_S_MAX = 0.5
_RECHECK_S = 0.02
"""Before a reservation is refused, the usage is fetched again if it is older than this."""
_FULL_S = 5.0
"""How long reservations are refused after the cluster has refused a commit for lack of space."""


class Headroom:
    """Tracks the free space. Thread-safe.

    Each change reserves space with `claim`. The reservations may exceed the real growth, and are
    corrected when the usage is next fetched.

    Args:
        volume: The mounted volume.
        uncommitted: Returns the bytes and files that are accepted, and not yet part of the usage.
        is_unlimited: Returns whether it is known without a call that no quota applies.
    """

    def __init__(
        self,
        volume: Volume,
        uncommitted: Callable[[], tuple[int, int]],
        is_unlimited: Callable[[], bool],
    ) -> None:
        self._is_unlimited = is_unlimited
        self._volume = volume
        self._uncommitted = uncommitted
        self._lock = Lock()
        self._read_at_s = self._full_until_s = -inf
        self._quota_bytes = self._free_bytes = self._free_files = inf
        self._bytes = self._files = 0
        self._is_versioned = False

    def is_versioned(self) -> bool:
        """Returns whether replaced content may be kept as a version that counts to a quota."""
        if self._is_unlimited():
            return False
        with self._lock:
            self._refresh()
            return self._is_versioned

    def quota_bytes(self) -> float:
        """Returns the volume's own quota, which is infinite if it has none."""
        with self._lock:
            self._refresh()
            return self._quota_bytes

    def _refresh(self) -> None:
        if monotonic() - self._read_at_s > _AGE_S_MAX:
            self._try_to_read()

    def claim(self, nbytes: int, files: int = 0, share: float = 1.0) -> bool:
        """Reserves space. Returns False if reservations would exceed `share` of the free space."""
        if (now_s := monotonic()) < self._full_until_s:
            return False
        if self._is_unlimited():
            # This reservation is not counted, so fetch the usage again once a quota applies.
            self._read_at_s = -inf
            return True
        with self._lock:
            for age_s_max in (_AGE_S_MAX, _RECHECK_S):
                if now_s - self._read_at_s > age_s_max:
                    self._try_to_read()
                has_bytes = self._bytes + nbytes <= share * self._free_bytes
                if has_bytes and (not files or self._files + files <= share * self._free_files):
                    self._bytes, self._files = self._bytes + nbytes, self._files + files
                    return True
            return False

    def read(self) -> VolumeInfo:
        with self._lock:
            return self._read()

    def _try_to_read(self) -> None:
        """Fetches the usage. In an outage it treats the last known usage as fresh, so that the
        waiting writes do not each run into a timeout."""
        try:
            self._read()
        except HoldfastError as error:
            if not error.retryable:
                raise
            self._read_at_s = monotonic()

    def _read(self) -> VolumeInfo:
        began_s, uncommitted = monotonic(), self._uncommitted()
        info = self._volume.info()
        self._quota_bytes = info.quota_bytes or inf
        self._free_bytes = inf if info.free_bytes is None else info.free_bytes
        self._free_files = inf if info.free_files is None else info.free_files
        self._bytes, self._files = uncommitted
        self._read_at_s, self._is_versioned = began_s, info.is_versioned
        return info

    def note_full(self) -> None:
        """Refuses reservations for `_FULL_S`, after a commit has failed for lack of space."""
        self._full_until_s = monotonic() + _FULL_S

    def forget(self) -> None:
        """Makes the next `claim` fetch the usage."""
        self._read_at_s = self._full_until_s = -inf
