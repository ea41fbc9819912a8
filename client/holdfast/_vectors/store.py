"""One client's state of one index: its newest version, its writes and its background work."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from threading import Condition, Lock, Thread
from typing import Any, NamedTuple, TypeVar

import pyarrow as pa

from holdfast._meta.audit.origin import CLIENT_ADDRESS
from holdfast._vectors import maintenance
from holdfast._vectors.dataset import Dataset
from holdfast._vectors.filters import FilterParser
from holdfast._vectors.manifests import manifest_path
from holdfast._vectors.mount import Conflict, Mount
from holdfast._vectors.values import (
    SETTINGS_FILE,
    VectorIndexInfo,
    decode_settings,
    encode_settings,
    missing,
)
from holdfast._vectors.version import FRAGMENT_ROWS_MAX, Version
from holdfast._vectors.writes import Write, WriteQueue, merged
from holdfast._volumes.volume import Volume
from holdfast.errors import (
    Busy,
    Closed,
    ConditionFailed,
    Corrupt,
    Expired,
    HoldfastError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.runtime.randomness import RANDOM

_WAIT_S = 30.0
_OPTIMIZE_WAIT_S = 3600.0
_BACKOFF = Backoff(1.0, 600.0)
"""The pause between two passes of maintenance, which lets writes accumulate."""
_FAILURES_MAX = 8
_ATTEMPTS_MAX = 64
_BACKLOG = 128
"""The number of small unindexed fragments at which a write merges them before it proceeds."""
_SMALL_ROWS_MAX = FRAGMENT_ROWS_MAX // 8
_LOG = logging.getLogger("holdfast")
Result = TypeVar("Result")
_Languages = Mapping[str, str | None]


class _State(NamedTuple):
    version: Version
    reader: Dataset
    writer: Dataset
    maintainer: Dataset


class _Pause:
    """Pauses writes during one step of maintenance. Any thread may start or end the pause."""

    def __init__(self, writing: Lock) -> None:
        self._writing, self._lock = writing, Lock()
        self._is_paused = self._has_ended = False

    def set(self, is_paused: bool) -> None:
        with self._lock:
            if self._is_paused and not is_paused:
                self._is_paused = False
                self._writing.release()
            elif is_paused and not (self._is_paused or self._has_ended):
                self._is_paused = self._writing.acquire(timeout=_WAIT_S)

    def end(self) -> None:
        self._has_ended = True
        self.set(False)


class Store:
    """An open index. Thread-safe. Each call looks up the newest version in the cluster, which also
    checks that the key still has access."""

    def __init__(self, open_volume: Callable[[], Volume], directory: str) -> None:
        self._open_volume, self._directory = open_volume, directory
        self._state: _State | None = None
        self._settings_etag = ""
        self._may_write, self._has_deleted = True, False
        self._refreshing, self._writing, self._maintaining = Lock(), Lock(), Lock()
        self._queue = WriteQueue(_WAIT_S)
        self._maintained_id_max = -1
        """The highest fragment id that the running maintenance step works on, or -1."""
        self._changed = Condition()
        self._worker: Thread | None = None
        self._last_client = ""
        """The address of the client that most recently caused background work."""
        self._is_due = self._is_closed = False

    @property
    def info(self) -> VectorIndexInfo:
        """The settings, as of the last call."""
        return (self._state or self._current()).version.mount.info

    def read(self, action: Callable[[Version], Result]) -> Result:
        """Calls `action` with the newest version, and retries if that is removed meanwhile."""
        return self._retry(partial(self._read, action))

    def _retry(self, call: Callable[[], Result]) -> Result:
        """Tries `call` up to three times. A change of the index's settings resets that count."""
        etag, failures = self._settings_etag, 0
        for _ in range(_ATTEMPTS_MAX):
            try:
                return call()
            except (Expired, Corrupt):  # Nothing was committed, so a retry is safe.
                failures = failures + 1 if etag == self._settings_etag else 1
                etag = self._settings_etag
                if failures == 3:
                    raise
        raise Busy("other writers keep changing the settings of the index: retry")

    def _read(self, action: Callable[[Version], Result]) -> Result:
        state = self._current()
        with state.reader.use():
            if self._may_write and self._worker is None and maintenance.is_neglected(state.version):
                self._schedule()
            return action(state.version)

    def _current(self) -> _State:
        state = self._state
        if state is not None and not state.version.mount.is_retired:
            with suppress(NotFound, Expired):
                if state.version.mount.newest() == state.version.number > 0:
                    return state
        with _holding(self._refreshing, _WAIT_S):
            self._state = state = self._refresh(self._state)
        return state

    def _refresh(self, state: _State | None) -> _State:
        if state is not None:
            with suppress(NotFound, Expired):
                return self._advance(state)
        volume = self._open_volume()
        try:
            with volume.open(self._directory + SETTINGS_FILE) as file:
                content = file.read(1 << 16)
                self._settings_etag = etag = file.entry.etag  # type: ignore[attr-defined]
        except NotFound:
            raise missing(volume.name, self._directory) from None
        self._may_write &= not volume.is_snapshot
        info = decode_settings(self._directory + SETTINGS_FILE, content)
        mount = Mount(volume, self._directory, info, etag)
        mount.is_removing_text = not info.text_search and "text_search" in json.loads(content)
        return self._advance(_State(Version(mount, None), *(Dataset(mount) for _ in range(3))))

    def _advance(self, state: _State) -> _State:
        mount, known = state.version.mount, state.version.number
        number = mount.newest()
        mount.check_files([manifest_path(known)] if known else [])
        if number < known:
            raise mount.retire()
        if number == known:
            return state
        with state.reader.use():
            return state._replace(version=Version(mount, state.reader.open(number)))

    # ------------------------------------------------------------------------ writes

    def write(
        self, keys: Sequence[str], rows_of: Callable[[VectorIndexInfo], pa.Table] | None
    ) -> None:
        """Replaces the vectors of `keys` with the rows that `rows_of` makes, or deletes them."""
        self._submit(partial(self._prepare, keys, rows_of))

    def delete_matching(self, document: Any) -> int:
        """Deletes the vectors that match a filter when it commits, and returns their number."""

        def prepare() -> Write:
            write = self._prepare([], None)
            matches = FilterParser(write.info.non_filterable).parse(document)
            return replace(write, matches=matches, is_alone=True)

        return self._submit(prepare).matched

    def _submit(self, prepare: Callable[[], Write]) -> Write:
        if self._worker is None and self._backlog(self._state):
            # Maintain the index inline: short-lived writers exit before background work starts.
            with suppress(HoldfastError):
                self.optimize(fully=False, wait_s=0)
                self.clean(0)

        def attempt() -> Write:
            self._queue.submit(write := prepare(), self._commit)
            return write

        write = self._retry(attempt)
        self._schedule()
        return write

    def _prepare(
        self, keys: Sequence[str], rows_of: Callable[[VectorIndexInfo], pa.Table] | None
    ) -> Write:
        """Validates a write in the caller's thread, so that it cannot make a group commit fail."""
        info, rows = self.info, None
        if rows_of is not None:
            try:
                rows = rows_of(info)
            except InvalidArgument:  # The index may have been replaced by one with other settings.
                rows = rows_of(info := self._current().version.mount.info)
        elif not self._has_deleted:
            # Deleting vectors only writes files, so the cluster would not check the key's right to
            # delete. Deleting a file that does not exist makes it check.
            volume = self._current().version.mount.volume
            volume.delete(f"{self._directory}_absent", missing_ok=True)
            self._has_deleted = True
        return Write(keys, rows, info, CLIENT_ADDRESS.get())

    def _backlog(self, state: _State | None) -> list[int]:
        """Returns the small fragments that await maintenance, or [] unless there are too many."""
        if state is None or len(state.version.fragments) < _BACKLOG:
            return []
        with suppress(HoldfastError), state.reader.use():
            small = [
                number
                for number, rows in state.version.unindexed.items()
                if number > self._maintained_id_max and rows < _SMALL_ROWS_MAX
            ]
            return small if len(small) >= _BACKLOG else []
        return []

    def _commit(self, batch: list[Write]) -> None:
        deadline_s = time.monotonic() + 2 * _WAIT_S
        with _holding(self._writing, _WAIT_S):
            state = self._current()
            if backlog := self._backlog(state):
                with suppress(HoldfastError, Conflict):
                    maintenance.merge(state.writer, state.version, backlog)
                state = self._current()
            # The writes were validated against these settings. Only `text_search` may differ now.
            checked = batch[0].info
            if replace(state.version.mount.info, text_search=checked.text_search) != checked:
                raise Expired(f"{self._directory} was replaced during the call")
            self._write(state, batch, deadline_s)

    def _write(self, state: _State, batch: list[Write], deadline_s: float) -> None:
        version, writer = state.version, state.writer
        added: list[Any] = []
        columns = None  # The text columns with which the fragments in `added` were written.
        keys, rows = merged(batch)
        with writer.change(version.number, may_rebase=False):
            writer.record({write.address for write in batch} - {batch[0].address})
            while True:
                started_s = time.monotonic()
                try:
                    with writer.use():
                        if rows is not None and not version.number:
                            writer.create()
                        elif rows is not None and version.is_text_pending and not version.count:
                            writer.configure_text(version)
                        else:
                            if rows is not None and columns != version.text_columns:
                                added, columns = writer.write(version, rows), version.text_columns
                            return writer.replace(version, _removed(version, batch[0], keys), added)
                except Conflict:
                    if started_s > deadline_s:
                        raise Busy("other writers keep changing the index: retry") from None
                    writer.discard(keep=("data/",))
                    time.sleep(RANDOM.uniform(0, min(time.monotonic() - started_s, 1)))
                version = self._current().version
                if version.mount is not writer.mount:
                    raise writer.mount.retire()
                writer.rebase(version.number)

    def change_text_search(self, change: Callable[[_Languages], _Languages]) -> None:
        """Changes the settings, and then the dataset (in the background if that is busy)."""
        added = self._change_settings(change)
        try:
            with suppress(Busy), _holding(self._maintaining, _WAIT_S):
                self._configure_text()
        except HoldfastError as error:
            if added and not error.retryable:  # Undo the addition: a retry cannot succeed.
                with suppress(HoldfastError):
                    self.change_text_search(lambda now: {k: now[k] for k in now if k not in added})
            raise
        finally:
            self._schedule()

    def _change_settings(self, change: Callable[[_Languages], _Languages]) -> set[str]:
        """Rewrites the settings file, and returns the added keys. While the dataset has text
        columns, the file keeps the newer format, so that earlier releases refuse the index."""
        for _ in range(_FAILURES_MAX):
            with suppress(Expired, ConditionFailed):
                version = self._current().version
                mount, present = version.mount, version.mount.info.text_search
                mount.check_files([])
                info = replace(mount.info, text_search=change(present))
                may_have_text = bool(present or version.text_columns)
                if info != mount.info or (mount.is_removing_text and not may_have_text):
                    path = self._directory + SETTINGS_FILE
                    content = encode_settings(info, may_have_text=may_have_text)
                    mount.volume.put(path, content, if_match=mount.settings_etag)
                    mount.retire()
                return info.text_search.keys() - present.keys()
        raise Busy("other writers keep changing the settings of the index: retry")

    def _configure_text(self) -> None:
        """Updates the text columns, and restores the older settings format if none remains."""
        self._repeat(maintenance.configure_text, needs_pause=True)
        self._change_settings(dict)

    # ------------------------------------------------------------------------ maintenance

    def optimize(self, *, fully: bool, wait_s: float = _OPTIMIZE_WAIT_S) -> None:
        """Runs one pass of maintenance. Raises Busy if it keeps conflicting with other writers."""
        with _holding(self._maintaining, wait_s):
            # Pause writes on a retry, as a write to a fragment makes that fragment's compaction
            # fail.
            self._repeat(partial(maintenance.compact, fully=fully), needs_pause=True)
            for step in (maintenance.index_text, maintenance.index):
                self._repeat(partial(step, fully=fully), needs_pause=False)
            # Text columns change last, so that conflicts there cannot hold up the other steps.
            state = self._current()
            with state.reader.use():
                is_pending = state.version.is_text_pending
            if is_pending or state.version.mount.is_removing_text:
                self._configure_text()
                self._repeat(partial(maintenance.index_text, fully=fully), needs_pause=False)

    def _repeat(self, step: Callable[[Dataset, Version], None], *, needs_pause: bool) -> None:
        """Runs a step until it commits. With `needs_pause`, writes wait during its retries."""
        for attempt in range(_FAILURES_MAX):
            with suppress(Conflict, Expired):
                return self._maintain(step, is_exclusive=needs_pause and attempt > 0)
        raise Busy("other writers keep changing the index: retry")

    def _maintain(self, step: Callable[[Dataset, Version], None], *, is_exclusive: bool) -> None:
        """Runs one step. Writes pause during its commit, or the step would lose every race."""
        pause = _Pause(self._writing)
        try:
            pause.set(True)
            state = self._current()
            with state.reader.use():
                self._maintained_id_max = max(state.version.fragments, default=-1)
                if not is_exclusive:
                    state.maintainer.pause_writes = pause.set
                    pause.set(False)
                step(state.maintainer, state.version)
        finally:
            self._maintained_id_max = -1
            pause.end()

    def close(self, deadline_s: float) -> None:
        """Stops the background work, and waits until the deadline for a pass in progress."""
        with self._changed:
            self._is_closed, worker = True, self._worker
            self._changed.notify_all()
        if worker is not None:
            worker.join(max(deadline_s - time.monotonic(), 0))

    def _schedule(self) -> None:
        with self._changed:
            self._is_due, self._last_client = True, CLIENT_ADDRESS.get()
            self._changed.notify_all()
            if self._worker is None and not self._is_closed:
                self._worker = Thread(target=self._work, name="holdfast-indexer", daemon=True)
                self._worker.start()

    def _work(self) -> None:
        failures, has_garbage, cleaned_s = 0, False, -maintenance.RETENTION_S
        while True:
            with self._changed:
                if has_garbage:
                    wait_s = maintenance.RETENTION_S / 4
                    self._changed.wait_for(lambda: self._is_due or self._is_closed, wait_s)
                self._changed.wait_for(lambda: self._is_closed, _BACKOFF.pause_s(failures))
                if self._is_closed or failures > _FAILURES_MAX or not (self._is_due or has_garbage):
                    self._worker = None
                    return
                is_due, self._is_due, has_garbage = self._is_due, False, True
                CLIENT_ADDRESS.set(self._last_client)
            try:
                if time.monotonic() - cleaned_s >= maintenance.RETENTION_S / 4:
                    cleaned_s = time.monotonic()
                    has_garbage = self.clean() or is_due
                if is_due:
                    self.optimize(fully=False)
                failures = 0
            except (NotFound, Closed):
                has_garbage = False
            except (PermissionDenied, Unauthenticated):
                has_garbage = self._may_write = False
            except Exception as error:
                failures, self._is_due = failures + 1, True
                if not self._is_closed:
                    _LOG.warning("cannot optimize the vector index %s: %s", self._directory, error)

    def clean(self, wait_s: float = _OPTIMIZE_WAIT_S) -> bool:
        """Removes expired versions if the key may delete. Returns whether more will expire."""
        with _holding(self._maintaining, wait_s):
            maintainer = self._current().maintainer
            if maintainer.mount.may_delete:
                with suppress(PermissionDenied):
                    return maintenance.remove_old_versions(maintainer)
            maintainer.mount.may_delete = False
        return False


def _removed(version: Version, head: Write, keys: Sequence[str]) -> list[int]:
    """Returns the addresses of the rows that a batch replaces or deletes."""
    if head.matches is None:
        return list(version.find(keys).values())
    found = version.matching(head.matches)
    head.matched = sum(map(len, found.values()))
    return [(number << 32) + offset for number in found for offset in found[number].tolist()]


@contextmanager
def _holding(lock: Lock, wait_s: float) -> Iterator[None]:
    if not lock.acquire(timeout=wait_s):
        raise Busy(f"other calls have occupied the vector index for {wait_s:g} s: retry")
    try:
        yield
    finally:
        lock.release()
