"""A directory of another object store as one end of a copy."""

from __future__ import annotations

import mimetypes
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

from holdfast.buckets import KEY_RULE, Bucket, Listing, is_addressable, read_ahead
from holdfast.errors import (
    AlreadyExists,
    ConditionFailed,
    HoldfastError,
    InvalidArgument,
    NotFound,
)
from holdfast_cli.files.store import CHUNK_BYTES, HEADERS, FileError, IsExcluded, Item, OnError
from holdfast_kvstore.objects.s3_attributes import HEADER_NAME, decode_header, encode_header

_SOURCE_TIME = "holdfastmtime"
"""The metadata key for the source file's mtime, which cannot be set as the object's own time.

The key has no separator: Azure allows no "-" in it, and some proxies drop headers with a "_".
"""
_REQUESTS_PER_BATCH = 4
_LISTINGS_AHEAD = 8
_RESERVED = re.compile(
    r"(?i)content-?(type|disposition|encoding|language)|cache-?control|storage-?class"
)
"""Names that user metadata cannot have, because obstore would send them as HTTP headers."""
_In = TypeVar("_In")
_Out = TypeVar("_Out")


class BucketStore:
    """Implements `Store`. `root` is empty or ends with "/". A bucket has no modes and no links."""

    mode_bits = 0

    def __init__(self, bucket: Bucket, root: str, *, checksums: bool = True) -> None:
        self._bucket, self._root, self._checksums = bucket, root, checksums

    def name(self, path: str) -> str:
        return self._bucket.url + self._root + path

    def stat(self, path: str, *, follow: bool = False) -> Item:
        key = self._root + path
        if path:
            with suppress(NotFound):
                found = self._bucket.head(key)
                return Item(path, "file", found.size, None, found.mtime_ns, etag=found.etag)
        first = self._bucket.first(key)
        if first is None and key:
            raise NotFound(f"{self.name(path)} does not exist")
        is_marker = first is not None and first.key == key.removesuffix("/")
        mtime_ns = first.mtime_ns if first and is_marker else None
        return Item(path and f"{path}/", "directory", mtime_ns=mtime_ns)

    def source_time_ns(self, path: str) -> int | None:
        """Returns the mtime of the file that an object was copied from, if the copy stored it."""
        text = self._bucket.attributes(self._root + path).get(_SOURCE_TIME, "")
        return int(text) if re.fullmatch(r"-?\d{1,19}", text) else None

    def walk(self, on_error: OnError, is_excluded: IsExcluded) -> Iterator[Item]:
        return self._below("", self._listing(""), on_error, is_excluded)

    def _listing(self, path: str) -> Listing | HoldfastError:
        try:
            return self._bucket.list_directory(self._root + path)
        except HoldfastError as error:
            return error

    def _below(
        self, path: str, listing: Listing | HoldfastError, on_error: OnError, skips: IsExcluded
    ) -> Iterator[Item]:
        if isinstance(listing, HoldfastError):
            on_error(self.name(path), listing)
            return
        if listing.marker and listing.marker.size:
            on_error(self.name(path), InvalidArgument("a key that ends with '/' has content"))
        start, items = len(self._root), []
        for item in (
            *(Item(key[start:], "directory") for key in listing.directories),
            *(
                Item(it.key[start:], "file", it.size, None, it.mtime_ns, etag=it.etag)
                for it in listing.objects
            ),
        ):
            if is_addressable(item.path.removesuffix("/")) or skips(item.path):
                items.append(item)
            else:
                on_error(self.name(item.path), InvalidArgument(KEY_RULE))
        items.sort(key=lambda item: item.path)
        entered = [it.path for it in items if it.kind == "directory" and not skips(it.path)]
        listings = read_ahead(self._listing, entered, _LISTINGS_AHEAD)
        for item in items:
            if item.kind == "file" or skips(item.path):
                yield item
                continue
            inner = next(listings)
            yield replace(item, mtime_ns=_marker_time_ns(inner))
            yield from self._below(item.path, inner, on_error, skips)

    def open(self, item: Item) -> tuple[Item, Iterator[bytes]]:
        """Returns the current version of an object, with its metadata, and its verified content."""
        download = self._bucket.get(self._root + item.path)
        found, attributes = download.object, download.attributes
        # If the object is unchanged, keep the listing's time, which may be more precise.
        is_as_listed = found.etag.strip('"') == item.etag.strip('"')
        item = replace(
            item,
            size=found.size,
            mtime_ns=item.mtime_ns if is_as_listed else found.mtime_ns,
            headers={name: value for name, value in attributes.items() if name in HEADERS},
            metadata={
                name: decode_header(value)
                for name, value in attributes.items()
                if name not in HEADERS and name != _SOURCE_TIME
            },
        )
        return item, self._bucket.verified(download) if self._checksums else download.chunks

    def open_small(self, items: Sequence[Item]) -> list[tuple[Item, bytes] | FileError]:

        def fetch(item: Item) -> tuple[Item, bytes]:
            item, chunks = self.open(item)
            if item.size > CHUNK_BYTES:
                raise ConditionFailed("it has grown since it was listed: run the command again")
            return item, b"".join(chunks)

        return _each(fetch, items)

    def read(self, item: Item) -> Iterator[bytes]:
        return self.open(item)[1]

    def read_small(self, items: Sequence[Item]) -> list[bytes | FileError]:
        return [it[1] if isinstance(it, tuple) else it for it in self.open_small(items)]

    def write(self, item: Item, chunks: Iterable[bytes], *, overwrite: bool) -> None:
        if item.kind == "symlink":
            raise InvalidArgument(
                "a bucket has no symbolic links: use --exclude, or `cp --dereference`"
            )
        key, attributes = self._root + item.path, _attributes(item)
        try:
            self._bucket.put(
                key, chunks, size=item.size, if_absent=not overwrite, attributes=attributes
            )
        except AlreadyExists:
            raise AlreadyExists("the destination exists") from None

    def write_small(
        self, files: Sequence[tuple[Item, bytes]], *, overwrite: bool
    ) -> list[FileError | None]:
        return _each(lambda file: self.write(file[0], [file[1]], overwrite=overwrite), files)

    def set_mode(self, item: Item) -> None:
        raise AssertionError("no mode differs in the bits that a bucket keeps")

    def begin_directory(self, item: Item) -> None:
        """Does nothing, because a bucket's directories exist only through their objects."""

    def finish_directory(self, item: Item) -> None:
        """Does nothing, because a bucket's directories exist only through their objects."""

    def remove(self, item: Item, *, recursive: bool = False) -> None:
        key = self._root + item.path
        if item.kind == "file":
            with suppress(NotFound):
                if self._bucket.head(key).etag.strip('"') != item.etag.strip('"'):
                    raise ConditionFailed("it has changed meanwhile, and was not deleted")
                self._bucket.delete(key)
            return
        assert recursive, "nothing is moved out of a bucket"
        listing = self._bucket.list_directory(key)
        self._bucket.delete(it.key for it in listing.objects)
        for inner in listing.directories:
            self.remove(Item(inner[len(self._root) :], "directory"), recursive=True)
        if listing.marker:
            self._bucket.delete_marker(key)


