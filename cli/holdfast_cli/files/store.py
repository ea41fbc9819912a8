"""The two ends of a copy: their URLs, and the interface that all stores share."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, Protocol

from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_kvstore.objects.names import encode_path, shortened, split_volume_name

SCHEME = "holdfast://"
_LIKE_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://|holdfast:")
CHUNK_BYTES = 8 << 20
HEADERS = (
    *("Cache-Control", "Content-Disposition", "Content-Encoding", "Content-Language"),
    "Content-Type",
)
"""The HTTP headers of an object that a copy from or to a bucket keeps."""
FILE_ERRORS = (HoldfastError, OSError)
"""The errors that fail one file and leave the others alone."""
FileError = HoldfastError | OSError
OnError = Callable[[str, FileError], None]
"""A callback that receives the display name of a file that failed, and its error."""
IsExcluded = Callable[[str], bool]
"""A predicate that receives the path of an `Item`."""


class Url(NamedTuple):
    """A URL of the form `holdfast://volume[@snapshot]/path`. The path is not percent-decoded."""

    volume: str
    path: str


def is_url(text: str) -> bool:
    """Returns whether `text` resembles a URL, so that a mistyped URL is not taken for a file."""
    return _LIKE_URL.match(text) is not None


def parse_url(text: str) -> Url:
    """Raises InvalidArgument unless `text` is a valid URL."""
    if not text.startswith(SCHEME):
        shown = re.sub(r"(?s)(?<=/).*[@?].*", "...", text)  # Hide any credentials.
        raise InvalidArgument(f"{shortened(shown)} is not a URL of the form {SCHEME}VOLUME/PATH")
    volume, _, path = text.removeprefix(SCHEME).partition("/")
    split_volume_name(volume)
    encode_path(path)
    return Url(volume, path)


def url_of(volume: str, path: str) -> str:
    """Returns the URL of a path."""
    return f"{SCHEME}{volume}/{path}"


@dataclass(frozen=True, slots=True)
class Item:
    """A file, directory or symbolic link. The kind "special" is a device, a pipe or a socket."""

    path: str
    """The path relative to the store's root. A directory's path is empty or ends with "/"."""
    kind: Literal["file", "directory", "symlink", "special"]
    size: int = 0
    mode: int | None = None
    """None in a bucket, and for a directory that exists only because it has entries."""
    mtime_ns: int | None = None
    """None for a directory that exists only because it has entries."""
    target: str = ""
    etag: str = ""
    linked_path: str = ""
    """The target's path in the volume, if this item was reached through a symbolic link."""
    metadata: Mapping[str, str] | None = field(default=None, compare=False)
    """User metadata. Like `headers`, it is set only in a copy from or to a bucket."""
    headers: Mapping[str, str] | None = field(default=None, compare=False)
    has_content: bool = False
    """Whether this is a directory into whose key S3 has put content."""


class Store(Protocol):
    """A tree below one root. Its methods are thread-safe, and raise `FILE_ERRORS`."""

    mode_bits: int
    """The bits of a mode that a write keeps."""

    def name(self, path: str) -> str:
        """Returns the local path or the URL, for messages."""

    def stat(self, path: str, *, follow: bool = False) -> Item:
        """Describes a path. With `follow`, describes what a symbolic link leads to."""

    def walk(self, on_error: OnError, is_excluded: IsExcluded) -> Iterator[Item]:
        """Yields the entries below the root in the order of the paths.

        It yields an excluded directory, but not its content.
        """

    def read(self, item: Item) -> Iterator[bytes]:
        """Yields the content of a file in chunks."""

    def read_small(self, items: Sequence[Item]) -> list[bytes | FileError]:
        """Returns the content of each file, or its error."""

    def write(self, item: Item, chunks: Iterable[bytes], *, overwrite: bool) -> None:
        """Creates a file or symbolic link atomically, with its missing parents."""

    def write_small(
        self, files: Sequence[tuple[Item, bytes]], *, overwrite: bool
    ) -> list[FileError | None]:
        """Writes several small files, and returns the error of each, or None."""

    def set_mode(self, item: Item) -> None:
        """Gives a file that exists the mode of `item`."""

    def begin_directory(self, item: Item) -> None:
        """Prepares a directory before its entries are written."""

    def finish_directory(self, item: Item) -> None:
        """Makes sure that a directory exists, and sets its attributes."""

    def remove(self, item: Item, *, recursive: bool = False) -> None:
        """Deletes a directory, or a file unless it has changed since `item` was read."""
