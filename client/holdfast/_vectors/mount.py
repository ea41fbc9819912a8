"""Gives Lance access to one index's files with one access key's rights, and guards its commits."""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from threading import Lock
from time import monotonic

from holdfast._meta.audit.origin import CLIENT_ADDRESS, on_behalf_of
from holdfast._vectors.cache import CACHE
from holdfast._vectors.manifests import VERSIONS, check_manifest, newest_first, version_of
from holdfast._vectors.values import SETTINGS_FILE, VectorIndexInfo
from holdfast._volumes.posix.values import NameRef
from holdfast._volumes.values import Entry
from holdfast._volumes.volume import Volume
from holdfast.errors import (
    AlreadyExists,
    Corrupt,
    Expired,
    HoldfastError,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
)

STAGED = "_staged/"
UNCACHED_BYTES = 128 << 10
"""Larger reads of a data file skip the block cache, since their callers cache the decoded data."""
_BLOCK_BYTES = 1 << 20
_READ_BYTES_MAX = 256 << 20
_MANIFESTS_MAX = 100_000
_THREADS = 16
_CONFLICT = re.compile("commit conflict|incompatible transaction|concurrent writers", re.IGNORECASE)
"""Matches the messages of conflicts, most of which Lance raises as a plain OSError."""


class Conflict(Exception):  # noqa: N818
    """Another writer committed first. This internal error never reaches users."""


class Mount:
    """One access key's view of an index. Its random id is part of every cache key.

    The caches assume that files never change. The mount is therefore retired when a manifest does
    change, as after a rollback of the volume, and the next call makes a new one.
    """

    def __init__(self, volume: Volume, directory: str, info: VectorIndexInfo, etag: str) -> None:
        self.id = secrets.token_hex(12)
        self.volume, self.directory, self.info = volume, directory, info
        self.settings_etag = etag
        self.is_removing_text = False
        """Whether the last searchable key was removed, but the settings file still has the format
        for text search."""
        self.is_retired = False
        self.may_delete = True
        """False once the cluster has denied a delete. Retrying would only fill the audit log."""
        self.committed_s = 0.0
        """The commit time of the newest manifest seen so far."""
        self._etags: dict[int, str] = {}

    def note(self, entry: Entry) -> Entry:
        """Records a manifest's ETag and time, and returns `entry`. Raises Expired if it changed."""
        version = version_of(entry.path)
        if version and self._etags.setdefault(version, entry.etag) != entry.etag:
            raise self.retire()
        self.committed_s = max(self.committed_s, entry.ctime_ns / 1e9 if version else 0)
        self.is_retired |= len(self._etags) > _MANIFESTS_MAX
        return entry

    def newest(self) -> int:
        """Returns the number of the newest version, or 0."""
        for number, entry in newest_first(self.volume, self.directory, 1):
            self.note(entry)
            return number
        return 0

    def retire(self) -> Expired:
        """Marks the mount as stale, and returns the error that the current call should raise."""
        self.is_retired = True
        return Expired(f"{self.directory} was deleted, replaced or rolled back during the call")

    def check_files(self, paths: list[str]) -> None:
        """Raises Expired unless the settings are unchanged, and the files still exist."""
        paths = [self.directory + path for path in (SETTINGS_FILE, *paths)]
        found = self.volume.batch.stat(paths, return_exceptions=True)
        for entry in found:
            if isinstance(entry, HoldfastError):
                raise self.retire() if isinstance(entry, NotFound) else entry
            self.note(entry)
        if self.is_retired or found[0].etag != self.settings_etag:
            raise self.retire()

    def stat(self, path: str) -> Entry:
        """Returns the entry of a file. Raises NotFound."""
        load = partial(self.volume.stat, self.directory + path)
        return self.note(load() if version_of(path) else CACHE.load((self.id, path), load))

    def read(self, path: str, entry: Entry, start: int, end: int) -> bytes:
        is_manifest = bool(version_of(path))
        if (entry.size if is_manifest else end - start) > _READ_BYTES_MAX:
            raise Corrupt(f"{entry.path} is too large for a file of a vector index")
        if is_manifest:
            content = CACHE.load((self.id, path, entry.etag), partial(self._read_manifest, entry))
            return content[start:end]
        if end - start > (UNCACHED_BYTES if path.startswith("data/") else 2 * _BLOCK_BYTES):
            return self.volume.get(entry.path, start, end - start)
        pieces = []
        for offset in range(start - start % _BLOCK_BYTES, end, _BLOCK_BYTES):
            load = partial(self.volume.get, entry.path, offset, _BLOCK_BYTES)
            block = memoryview(CACHE.load((self.id, path, offset), load))
            pieces.append(block[max(start - offset, 0) : end - offset])
        return b"".join(pieces)

    def _read_manifest(self, entry: Entry) -> bytes:
        with self.volume.open(entry.path) as file:
            self.note(file.entry)  # type: ignore[attr-defined]
            content: bytes = file.read(entry.size)
        check_manifest(entry.path, content)
        return content


