"""The cursor of a diff: the last path that was examined, with a marker before each name.

If a rename has replaced a file, the markers sort that file before the one that now has its name.
"""

from __future__ import annotations

DISPLACED, PRESENT = b"0", b"1"


def path_of(cursor: bytes) -> str:
    """Returns the path at which a cursor stands."""
    return b"/".join(it[1:] for it in cursor.split(b"/")).decode()


def cursor_after(cursor: bytes, directory: str) -> bytes:
    """Returns a cursor behind the last name in a directory that `cursor` has entered."""
    return b"/".join([*cursor.split(b"/")[: directory.count("/")], PRESENT + b"\xff"])
