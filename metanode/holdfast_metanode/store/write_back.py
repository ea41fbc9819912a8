"""The writer of an LMDB environment: it caches rows, and stores each changed one only once."""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

from holdfast_metanode.store import rows
from holdfast_metanode.store.interface import Changes, Savepoint
from holdfast_metanode.store.rows import TOTALS, DamageError, checked
from holdfast_metanode.store.view import DAMAGE, View
from holdfast_native import EncryptionKey, RowCache

_CACHED_ROWS_MAX = 8192
_CACHED_BYTES_MAX = 8 << 20


class WriteBack:
    """A `Transaction` from each `begin` to its `end`. Its row cache survives a commit.

    Changes reach LMDB before a scan, before the fingerprint is read, and at the end.
    """

    _view: View

    def __init__(self, data_key: EncryptionKey | None) -> None:
        self._data_key = data_key
        self._cache = RowCache()
        self.get, self.put, self.delete = self._cache.get, self._cache.put, self._cache.put
        self._changes: Changes = {}
        """The rows that this transaction has written to LMDB so far."""
        self._checksum_sum = self._fingerprint_sum = 0

    def begin(self, view: View) -> None:
        self._view = view
        self._cache.begin(view.find, view.cursor if self._data_key is None else None)
        try:
            totals = checked(TOTALS, view.transaction.get(TOTALS) or b"")
        except DAMAGE as error:
            raise view.damaged(error) from None
        self._checksum_sum, self._fingerprint_sum = rows.TOTALS_VALUE.unpack(totals)

    def finish(self) -> None:
        """Stores the changes and the totals, or raises if any read has met damage since `begin`.

        A command may have caught that read's error and made it its result. Other members would get
        a different result, so the transaction must not commit.
        """
        view = self._view
        if view.error is not None:
            raise view.error
        self._store_changes()
        view.transaction.put(TOTALS, rows.totals_row(self._checksum_sum, self._fingerprint_sum))

    def end(self, *, is_committed: bool) -> None:
        """Releases the transaction, and clears the cache unless it has committed."""
        del self._view
        self._cache.end()
        self._changes = {}
        if not is_committed:
            self._cache.clear()

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._with_changes(self._view.scan(prefix, start))

    def scan_backwards(self, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._with_changes(self._view.scan_backwards(prefix, end))

    @property
    def fingerprint(self) -> int:
        self._store_changes()
        return self._fingerprint_sum % rows.MODULUS

    def savepoint(self) -> Savepoint[int]:
        return Savepoint(self._cache.undo, self._cache.change_count)

    def changes(self) -> Changes:
        self._store_changes()
        return self._changes

    def copy(self, changes: Changes) -> None:
        """Writes `changes` directly to LMDB, bypassing the cache, and verifies each replaced
        row."""
        self._store_changes()
        self._cache.clear()
        try:
            self._overwrite(changes)
        except DAMAGE as error:
            raise self._view.damaged(error) from None

    def _overwrite(self, changes: Changes) -> None:
        view, data_key = self._view, self._data_key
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

    def _with_changes(self, scan: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        self._store_changes()
        for row in scan:
            yield row
            self._store_changes()

    def _store_changes(self) -> None:
        if (unstored := self._cache.take_unstored(self._changes)) is None:
            return
        try:
            self._store(*unstored)
        except DAMAGE as error:
            raise self._view.damaged(error) from None
        self._cache.limit(_CACHED_ROWS_MAX, _CACHED_BYTES_MAX)

    def _store(
        self,
        replaced: list[tuple[bytes, bytes, bytes | None]],
        added: list[bytes],
        added_values: list[bytes],
    ) -> None:
        """Writes rows and updates the totals, verifying each stored row that it replaces."""
        cursor, keys, values = self._view.cursor, [], []
        checksum_sum, fingerprint_sum = self._checksum_sum, self._fingerprint_sum
        for key, stored, value in replaced:
            fingerprint_sum -= rows.fingerprint(key, stored)
            if value is None:
                checksum_sum -= rows.checksum_of(key, cursor.pop(key))
            else:
                keys.append(key)
                values.append(value)
        encoded, checksums, fingerprints = rows.encode_all(
            self._data_key, keys + added, values + added_values
        )
        for key, row in zip(keys, encoded, strict=False):
            checksum_sum -= rows.checksum_of(key, cursor.replace(key, row))
        new_rows = zip(added, encoded[len(keys) :], strict=True)
        if cursor.putmulti(new_rows, overwrite=False)[1] != len(added):
            raise DamageError("its rows are out of order")
        self._checksum_sum = checksum_sum + checksums
        self._fingerprint_sum = fingerprint_sum + fingerprints
