"""Reads and writes of one LMDB transaction, each of which verifies the rows that it relies on."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from zlib import crc32

import lmdb

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.store import rows
from holdfast_metanode.store.rows import TOTALS, DamageError, RowDamageError, checked, decrypted

if TYPE_CHECKING:
    from holdfast_native import EncryptionKey

_DAMAGE = (DamageError, *rows.LMDB_DAMAGE)


class View:
    """A `Reader`, and between `begin_writing` and `end_writing` a `Writer`.

    `report` is told of damage, and returns the error to raise.
    """

    __slots__ = ("_data_key", "_environment", "_error", "_report", "_totals", "_transaction")

    def __init__(
        self,
        environment: lmdb.Environment,
        transaction: lmdb.Transaction[bytes],
        data_key: EncryptionKey | None,
        report: Callable[[Exception], HoldfastError],
    ) -> None:
        self._environment = environment
        self._transaction = transaction
        self._data_key = data_key
        self._report = report
        self._error: HoldfastError | None = None
        self._totals = (0, 0)

    def close(self) -> None:
        """Lets go of the transaction, which keeps one of LMDB's reader slots while it exists.

        A call that waits, such as each client's watch, may refer to its last view for long.
        """
        del self._transaction

    def get(self, key: bytes) -> bytes | None:
        """See `Reader.get`."""
        try:
            row = self._transaction.get(key)
            if row is None:
                _seek(self._transaction.cursor(), key, is_absent=True)
                return None
            return decrypted(self._data_key, key, checked(key, row))
        except _DAMAGE as error:
            raise self._damaged(error) from None

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """See `Reader.scan`."""
        try:
            with self._transaction.cursor() as cursor:
                if _seek(cursor, prefix + start):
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
        except _DAMAGE as error:
            raise self._damaged(error) from None

    def scan_backwards(self, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """See `Reader.scan_backwards`."""
        try:
            with self._transaction.cursor() as cursor:
                previous = prefix + end
                for key, row in cursor.iterprev() if _seek(cursor, previous) else ():
                    if key >= previous:
                        raise DamageError("its rows are out of order")
                    if not key.startswith(prefix):
                        _check_key(key, row)
                        return
                    previous = key
                    yield key, decrypted(self._data_key, key, checked(key, row))
        except _DAMAGE as error:
            raise self._damaged(error) from None

    @property
    def fingerprint(self) -> int:
        """See `Writer.fingerprint`."""
        return self._totals[1] % rows.MODULUS

    def put(self, key: bytes, value: bytes) -> bytes | None:
        """See `Writer.put`."""
        stored = rows.encrypted(self._data_key, key, value)
        trailer = rows.checksums(key, stored)
        try:
            previous = self._subtract(key)
            self._transaction.put(key, stored + trailer)
        except _DAMAGE as error:
            raise self._damaged(error) from None
        self._add(int.from_bytes(trailer), rows.fingerprint(key, value))
        return previous

    def delete(self, key: bytes) -> bytes | None:
        """See `Writer.delete`."""
        try:
            previous = self._subtract(key)
            self._transaction.delete(key)
        except _DAMAGE as error:
            raise self._damaged(error) from None
        return previous

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """See `Writer.savepoint`."""
        parent, totals = self._transaction, self._totals
        try:
            with self._environment.begin(write=True, parent=parent) as self._transaction:
                yield
        except BaseException:
            self._totals = totals
            raise
        finally:
            self._transaction = parent

    def begin_writing(self) -> None:
        """Reads the totals, which every change updates."""
        try:
            row = self._transaction.get(TOTALS) or b""
            self._totals = rows.TOTALS_VALUE.unpack(checked(TOTALS, row))
        except _DAMAGE as error:
            raise self._damaged(error) from None

    def end_writing(self) -> None:
        """Stores the totals, or raises again what damage has raised in this transaction.

        A command takes an error for its result, which the other members would not share.
        """
        if self._error is not None:
            raise self._error
        self._transaction.put(TOTALS, rows.totals_row(*self._totals))

    def _subtract(self, key: bytes) -> bytes | None:
        """Takes a row off the totals, and returns its value."""
        row = self._transaction.get(key)
        if row is None:
            _seek(self._transaction.cursor(), key, is_absent=True)
            return None
        value = decrypted(self._data_key, key, checked(key, row))
        self._add(-int.from_bytes(row[-8:]), -rows.fingerprint(key, value))
        return value

    def _add(self, checksum: int, fingerprint: int) -> None:
        self._totals = (self._totals[0] + checksum, self._totals[1] + fingerprint)

    def _damaged(self, error: Exception) -> HoldfastError:
        self._error = self._report(error)
        return self._error


def _seek(cursor: lmdb.Cursor[bytes], key: bytes, is_absent: bool = False) -> bool:
    """Moves to the last row before `key`, and returns whether there is one. Raises DamageError.

    A search that a damaged key has misled ends beside that key, or between two rows that do not
    enclose `key`. So two intact neighbours show that no row lies between them.
    """
    if not cursor.set_range(key):
        raise DamageError("its last rows are missing")
    after, row = cursor.item()
    _check_key(after, row)
    if after < key or (is_absent and after == key):
        raise DamageError("its rows are out of order")
    if not cursor.prev():
        return False
    before, row = cursor.item()
    _check_key(before, row)
    if before >= key:
        raise DamageError("its rows are out of order")
    return True


def _check_key(key: bytes, row: bytes) -> None:
    if row[-8:-4] != crc32(key).to_bytes(4):
        raise RowDamageError(key)
