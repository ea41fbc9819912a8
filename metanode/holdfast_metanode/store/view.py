"""Reads of one LMDB transaction, each of which verifies the rows that it relies on."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING
from zlib import crc32

import lmdb

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.store import rows
from holdfast_metanode.store.rows import TOTALS, DamageError, RowDamageError, checked, decrypted

if TYPE_CHECKING:
    from holdfast_native import EncryptionKey

DAMAGE = (DamageError, *rows.LMDB_DAMAGE)


class View:
    """A `Reader` over one LMDB transaction, which closes when its context ends.

    `report` receives any damage, and returns the error to raise. `on_close` is called last.
    """

    __slots__ = ("_data_key", "_on_close", "_report", "cursor", "error", "transaction")

    def __init__(
        self,
        transaction: lmdb.Transaction[bytes],
        data_key: EncryptionKey | None,
        report: Callable[[Exception], HoldfastError],
        on_close: Callable[[], None],
    ) -> None:
        self.transaction = transaction
        self.cursor = transaction.cursor()
        """The cursor for lookups of single rows. Each scan opens its own."""
        self.error: HoldfastError | None = None
        """The error that was raised for damage in this transaction, if any."""
        self._data_key = data_key
        self._report = report
        self._on_close = on_close

    def __enter__(self) -> View:
        return self

    def __exit__(self, _type: object, _error: object, _traceback: object) -> None:
        """Drops the transaction, which holds one of LMDB's reader slots while it exists.

        A waiting call, such as a client's watch, may keep a reference to a closed view for long.
        """
        try:
            self.transaction.abort()
            del self.cursor, self.transaction
        finally:
            self._on_close()

    def get(self, key: bytes) -> bytes | None:
        found = self.find(key)
        return found if isinstance(found, bytes) else None

    def find(self, key: bytes) -> bytes | tuple[bytes, bytes]:
        """Returns the value of `key`, or else the two neighboring keys that enclose it."""
        try:
            row = self.transaction.get(key)
            if row is None:
                before, after = _seek(self.cursor, key)
                if after == key:
                    raise DamageError("its rows are out of order")
                return before, after
            stored = checked(key, row)
            return stored if self._data_key is None else decrypted(self._data_key, key, stored)
        except DAMAGE as error:
            raise self.damaged(error) from None

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        try:
            with self.transaction.cursor() as cursor:
                if _seek(cursor, prefix + start)[0]:
                    cursor.next()
                else:
                    cursor.first()
                previous = b""
                for key, row in cursor.iternext():
                    if key <= previous:
                        break
                    if key == TOTALS or not key.startswith(prefix):
                        _check_key(key, row)
                        return
                    previous = key
                    yield key, decrypted(self._data_key, key, checked(key, row))
                raise DamageError("its rows are missing or out of order")
        except DAMAGE as error:
            raise self.damaged(error) from None

    def scan_backwards(self, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        try:
            with self.transaction.cursor() as cursor:
                previous = prefix + end
                for key, row in cursor.iterprev() if _seek(cursor, previous)[0] else ():
                    if key >= previous:
                        raise DamageError("its rows are out of order")
                    if not key.startswith(prefix):
                        _check_key(key, row)
                        return
                    previous = key
                    yield key, decrypted(self._data_key, key, checked(key, row))
        except DAMAGE as error:
            raise self.damaged(error) from None

    def damaged(self, error: Exception) -> HoldfastError:
        self.error = self._report(error)
        return self.error


def _seek(cursor: lmdb.Cursor[bytes], key: bytes) -> tuple[bytes, bytes]:
    """Moves to the last row before `key`. Returns that row's key (or b"") and the next row's key.

    If a damaged key misleads the search, the search ends next to that key, or between two rows that
    do not enclose `key`. So two intact neighbors that enclose `key` prove that no row lies between
    them. Raises DamageError.
    """
    if not cursor.set_range(key):
        raise DamageError("its last rows are missing")
    after, row = cursor.item()
    _check_key(after, row)
    before = b""
    if cursor.prev():
        before, row = cursor.item()
        _check_key(before, row)
    if after < key or (before and before >= key):
        raise DamageError("its rows are out of order")
    return before, after


def _check_key(key: bytes, row: bytes) -> None:
    if row[-8:-4] != crc32(key).to_bytes(4):
        raise RowDamageError(key)
