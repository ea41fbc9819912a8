"""Damages the files of a metadata store."""

from __future__ import annotations

from pathlib import Path


def flip(path: Path, text: bytes) -> None:
    """Flips a bit in the last byte of each occurrence, in place, as a disk would."""
    content = path.read_bytes()
    assert text in content
    with path.open("r+b") as file:
        file.write(content.replace(text, text[:-1] + bytes([text[-1] ^ 0x40])))
