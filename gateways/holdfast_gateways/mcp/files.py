"""The tools that read and change single files. Their docstrings are what a model is told."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice
from typing import Annotated

from mcp.server.mcpserver.exceptions import ToolError
from pydantic import Field

from holdfast import Entry, FileRef, FileWrite, Volume
from holdfast.errors import ConditionFailed
from holdfast_gateways.mcp.checkpoints import Checkpoints
from holdfast_gateways.mcp.pages import PAGE_BYTES_MAX, PAGE_LINES_MAX, Limit, clipped
from holdfast_gateways.mcp.tree import (
    TEXT_BYTES_MAX,
    existing,
    normalized,
    refuse_link,
    shown_text,
    text_file,
)
from holdfast_kvstore.runtime.lru import LruCache

_Position = Annotated[int, Field(ge=0)]
_EDIT_ATTEMPTS = 5
_NAMED_LINES_MAX = 10
_SEEN_MAX = 100_000


class FileTools:
    """The tools read, write, edit, move and delete."""

    def __init__(self, volume: Volume, checkpoints: Checkpoints) -> None:
        self._volume = volume
        self._checkpoints = checkpoints
        self._seen: LruCache[tuple[int, str], bool] = LruCache(_SEEN_MAX)
        """The inode and ETag of each version that the agent has read or written."""

    def read(
        self, path: str, offset: _Position = 1, limit: Limit = PAGE_LINES_MAX, column: _Position = 1
    ) -> str:
        """Read a text file. Each line starts with its number and a tab, which are not part of the
        file. `offset` is the first line, and `column` the first character of that line; both count
        from 1. A result that is cut short says how to continue."""
        entry, data = text_file(self._volume, normalized(path))
        self._seen.put((entry.inode, entry.etag), True)
        if not (text := shown_text(data)):
            return "[The file is empty.]"
        lines = text.removesuffix("\n").split("\n")
        offset, skipped = max(offset, 1), max(column, 1) - 1
        if offset > len(lines):
            raise ToolError(f"the file has {len(lines)} lines: pass a smaller offset")
        lines[offset - 1] = lines[offset - 1][skipped:]
        shown: list[str] = []
        room, following = PAGE_BYTES_MAX, ""
        for number in range(offset, len(lines) + 1):
            line = lines[number - 1]
            room -= len(f"{number}\t{line}\n".encode())
            if shown and (room < 0 or len(shown) >= min(limit, PAGE_LINES_MAX)):
                following = f"offset={number}"
                break
            shown.append(f"{number}\t{(part := clipped(line))}")
            if part != line:
                following = f"offset={number}, column={skipped + len(part) + 1}"
                break
        if following:
            shown.append(f"[The file has {len(lines)} lines: continue with {following}.]")
        if text.encode() != data:
            shown.append("[The file has CRLF, a BOM or non-UTF-8 bytes. Only edit keeps them.]")
        return "\n".join(shown)

    def write(self, path: str, content: str, overwrite: bool = False) -> str:
        """Create a text file and its directories, or replace all of a file's content. An existing
        file is replaced only if you have read its present version, or pass `overwrite`. To change
        part of a file, use edit."""
        path, data = normalized(path), content.encode()
        old = self._replaced(path)
        if old and not overwrite and (old.inode, old.etag) not in self._seen:
            raise ToolError(
                f"{path!r} exists, and you have not read its present version: read it first, or "
                "pass overwrite=true"
            )
        with self._checkpoints.changing():
            if old is None:
                new = self._volume.put(path, data, if_absent=True)
                self._seen.put((new.inode, new.etag), True)
            else:
                self._seen.put((old.inode, self._update(old, data)), True)
        return f"{'Replaced' if old else 'Created'} {path} ({len(data)} bytes)."

    def edit(self, path: str, old_string: str, new_string: str, replace_all: bool = False) -> str:
        """Replace `old_string` in a text file with `new_string`. `old_string` must match exactly,
        with its indentation and without the line numbers of read. It must occur once, unless you
        pass `replace_all`. The file keeps its line endings and all other bytes."""
        if not old_string or old_string == new_string:
            raise ToolError("old_string must not be empty, and must differ from new_string")
        path = normalized(path)
        refuse_link(existing(self._volume, path))
        for _ in range(_EDIT_ATTEMPTS):
            entry, data = text_file(self._volume, path)
            edited, count, line = _edited(data, old_string, new_string, replace_all)
            try:
                with self._checkpoints.changing():
                    etag = self._update(entry, edited)
            except ConditionFailed:
                continue
            if (entry.inode, entry.etag) in self._seen:
                self._seen.put((entry.inode, etag), True)
            return f"Replaced {count} occurrence(s) in {path}, from line {line} on."
        raise ToolError(f"someone else keeps changing {path!r}, so it was not edited: try again")

    def move(self, source: str, destination: str, overwrite: bool = False) -> str:
        """Move or rename a file or directory. `destination` is the whole new path, whose
        directories are created. A file replaces another only if you pass `overwrite`."""
        entry, path = existing(self._volume, normalized(source)), normalized(destination)
        old = self._replaced(path.removesuffix("/") if entry.is_dir else path)
        if old and (entry.is_dir or old.path == entry.path or not overwrite):
            raise ToolError(
                f"{path!r} exists: choose another destination, or pass overwrite=true to replace "
                "one file with another"
            )
        with self._checkpoints.changing():
            moved = self._volume.rename(entry.path, path, if_absent=old is None)
        return f"Moved {entry.path} to {moved.path}."

    def delete(self, path: str, recursive: bool = False) -> str:
        """Delete a file or symbolic link. With `recursive`, delete a directory and all in it."""
        if not (path := normalized(path)):
            raise ToolError("the root cannot be deleted: name a file or directory in it")
        entry = existing(self._volume, path)
        if entry.is_dir and not recursive:
            raise ToolError(f"{path!r} is a directory: pass recursive=true to delete all of it")
        with self._checkpoints.changing():
            self._volume.delete(entry.path, recursive=entry.is_dir)
        return f"Deleted {entry.path}."

    def _replaced(self, path: str) -> Entry | None:
        """Returns the file at `path`, if any. A volume would let a file and a directory share a
        name, which no file system can show, so that is refused."""
        parents = [path[: slash.start()] for slash in re.finditer("/", path)]
        *above, entry = self._volume.batch.stat([*parents, path], return_exceptions=True)
        if not path or path.endswith("/") or (isinstance(entry, Entry) and entry.is_dir):
            raise ToolError(f"{path or '/'!r} names a directory: give the whole path within it")
        for parent in above:
            if isinstance(parent, Entry) and not parent.is_dir:
                refuse_link(parent)
                raise ToolError(f"{parent.path!r} is a file, not a directory: choose another path")
        return entry if isinstance(entry, Entry) else None

    def _update(self, entry: Entry, data: bytes) -> str:
        """Replaces the content of this version, and returns the new ETag. The file keeps its inode,
        by which a merge follows a move."""
        refuse_link(entry)
        with self._volume.posix.update(
            FileRef(entry.path),
            [FileWrite(0, data)] if data else [],
            # Cutting a file to zero bytes keeps its old version, but drops its user metadata.
            kept_bytes=None if entry.metadata else 0,
            size=len(data),
            if_match=entry.etag,
        ) as file:
            # If another update has followed, the ETag is that of content that the agent lacks.
            return file.info.etag if file.info.previous_etag else ""


def _edited(data: bytes, old: str, new: str, replace_all: bool) -> tuple[bytes, int, int]:
    """Returns the new content, the number of replacements, and the line of the first."""
    if not new.isascii() and data.decode(errors="ignore").encode() != data:
        raise ToolError("the file is not UTF-8, so new_string must be ASCII: use an escape")
    # A model sees only LF, so LF stands for either ending unless the text spells out CR.
    is_exact = "\r" in old or b"\r\n" not in data
    pieces = [old.encode()] if is_exact else old.encode().split(b"\n")
    pattern = re.compile(rb"(?:\r\n|(?<!\r)\n)".join(map(re.escape, pieces)))
    starts = list(islice(_starts(pattern, data), _NAMED_LINES_MAX))
    lines = [data.count(b"\n", 0, start) + 1 for start in starts]
    if not lines:
        raise ToolError(
            "old_string was not found: read the file again, and copy the text exactly, with its "
            "indentation and without line numbers"
        )
    count = sum(1 for _ in pattern.finditer(data))
    if len(lines) > 1 and not replace_all:
        raise ToolError(
            f"old_string was found {max(count, len(lines))} times, first at lines {lines}: add "
            "surrounding text to make it unique, or pass replace_all=true"
        )
    # New lines end as the first edited line does, or as the line before it if it has no ending.
    end = data.find(b"\n", starts[0]) + 1 or data.rfind(b"\n") + 1
    has_crlf = not is_exact and data.endswith(b"\r\n", 0, end)
    replacement = (re.sub(r"\r?\n", "\r\n", new) if has_crlf else new).encode()
    if count * len(replacement) > TEXT_BYTES_MAX:
        raise ToolError(f"the edit would write more than {TEXT_BYTES_MAX} bytes: replace less")
    return pattern.sub(lambda _: replacement, data), count, lines[0]


def _starts(pattern: re.Pattern[bytes], data: bytes) -> Iterator[int]:
    """Yields where the pattern matches, overlapping matches too."""
    start = -1
    while found := pattern.search(data, start + 1):
        yield (start := found.start())
