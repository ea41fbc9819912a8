"""Finds the manifests of a Lance dataset, and checks them before Lance sees them.

Whoever may write a volume can edit a dataset. A manifest can name other locations (base paths,
branches, external blobs, dictionaries of text indexes), which Lance would open with the rights
of the process. Only what Holdfast itself writes is therefore let through.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Collection, Iterator
from typing import Any

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from holdfast._volumes.values import Entry
from holdfast._volumes.volume import Volume
from holdfast.errors import Corrupt

VERSIONS = "_versions/"
TOKENIZER = "icu/split"
"""This tokenizer splits words in any script, and its dictionaries are built into Lance."""
_PATH = re.compile(rf"{VERSIONS}([0-9]{{20}})\.manifest\Z")
_LAST = 2**64 - 1
_FOOTER = struct.Struct("<Q4x4s")
# Field numbers of the messages Manifest, Field and IndexMetadata in Lance's table.proto.
_SCHEMA, _VERSION, _INDEX_SECTION = 1, 3, 6
_MANIFEST_FIELDS = (_SCHEMA, 2, _VERSION, _INDEX_SECTION, 7, 9, 10, 11, 12, 13, 15, 21, 23)
_COLUMN_TYPE, _INDEX_DETAILS = 5, 6
_COLUMN_FIELDS = (2, 3, 4, _COLUMN_TYPE, 6, 7)
_COLUMN_TYPES = re.compile(rb"string|double|bool|(list\.)?struct|fixed_size_list:float:[0-9]+")


def manifest_path(version: int) -> str:
    """Returns the path of a manifest within its dataset. Newer versions sort first."""
    return f"{VERSIONS}{_LAST - version:020}.manifest"


def version_of(path: str) -> int:
    """Returns the version of a manifest, or 0 for any other path."""
    found = _PATH.search(path)
    return max(_LAST - int(found[1]), 0) if found else 0


def newest_first(volume: Volume, directory: str, page_size: int) -> Iterator[tuple[int, Entry]]:
    """Yields the versions of the dataset in `directory`, with their manifests."""
    token = None
    while True:
        page = volume.list_page(directory + VERSIONS, token=token, limit=page_size)
        yield from ((number, it) for it in page.entries if (number := version_of(it.path)))
        if (token := page.next_token) is None:
            return


def check_manifest(path: str, content: bytes) -> None:
    """Raises Corrupt unless the manifest is of a kind that Holdfast writes."""
    try:
        position, magic = _FOOTER.unpack(content[-_FOOTER.size :])
        manifest = _message_at(content, position)
        if magic != b"LANC" or position + 4 + len(manifest) + _FOOTER.size != len(content):
            raise ValueError("its footer is damaged")
        if _values(manifest, _VERSION, _MANIFEST_FIELDS) != [version_of(path)]:
            raise ValueError("it is of another version than its name says")
        for column in _values(manifest, _SCHEMA):
            (kind,) = _values(column, _COLUMN_TYPE, _COLUMN_FIELDS)
            if not _COLUMN_TYPES.fullmatch(kind):
                raise ValueError("a column has an unsupported type")
        for offset in _values(manifest, _INDEX_SECTION):
            for index in _values(_message_at(content, offset), 1):
                (details,) = _values(index, _INDEX_DETAILS)
                if not _is_supported(details):
                    raise ValueError("it has an index of an unsupported type")
    except (ValueError, TypeError, OverflowError, DecodeError, struct.error) as error:
        raise Corrupt(
            f"{path} was damaged or changed by another program ({error}): remove it, or restore "
            "the index from a snapshot"
        ) from None


def _is_supported(details: bytes) -> bool:
    if (kind := _values(details, 1)) == [b"/lance.table.InvertedIndexDetails"]:
        (options,) = _values(details, 2)
        return _values(options, 1) == [TOKENIZER.encode()]
    return kind == [b"/lance.index.pb.VectorIndexDetails"]


def _message_at(content: bytes, position: int) -> bytes:
    (size,) = struct.unpack_from("<I", content, position)
    return content[position + 4 : position + 4 + size]


def _values(message: bytes, number: int, allowed: Collection[int] = ()) -> list[Any]:
    parsed: Any = UnknownFieldSet(Empty.FromString(message))
    fields = list(parsed)
    if allowed and (others := {field.field_number for field in fields} - set(allowed)):
        raise ValueError(f"it uses unsupported features, in fields {sorted(others)}")
    return [field.data for field in fields if field.field_number == number]
