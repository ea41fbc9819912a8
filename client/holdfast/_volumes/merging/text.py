"""Merges two edits of a text by lines, with libgit2, which has git's own algorithm."""

from __future__ import annotations

import pygit2
from pygit2.enums import FileMode, ObjectType


class _Blobs(pygit2.OdbBackend):
    """Keeps the texts in memory, so that no file of a tenant reaches this machine's disk."""

    def __init__(self, texts: list[bytes]) -> None:
        super().__init__()
        self._texts = {pygit2.hash(it): it for it in texts}

    def read_cb(self, oid: pygit2.Oid) -> tuple[int, bytes]:
        return ObjectType.BLOB, self._texts[oid]


def merged_text(base: bytes, ours: bytes, theirs: bytes) -> bytes | None:
    """Returns the text with both sides' edits. Returns None if they touch the same or neighboring
    lines, or if one of the three is binary."""
    if any(0 in it for it in (base, ours, theirs)):
        return None
    # pygit2 decodes the result as UTF-8. Latin-1 carries any bytes through that unchanged.
    texts = [it.decode("latin-1").encode() for it in (base, ours, theirs)]
    repository, objects = pygit2.Repository(), pygit2.Odb()
    objects.add_backend(_Blobs(texts), 1)
    repository.set_odb(objects)
    ancestor, first, second = (
        pygit2.IndexEntry("f", pygit2.hash(it), FileMode.BLOB) for it in texts
    )
    result = repository.merge_file_from_index(ancestor, first, second)
    return result.contents.encode("latin-1") if result.automergeable else None