def _marker_time_ns(listing: Listing | HoldfastError) -> int | None:
    """Returns the time of a directory's marker object, or None for an implicit directory."""
    if not isinstance(listing, Listing):
        return None
    if listing.marker:
        return listing.marker.mtime_ns
    # An empty directory can exist only through a marker object, which obstore hides on Azure.
    return None if listing.objects or listing.directories else time.time_ns()


def _each(call: Callable[[_In], _Out], inputs: Sequence[_In]) -> list[_Out | FileError]:
    """Calls `call` on the inputs in parallel. After one retryable error, the remaining inputs get
    that error without a call."""
    outages: list[HoldfastError] = []

    def attempt(value: _In) -> _Out | FileError:
        try:
            return outages[0] if outages else call(value)
        except HoldfastError as error:
            if error.retryable:
                outages.append(error)
            return error

    def attempt_share(first: int) -> list[_Out | FileError]:
        return [attempt(value) for value in inputs[first : first + share]]

    share = -(-len(inputs) // _REQUESTS_PER_BATCH) or 1
    shares = read_ahead(attempt_share, range(0, len(inputs), share), _REQUESTS_PER_BATCH)
    return [outcome for outcomes in shares for outcome in outcomes]


def _attributes(item: Item) -> dict[str, str]:
    attributes = {name: encode_header(value) for name, value in (item.headers or {}).items()}
    if "Content-Type" not in attributes:
        suffix = "." + item.path.rpartition(".")[2].lower() if "." in item.path else ""
        attributes["Content-Type"] = mimetypes.types_map.get(suffix, "application/octet-stream")
    for name, value in (item.metadata or {}).items():
        if (
            not HEADER_NAME.fullmatch(name)
            or _RESERVED.fullmatch(name)
            or name.lower() in attributes
        ):
            raise InvalidArgument(f"a bucket cannot keep its metadata with the name {name!r}")
        attributes[name.lower()] = encode_header(value)
    if item.mtime_ns is not None:
        attributes[_SOURCE_TIME] = str(item.mtime_ns)
    return attributes
