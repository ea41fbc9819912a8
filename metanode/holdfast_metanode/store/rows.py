"""The stored form of a row, and the program that verifies or rewrites a whole LMDB file.

docs/reference/formats.md, "Row checksums", draws the form. `store.copies` runs this file in a child
process, because LMDB can crash on a damaged page and a long loop would slow the member's threads.
It imports nothing of this package, so that it starts quickly.
"""

from __future__ import annotations

import json
import os
import struct
import sys
from collections.abc import Iterator
from itertools import islice
from zlib import adler32, crc32

import lmdb

import holdfast_native

APPLIED = b"mapplied"
"""The key of the applied position, whose value is never encrypted."""
TOTALS = b"\xff" * 16
"""The last key of a store that has checksums. Its value is a `TOTALS_VALUE`."""
TOTALS_VALUE = struct.Struct(">QQ")
"""The sum of the other rows' checksums, and the sum of their fingerprints."""
CHECKSUMS = struct.Struct(">II")
MODULUS = 1 << 64
LMDB_DAMAGE = (
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.PanicError,
    lmdb.VersionMismatchError,
)
EXIT_ROW_DAMAGED = 3
EXIT_FILE_DAMAGED = 4
_UNCOUNTED = (APPLIED, b"C")
"""The key prefixes without a fingerprint: the applied position, and the results of sessions."""
_ROWS_PER_STEP = 10_000


class DamageError(Exception):
    """Rows are missing or out of order."""


class RowDamageError(DamageError):
    """One row is damaged in a way that every read of it notices."""

    def __init__(self, key: bytes, fault: str = "does not match its checksum") -> None:
        # Show only the key's start, because the rest can be the name of a tenant's file.
        super().__init__(f"the row whose key begins with 0x{key[:9].hex()} {fault}")


def checksums(key: bytes, stored: bytes) -> bytes:
    """Returns the 8 bytes that follow a stored value."""
    of_key = crc32(key)
    return CHECKSUMS.pack(of_key, crc32(stored, of_key))


def checked(key: bytes, row: bytes) -> bytes:
    """Returns a stored value without its checksums. Raises RowDamageError."""
    stored, of_key = row[:-8], crc32(key)
    if row[-8:] != CHECKSUMS.pack(of_key, crc32(stored, of_key)):
        raise RowDamageError(key)
    return stored


def fingerprint(key: bytes, value: bytes) -> int:
    """Returns a number that is equal on all members that hold this row.

    It depends on the length and the sum of the value's bytes but not on their order, because
    protobuf writes a map's entries in any order. It is 0 for stored results, which releases word
    differently, and for the applied position, which members store at different times.
    """
    if key.startswith(_UNCOUNTED):
        return 0
    return (crc32(key) | 1) * ((len(value) + 1) << 16 | adler32(value) & 0xFFFF)


def encrypted(data_key: holdfast_native.EncryptionKey | None, key: bytes, value: bytes) -> bytes:
    """Returns the value to store. Keys stay readable, because scans depend on their order."""
    return value if data_key is None or key == APPLIED else data_key.seal(key, value)


def decrypted(data_key: holdfast_native.EncryptionKey | None, key: bytes, stored: bytes) -> bytes:
    """Reverses `encrypted`. Raises RowDamageError."""
    value = stored if data_key is None or key == APPLIED else data_key.open(key, stored)
    if value is None:
        raise RowDamageError(key, "cannot be decrypted")
    return value


def checksum_of(key: bytes, row: bytes | None) -> int:
    """Returns what a row that must exist has added to the totals. Raises DamageError."""
    if row is None:
        raise DamageError("its rows are missing or out of order")
    of_key = crc32(key)
    checksum = of_key << 32 | crc32(row[:-8], of_key)
    if checksum != int.from_bytes(row[-8:]):
        raise RowDamageError(key)
    return checksum


def encode_all(
    data_key: holdfast_native.EncryptionKey | None, keys: list[bytes], values: list[bytes]
) -> tuple[list[bytes], int, int]:
    """Returns the stored rows, the sum of their checksums, and the sum of their fingerprints."""
    stored = values
    if data_key is not None:
        stored = [encrypted(data_key, *row) for row in zip(keys, values, strict=True)]
    return holdfast_native.encode_rows(keys, values, stored, _UNCOUNTED)


def totals_row(checksum_sum: int, fingerprint_sum: int) -> bytes:
    """Returns what is stored under `TOTALS`."""
    value = TOTALS_VALUE.pack(checksum_sum % MODULUS, fingerprint_sum % MODULUS)
    return value + checksums(TOTALS, value)


def _verified_rows(source: lmdb.Environment, has_checksums: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yields each key and its stored value. Raises DamageError, at the latest after the last."""
    previous, count, checksum_sum = b"", 0, 0
    with source.begin() as reading:
        for key, row in reading.cursor():
            stored = checked(key, row) if has_checksums else row
            # Also look the key up, which checks the branch pages that a cursor does not read.
            if key <= previous or reading.get(key) != row:
                raise DamageError("its rows are out of order")
            previous, count = key, count + 1
            if count % _ROWS_PER_STEP == 0:
                os.write(sys.stdout.fileno(), b".")
            if key != TOTALS:
                checksum_sum += int.from_bytes(row[-8:])
                yield key, stored
        if count != source.stat()["entries"]:
            raise DamageError("rows are missing")
        if has_checksums:
            expected, _ = TOTALS_VALUE.unpack(checked(TOTALS, reading.get(TOTALS) or b""))
            if expected != checksum_sum % MODULUS:
                raise DamageError("rows are missing or outdated")


def _rewrite(
    rows: Iterator[tuple[bytes, bytes]],
    source_secret: str,
    target: lmdb.Environment,
    target_secret: str,
    has_checksums: bool,
) -> None:
    source_key, target_key = (
        holdfast_native.EncryptionKey(bytes.fromhex(secret)) if secret else None
        for secret in (source_secret, target_secret)
    )
    checksum_sum = fingerprint_sum = 0
    while batch := list(islice(rows, _ROWS_PER_STEP)):
        with target.begin(write=True) as writing:
            for key, stored in batch:
                value = decrypted(source_key, key, stored)
                row = encrypted(target_key, key, value)
                if has_checksums:
                    row += checksums(key, row)
                    checksum_sum += int.from_bytes(row[-8:])
                    fingerprint_sum += fingerprint(key, value)
                writing.put(key, row, append=True)
    if has_checksums:
        with target.begin(write=True) as writing:
            writing.put(TOTALS, totals_row(checksum_sum, fingerprint_sum))


def _main() -> int:
    """Reads its task from standard input, which keeps the data keys out of the process list."""
    task = json.load(sys.stdin)
    source, target = task["source"], task["target"]
    try:
        with lmdb.open(os.fsencode(source["folder"]), readonly=True, lock=False) as old:
            rows = _verified_rows(old, source["has_checksums"])
            if target is None:
                for _ in rows:
                    pass
                return 0
            folder = os.fsencode(target["folder"])
            with lmdb.open(folder, map_size=task["bytes_max"], lock=False, sync=False) as new:
                _rewrite(rows, source["secret"], new, target["secret"], target["has_checksums"])
    except (DamageError, MemoryError, lmdb.BadValsizeError, *LMDB_DAMAGE) as error:
        sys.stdout.write(str(error))
        return EXIT_ROW_DAMAGED if isinstance(error, RowDamageError) else EXIT_FILE_DAMAGED
    except lmdb.Error as error:
        sys.stdout.write(str(error))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(_main())
