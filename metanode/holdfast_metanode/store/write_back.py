"""The writer of an LMDB environment: it caches rows, and stores each changed one only once."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from holdfast_metanode.store import rows
from holdfast_metanode.store.interface import Changes, Savepoint
from holdfast_metanode.store.rows import TOTALS, DamageError, checked
from holdfast_metanode.store.view import DAMAGE, View

if TYPE_CHECKING:
    from holdfast_native import EncryptionKey

_CACHED_ROWS_MAX = 8192
_CACHED_BYTES_MAX = 8 << 20
_GAP_PREFIX_BYTES = 10
"""Keys that agree in this many bytes, such as those of a volume's inodes, often count upwards."""


class _RowCache(dict[bytes, bytes | None]):
    """Verified values by key, and None for keys that are known to be absent."""

    __slots__ = ("gaps", "value_bytes", "view")
    view: View

    def __init__(self) -> None:
        self.value_bytes = 0
        self.gaps: dict[bytes, tuple[bytes, bytes]] = {}
        """Pairs of keys between which LMDB has no row. They hold until it is written to."""

    def __missing__(self, key: bytes) -> bytes | None:
        prefix = key[:_GAP_PREFIX_BYTES]
        gap = self.gaps.get(prefix)
        if gap is None or not gap[0] < key < gap[1]:
            found = self.view.find(key)
            if isinstance(found, bytes):
                self[key] = found
                self.value_bytes += len(found)
                return found
            self.gaps[prefix] = found
        self[key] = None
        return None

    def reset(self) -> None:
        self.clear()
        self.gaps.clear()
        self.value_bytes = 0


