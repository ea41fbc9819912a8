"""The small JSON files that make up a catalog: markers of namespaces, and pointers of tables."""

from __future__ import annotations

import re
from typing import Any, Literal, TypeVar

from pydantic import BaseModel, ValidationError, model_validator
from pyiceberg.typedef import Identifier

from holdfast import Volume
from holdfast.errors import FailedPrecondition, InvalidArgument, IsADirectory, NotFound
from holdfast_kvstore.reasons import Reason

MARKER = ".namespace.json"
POINTER_SUFFIX = ".iceberg"
_ENTRY_BYTES_MAX = 1 << 20
_NAME = re.compile(r"[^./\\?#%\x00-\x1f][^/\\?#%\x00-\x1f]{0,199}")


class Entry(BaseModel):
    """A stored file of the catalog."""

    version: Literal[1] = 1

    def encode(self) -> bytes:
        """Returns the file's content. Raises InvalidArgument if it could not be read again."""
        content = self.model_dump_json().encode()
        if len(content) > _ENTRY_BYTES_MAX:
            raise InvalidArgument(f"the properties are larger than {_ENTRY_BYTES_MAX} bytes")
        return content


class Marker(Entry):
    """The file that marks its directory as a namespace, and holds the namespace's properties."""

    properties: dict[str, str]


class Pointer(Entry):
    """Names the current state of a table. A commit replaces it by compare-and-swap."""

    metadata: str
    directory: str
    """The path of the table's location. It decides what vended keys can access, and what a purge
    deletes. It overrides the location in the metadata file, because a vended key can rewrite that
    file."""
    origins: list[str]
    """The volumes in which the table was written."""

    @model_validator(mode="after")
    def _check(self) -> Pointer:
        """Requires the metadata file to be inside `directory`. Whoever writes a pointer can thus
        claim only a directory in which they have write access."""
        if not self.directory or not self.metadata.startswith(f"{self.directory}/"):
            raise ValueError("the metadata file is outside the directory")
        return self


_Entry = TypeVar("_Entry", bound=Entry)


def read_entry(volume: Volume, path: str, kind: type[_Entry]) -> tuple[_Entry, str] | None:
    """Returns an entry and its ETag, or None. Raises FailedPrecondition for a foreign file."""
    try:
        file: Any = volume.open(path)
    except (NotFound, IsADirectory) as error:
        if error.reason is Reason.VOLUME_GONE:  # The volume itself was deleted.
            raise
        return None
    try:
        with file:
            return kind.model_validate_json(file.read(_ENTRY_BYTES_MAX)), file.entry.etag
    except ValidationError:
        raise FailedPrecondition(
            f"{path} in volume {volume.name} is not a catalog entry of version 1: it was changed "
            "by hand, or written by a newer Holdfast"
        ) from None


def was_found(outcome: object) -> bool:
    """Returns whether one call of a batch found its file. Raises any other error of that call."""
    if isinstance(outcome, Exception) and not isinstance(outcome, NotFound):
        raise outcome
    return not isinstance(outcome, NotFound)


def is_name(name: str) -> bool:
    """Returns whether a table or one level of a namespace can have this name."""
    return _NAME.fullmatch(name) is not None


def directory_of(namespace: Identifier) -> str:
    """Returns the path of a namespace with a final "/", or "" for the root."""
    for name in namespace:
        if not is_name(name):
            raise InvalidArgument(
                f"{name!r} cannot name a namespace or table: a name has 1 to 200 characters, does "
                "not start with a dot, and has no control character and none of / \\ ? # %"
            )
    return "".join(f"{name}/" for name in namespace)


def marker_of(namespace: Identifier) -> str:
    """Returns the path of a namespace's marker."""
    if not namespace:
        raise InvalidArgument("the namespace is missing: a table is named NAMESPACE.TABLE")
    return directory_of(namespace) + MARKER


def pointer_of(table: Identifier) -> str:
    """Returns the path of a table's pointer."""
    return directory_of(table).removesuffix("/") + POINTER_SUFFIX
