"""A temporary file in TMPDIR, encrypted with a key that exists only in memory."""

from __future__ import annotations

import os
import secrets
import tempfile
from typing import IO

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

_UNIT_BYTES = 64 << 10
_HOLE = bytes(_UNIT_BYTES)
_KEY_BYTES = 64


class ScratchFile:
    """A sparse file with random access, stored in whole units of AES-XTS.

    The bytes of the last unit beyond `size` are zeros. Without arguments it creates an empty file.
    With those of another process's file, it continues that one.
    """

    def __init__(self, file: IO[bytes] | None = None, key: bytes = b"", size: int = 0) -> None:
        self._file = file or tempfile.TemporaryFile()  # noqa: SIM115
        self.key = key or secrets.token_bytes(_KEY_BYTES)
        self.size = size

    def fileno(self) -> int:
        return self._file.fileno()

    def read(self, start: int, end: int) -> bytes:
        end, first = min(end, self.size), start - start % _UNIT_BYTES
        return b"".join(map(self._load, range(first, end, _UNIT_BYTES)))[
            start - first : end - first
        ]

    def write(self, offset: int, data: memoryview | bytes | bytearray) -> None:
        end, view = offset + len(data), memoryview(data)
        for at in range(offset - offset % _UNIT_BYTES, end, _UNIT_BYTES):
            start = max(at, offset)
            piece = view[start - offset : at + _UNIT_BYTES - offset]
            unit = bytearray(_HOLE if len(piece) == _UNIT_BYTES else self._load(at))
            unit[start - at : start - at + len(piece)] = piece
            self._file.seek(at)
            self._file.write(self._cipher(at).encryptor().update(unit))
        self._file.flush()
        self.size = max(self.size, end)

    def truncate(self, size: int) -> None:
        tail_bytes = -size % _UNIT_BYTES
        if size < self.size and tail_bytes:
            self.write(size, _HOLE[:tail_bytes])
        self._file.truncate(size + tail_bytes)
        self.size = size

    def close(self) -> None:
        self._file.close()

    def _load(self, at: int) -> bytes:
        stored = os.pread(self.fileno(), _UNIT_BYTES, at)
        return _HOLE if stored in (b"", _HOLE) else self._cipher(at).decryptor().update(stored)

    def _cipher(self, at: int) -> Cipher[modes.XTS]:
        return Cipher(algorithms.AES(self.key), modes.XTS(at.to_bytes(16, "little")))