class Channel:
    """One user of a mount: its readers, its writer or its maintenance.

    A channel can write only during `change`, of which it runs one at a time.
    """

    def __init__(self, mount: Mount) -> None:
        self.mount = mount
        self.address = ""
        """The address of the client on whose behalf the channel was last used."""
        self._failure: tuple[float, HoldfastError | Conflict] | None = None
        """The time of the last failed request of Lance, and its error."""
        self.trash: Entry | None = None
        """The directory to which deleted files are moved during a cleanup."""
        self.committed = 0
        """The last version that this channel has created."""
        self.pause_writes: Callable[[bool], None] = lambda _: None
        """Called with True to pause this client's writes before a commit, and with False after."""
        self._base: int | None = None
        self._may_rebase = False
        self._uncommitted: set[str] = set()
        self._lock = Lock()

    def fail(self, error: HoldfastError | Conflict) -> None:
        """Records the error of a request from Lance, unless an `OutcomeUnknown` is recorded."""
        is_unknown = self._failure is not None and isinstance(self._failure[1], OutcomeUnknown)
        if not (is_unknown and self.mount.is_retired):
            self._failure = (monotonic(), error)

    @contextmanager
    def use(self) -> Iterator[None]:
        """Wraps calls of Lance, and replaces their errors with the Holdfast error behind them."""
        self.address, started_s = CLIENT_ADDRESS.get(), monotonic()
        try:
            yield
        except (HoldfastError, Conflict, KeyboardInterrupt, SystemExit):
            raise
        except BaseException as error:  # A Rust panic does not derive from `Exception`.
            if self._failure is not None and self._failure[0] >= started_s:
                raise self._failure[1] from None
            if _CONFLICT.search(str(error)):
                raise Conflict("another writer has changed the index") from None
            self.mount.retire()
            raise Corrupt(f"cannot use the index {self.mount.directory}: {error}") from error

    @contextmanager
    def change(self, base: int, *, may_rebase: bool) -> Iterator[None]:
        """A context in which Lance may write. On exit, the uncommitted files are deleted."""
        self.rebase(base)
        self._may_rebase = may_rebase
        try:
            with self.use():
                yield
        except (KeyboardInterrupt, SystemExit):  # Lance's threads may still be writing.
            self.mount.retire()
            raise
        finally:
            self.pause_writes(False)
            self.discard()
            self._base = None

    def rebase(self, base: int) -> None:
        self._base = base

    def discard(self, keep: tuple[str, ...] = ()) -> None:
        """Deletes the uncommitted files, except for those whose paths start with `keep`."""
        with self._lock:
            paths = [path for path in self._uncommitted if not path.startswith(keep)]
            self._uncommitted.difference_update(paths)
            if not keep:
                self._base = None
        if paths and self.mount.may_delete:
            paths = [self.mount.directory + path for path in paths]
            with suppress(HoldfastError):  # Lance's cleanup removes leftovers after a week.
                self.mount.volume.batch.delete(paths, return_exceptions=True)

    def writable(self, path: str) -> str:
        """Registers a new file, other than a manifest, and returns its path in the volume."""
        with self._lock:
            if self._base is None or path.startswith(VERSIONS):
                raise PermissionDenied(f"{path} cannot be written now")
            self._uncommitted.add(path)
        return self.mount.directory + path

    def record(self, addresses: set[str]) -> None:
        """Writes an empty file on behalf of each client whose write is part of a group commit, so
        that the audit log has a record of each client."""

        def put(address: str) -> None:
            with on_behalf_of(address):
                self.mount.volume.put(self.writable(STAGED + secrets.token_hex(16)), b"")

        with ThreadPoolExecutor(_THREADS) as threads:
            list(threads.map(put, addresses))

    def delete(self, paths: list[str]) -> None:
        """Moves files to the trash directory instead of deleting them. This protects files that a
        rollback of the volume has made live again: the rollback removes the trash directory, so the
        move fails.

        Outside a cleanup this does nothing, because Lance may then be deleting the files of a
        commit that it wrongly believes to have failed.
        """
        if (trash := self.trash) is None:
            return
        address = CLIENT_ADDRESS.get()

        def move(path: str) -> None:
            target = NameRef(trash.path + secrets.token_hex(8), trash.inode)
            with on_behalf_of(address), suppress(NotFound):
                self.mount.volume.posix.rename(NameRef(self.mount.directory + path, 0), target)

        with ThreadPoolExecutor(_THREADS) as threads:  # Concurrent renames are sent in batches.
            list(threads.map(move, paths))

    def versions(self) -> Iterator[Entry]:
        """Yields the manifests, newest first. In a `change`, it stops at that change's base."""
        base = self._base or 0
        mount = self.mount
        self.pause_writes(base > 0)
        page_size = 1000 if not base else 64 if self._may_rebase else 4
        for version, entry in newest_first(mount.volume, mount.directory, page_size):
            if version >= base:
                yield mount.note(entry)
            if version <= base:
                return

    def commit(self, path: str, content: bytes) -> Entry:
        """Commits a manifest. Raises AlreadyExists or Conflict if another writer was first.

        The manifest is written to a staged file, checked, and then renamed. A conditional put is
        not enough, because a rollback, a cleanup or the deletion of the index makes a used name
        free again. Each of those also removes the staged file, so a successful rename proves that
        none happened after the checks.
        """
        check_manifest(path, content)
        volume, directory = self.mount.volume, self.mount.directory
        staged = f"{STAGED}{secrets.token_hex(16)}"
        volume.put(self.writable(staged), content)
        with self._lock:
            try:
                self._check_history(version_of(path))
                self.mount.check_files([staged, *self._uncommitted])
                entry = self._publish(directory + staged, directory + path)
            except AlreadyExists:
                if self._may_rebase:
                    raise
                raise Conflict("another writer has changed the index") from None
            except NotFound:
                raise self.mount.retire() from None
            except OutcomeUnknown:
                self._uncommitted.clear()
                self.mount.retire()
                raise
            self.committed = version_of(path)
            # Data files that this manifest does not name stay uncommitted, because a compaction
            # names them only in its second commit.
            self._uncommitted = {
                each
                for each in self._uncommitted - {staged}
                if each.startswith(STAGED)
                or (each.startswith("data/") and each[len("data/") :].encode() not in content)
            }
        self.pause_writes(False)
        return self.mount.note(entry)

    def _check_history(self, version: int) -> None:
        if self._base is None:
            raise self.mount.retire()
        found = [version_of(entry.path) for entry in self.versions()]
        if max(found, default=0) >= version or not (self._may_rebase or version == self._base + 1):
            raise AlreadyExists(f"version {version} exists")
        # Lance detects conflicts by reading every manifest since the base, so all must exist.
        if found != list(range(version - 1, max(self._base - 1, 0), -1)):
            raise self.mount.retire()

    def _publish(self, staged: str, path: str) -> Entry:
        if self.mount.may_delete:
            with suppress(PermissionDenied):
                return self.mount.volume.rename(staged, path, if_absent=True)
        self.mount.may_delete = False
        return self.mount.volume.copy(staged, path, if_absent=True)