class WriteBack:
    """A `Transaction` from each `begin` to its `end`. The cache outlasts one that commits.

    Changes reach LMDB before a scan, before the fingerprint is read, and at the end.
    """

    def __init__(self, data_key: EncryptionKey | None) -> None:
        self._data_key = data_key
        self._cache = _RowCache()
        self.get = self._cache.__getitem__
        self._keys: list[bytes] = []
        """The key of each change in this transaction."""
        self._previous: list[bytes | None] = []
        """The value that it had before."""
        self._stored_changes = 0
        """How many of them LMDB has."""
        self._changes: Changes = {}
        """The values that it has got by them."""
        self._checksum_sum = self._fingerprint_sum = 0

    def begin(self, view: View) -> None:
        """Starts to write in the transaction of `view`."""
        self._cache.view = view
        try:
            totals = checked(TOTALS, view.transaction.get(TOTALS) or b"")
        except DAMAGE as error:
            raise view.damaged(error) from None
        self._checksum_sum, self._fingerprint_sum = rows.TOTALS_VALUE.unpack(totals)

    def finish(self) -> None:
        """Stores the changes and the totals, or raises again what damage has raised since `begin`.

        A command takes an error for its result, which the other members would not share.
        """
        view = self._cache.view
        if view.error is not None:
            raise view.error
        self._store_changes()
        view.transaction.put(TOTALS, rows.totals_row(self._checksum_sum, self._fingerprint_sum))

    def end(self, *, is_committed: bool) -> None:
        """Lets go of the transaction."""
        del self._cache.view
        self._keys.clear()
        self._previous.clear()
        self._stored_changes, self._changes = 0, {}
        if not is_committed:
            self._cache.reset()

    def put(self, key: bytes, value: bytes | None) -> bytes | None:
        """See `Writer.put`. None removes the row."""
        cache = self._cache
        previous = cache[key]
        cache[key] = value
        self._keys.append(key)
        self._previous.append(previous)
        return previous

    def delete(self, key: bytes) -> bytes | None:
        """See `Writer.delete`."""
        return self.put(key, None)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """See `Reader.scan`."""
        return self._with_changes(self._cache.view.scan(prefix, start))

    def scan_backwards(self, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Reader.scan_backwards`."""
        return self._with_changes(self._cache.view.scan_backwards(prefix, end))

    @property
    def fingerprint(self) -> int:
        """See `Writer.fingerprint`."""
        self._store_changes()
        return self._fingerprint_sum % rows.MODULUS

    def savepoint(self) -> Savepoint[int]:
        """See `Writer.savepoint`."""
        return Savepoint(self._undo, len(self._keys))

    def changes(self) -> Changes:
        """See `Transaction.changes`."""
        self._store_changes()
        return self._changes

    def copy(self, changes: Changes) -> None:
        """See `Transaction.copy`. It bypasses the cache, and verifies each row that it replaces."""
        self._store_changes()
        self._cache.reset()
        try:
            self._overwrite(changes)
        except DAMAGE as error:
            raise self._cache.view.damaged(error) from None

    def _overwrite(self, changes: Changes) -> None:
        view, data_key = self._cache.view, self._data_key
        keys = sorted(changes)
        for key, row in view.cursor.getmulti(keys):
            self._checksum_sum -= rows.checksum_of(key, row)
            self._fingerprint_sum -= rows.fingerprint(key, rows.decrypted(data_key, key, row[:-8]))
            if changes[key] is None:
                view.transaction.delete(key)
        keys = [key for key in keys if changes[key] is not None]
        values = cast("list[bytes]", list(map(changes.__getitem__, keys)))
        encoded, checksums, fingerprints = rows.encode_all(data_key, keys, values)
        view.cursor.putmulti(zip(keys, encoded, strict=True))
        self._checksum_sum += checksums
        self._fingerprint_sum += fingerprints

    def _undo(self, kept: int) -> None:
        for key, previous in reversed(
            list(zip(self._keys[kept:], self._previous[kept:], strict=True))
        ):
            self.put(key, previous)

    def _with_changes(self, scan: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        self._store_changes()
        for row in scan:
            yield row
            self._store_changes()

    def _store_changes(self) -> None:
        if self._stored_changes == len(self._keys):
            return
        cache = self._cache
        first, self._stored_changes = self._stored_changes, len(self._keys)
        # In reverse, so that each key is left with the value before its first change.
        keys, previous = self._keys[first:], self._previous[first:]
        stored_values = dict(zip(reversed(keys), reversed(previous), strict=True))
        cache.gaps.clear()
        try:
            self._store(stored_values)
        except DAMAGE as error:
            raise cache.view.damaged(error) from None
        if len(cache) > _CACHED_ROWS_MAX or cache.value_bytes > _CACHED_BYTES_MAX:
            cache.reset()

    def _store(self, stored_values: dict[bytes, bytes | None]) -> None:
        """Verifies each row that it takes off the totals, since the cache has answered for it."""
        cache, cursor, changes = self._cache, self._cache.view.cursor, self._changes
        keys, values, added = [], [], []
        checksum_sum, fingerprint_sum = self._checksum_sum, self._fingerprint_sum
        for key, stored in stored_values.items():
            value = changes[key] = cache[key]
            if stored is None:
                if value is not None:
                    added.append(key)
            elif value != stored:
                fingerprint_sum -= rows.fingerprint(key, stored)
                if value is None:
                    checksum_sum -= rows.checksum_of(key, cursor.pop(key))
                else:
                    keys.append(key)
                    values.append(value)
        added.sort()
        values += map(cache.__getitem__, added)  # type: ignore[arg-type]
        encoded, checksums, fingerprints = rows.encode_all(self._data_key, keys + added, values)
        for key, row in zip(keys, encoded, strict=False):
            checksum_sum -= rows.checksum_of(key, cursor.replace(key, row))
        if cursor.putmulti(zip(added, encoded[len(keys) :], strict=True), overwrite=False)[
            1
        ] != len(added):
            raise DamageError("its rows are out of order")
        cache.value_bytes += sum(map(len, values))
        self._checksum_sum = checksum_sum + checksums
        self._fingerprint_sum = fingerprint_sum + fingerprints
