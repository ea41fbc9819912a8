"""A bucket of S3, Google Cloud Storage or Azure, or a local directory, through obstore."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import cached_property
from importlib.util import find_spec
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from holdfast._buckets.checksums import EtagDigest, parts_of
from holdfast._buckets.failures import translated
from holdfast._buckets.read_ahead import read_ahead
from holdfast._buckets.urls import KEY_RULE, is_addressable, is_bucket_url, split_bucket_url
from holdfast.errors import (
    AlreadyExists,
    ConditionFailed,
    Corrupt,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from holdfast_kvstore.runtime.files import sync

if TYPE_CHECKING:
    from obstore import GetOptions, ObjectMeta
    from obstore.store import ObjectStore

    from holdfast._buckets.aws import Aws

__all__ = ["Bucket", "BucketObject", "Download", "Listing", "is_bucket_url", "open_bucket"]

PART_BYTES = 8 << 20
_PARTS_IN_FLIGHT = 3
_PARTS_MAX = 9000
"""S3 allows 10,000 parts. The margin is for a file that grows while it is uploaded."""
_KEYS_PER_REQUEST = 1000
_EPOCH = datetime.fromtimestamp(0, UTC)


class BucketObject(NamedTuple):
    """One object. Its key is relative to the URL that was opened."""

    key: str
    size: int
    mtime_ns: int
    """When the store received the object, by the store's clock."""
    etag: str


_Objects = list[BucketObject]
_Keys = list[str]


class Download(NamedTuple):
    """One version of an object. `chunks` raises ConditionFailed if it is replaced during a read."""

    object: BucketObject
    attributes: Mapping[str, str]
    """User metadata, and headers such as "Content-Type" in exactly that spelling."""
    chunks: Iterator[bytes]


class Listing(NamedTuple):
    """The entries of one directory, in no particular order."""

    objects: Sequence[BucketObject]
    directories: Sequence[str]
    """The keys of the subdirectories, which end with "/"."""
    marker: BucketObject | None
    """The directory marker: an object whose key is the directory's path, with the final "/"."""


def open_bucket(url: str) -> Bucket:
    """Opens the objects below a URL with the user's usual credentials, without reading any.

    Raises InvalidArgument, Unauthenticated, or FailedPrecondition without the extra `buckets`.
    """
    root, path = split_bucket_url(url)
    if not (find_spec("obstore") and find_spec("botocore")):
        raise FailedPrecondition("other object stores need Holdfast's extra `buckets`")
    if (path := path.removesuffix("/")) and not is_addressable(path):
        raise InvalidArgument(f"cannot open {url!r}: {KEY_RULE}")
    from holdfast._buckets import stores

    with _translating(f"open {url}"):
        if not root.startswith("s3://"):
            return Bucket(stores.other_store(root), root, path and f"{path}/")
        from holdfast._buckets.aws import Aws

        aws = Aws()
        return Bucket(stores.s3_store(root, aws), root, path and f"{path}/", aws)


def matches_etag(etag: str, chunks: Iterable[bytes]) -> bool:
    """Returns whether `etag` is the ETag that `chunks` get when `Bucket.put` uploads them."""
    if parts_of(etag) is None:
        return False
    digest = EtagDigest(PART_BYTES)
    for chunk in chunks:
        digest.update(chunk)
    return digest.matches(etag)


class Bucket:
    """The objects below one URL. It is thread-safe, and raises only `HoldfastError`.

    Every request has a deadline and a bounded number of retries.
    """

    def __init__(self, store: ObjectStore, root: str, prefix: str, aws: Aws | None = None) -> None:
        self._store, self._root, self._prefix, self._aws = store, root, prefix, aws
        self._is_local = root == "file://"
        self._name = root.partition("://")[2]
        self.url = f"{root}/{prefix}"
        """The URL that was opened, with a final "/"."""

    @cached_property
    def volume_id(self) -> str:
        """The bucket's `Volume.global_id` if the store is Holdfast's own gateway, or ""."""
        with _translating(f"open {self.url}"):
            return self._aws.volume_id(self._name) if self._aws else ""

    def list(self, directory: str = "") -> Iterator[BucketObject]:
        """Yields all objects below a directory, in any order. It raises an error if it cannot list
        one of them.

        obstore drops a final "/" from a key, so "a/" appears as "a". Use this method only for keys
        that `put` wrote, which never end with "/".
        """
        with _translating(f"list {self.url}{directory}"):
            for page in self._store.list(self._directory(directory), chunk_size=_KEYS_PER_REQUEST):
                yield from (found for found in map(self._object, page) if found.key)

    def first(self, directory: str) -> BucketObject | None:
        """Returns one object below a directory, preferably the directory marker, or None."""
        prefix = self._directory(directory)
        try:
            with _translating(f"list {self.url}{directory}"):
                page = next(iter(self._store.list(prefix, chunk_size=1)), None)
        except InvalidArgument as error:
            if KEY_RULE not in error.message:
                raise
            # obstore cannot address the key that it found, so report it by its directory.
            return BucketObject(f"{directory}/", 0, 0, "")
        return self._object(page[0]) if page else None

    def list_directory(self, directory: str) -> Listing:
        """Returns all entries of a directory, such as "" or "a/", under their literal keys.

        obstore fails on a key that it cannot address. On S3, botocore then lists the directory.
        """
        prefix = self._directory(directory)
        try:
            with _translating(f"list {self.url}{directory}"):
                found = self._store.list_with_delimiter(prefix)
            objects = [self._object(meta) for meta in found["objects"]]
            directories = [f"{it}/"[len(self._prefix) :] for it in found["common_prefixes"]]
        except InvalidArgument as error:
            if self._aws is None or KEY_RULE not in error.message:
                raise
            objects, directories = self._list_literally(self._aws, directory)
        own = (directory, directory.removesuffix("/"))
        marker = next((it for it in objects if it.key in own), None)
        return Listing([it for it in objects if it is not marker], directories, marker)

    def _list_literally(self, aws: Aws, directory: str) -> tuple[_Objects, _Keys]:
        objects: _Objects = []
        directories: _Keys = []
        start = len(self._prefix)
        with _translating(f"list {self.url}{directory}"):
            pages = aws.client().get_paginator("list_objects_v2")
            query = {"Bucket": self._name, "Prefix": self._prefix + directory, "Delimiter": "/"}
            for page in pages.paginate(**query, **aws.payer):
                directories += [it["Prefix"][start:] for it in page.get("CommonPrefixes", ())]
                objects += [
                    BucketObject(it["Key"][start:], it["Size"], _ns(it["LastModified"]), it["ETag"])
                    for it in page.get("Contents", ())
                ]
        return objects, directories

    def attributes(self, key: str) -> Mapping[str, str]:
        """Returns the attributes that a `Download` would have. Raises NotFound."""
        with _translating(f"read {self.url}{key}"):
            return self._store.get(self._path(key), options={"head": True}).attributes

    def head(self, key: str) -> BucketObject:
        """Returns an object's key, size, time and ETag. Raises NotFound."""
        with _translating(f"read {self.url}{key}"):
            return self._object(self._store.head(self._path(key)))

    def read(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """Returns an object, or its bytes from `start` up to `end`. Raises NotFound."""
        return b"".join(self.get(key, start, end).chunks)

    def get(self, key: str, start: int = 0, end: int | None = None) -> Download:
        """Downloads an object or a range of it in chunks, prefetching the next few in parallel."""
        if end is not None and end <= start:
            return Download(self.head(key), {}, iter(()))
        options: GetOptions = {}
        if start or end is not None:
            options["range"] = (start, min(start + PART_BYTES, end or start + PART_BYTES))
        with _translating(f"read {self.url}{key}"):
            # A ranged GET fails on an empty object. So a download of a whole object starts with a
            # GET without a range, and reads only the first part of the response.
            result = self._store.get(self._path(key), options=options)
            found, attributes = self._object(result.meta), result.attributes
            first = bytes(next(iter(result.stream(PART_BYTES)), b""))
        end = found.size if end is None else min(end, found.size)
        return Download(found, attributes, self._chunks(found, first, start, end))

    def _chunks(self, found: BucketObject, first: bytes, start: int, end: int) -> Iterator[bytes]:
        action = f"read {self.url}{found.key}"

        def part(offset: int) -> bytes:
            stop = min(offset + PART_BYTES, end)
            options: GetOptions = {"range": (offset, stop), "if_match": found.etag or None}
            with _translating(action):
                result = self._store.get(self._path(found.key), options=options)
                if self._object(result.meta) != found:  # Some stores ignore the condition.
                    raise ConditionFailed(f"cannot {action}: the object has changed meanwhile")
                data = b"".join(result.stream(PART_BYTES))  # `result.bytes()` would copy twice.
            if len(data) != stop - offset:
                raise Corrupt(f"cannot {action}: {len(data)} of {stop - offset} bytes arrived")
            return data

        if start + len(first) > end:
            raise Corrupt(f"cannot {action}: it is longer than the store has announced")
        yield first
        if offsets := range(start + len(first), end, PART_BYTES):
            yield from read_ahead(part, offsets, _PARTS_IN_FLIGHT)

    def verified(self, download: Download) -> Iterator[bytes]:
        """Yields a whole object, and then raises Corrupt if the content does not match its ETag."""
        found = download.object
        parts = None if self._is_local else parts_of(found.etag)
        part_bytes = self._part_bytes(found, 1) if parts and parts > 1 else found.size or 1
        if parts is None or not part_bytes or (parts > 1 and -(-found.size // part_bytes) != parts):
            yield from download.chunks
            return
        digest = EtagDigest(part_bytes)
        for chunk in download.chunks:
            digest.update(chunk)
            yield chunk
        if digest.matches(found.etag):
            return
        # A mismatch does not prove corruption if the object is encrypted or has parts of unequal
        # size, because `EtagDigest` cannot compute such an ETag. So check the part sizes first.
        sizes = (self._part_bytes(found, part) for part in range(1, parts) or [0])
        if self._aws is None or all(size in (part_bytes, 0) for size in sizes):
            raise Corrupt(
                "its content does not match its ETag: if this store's ETags are not MD5 "
                "digests, pass --ignore-checksum"
            )

    def _part_bytes(self, found: BucketObject, part: int) -> int | None:
        if self._aws is None:
            return None
        with _translating(f"read {self.url}{found.key}"):
            return self._aws.part_bytes(self._name, self._path(found.key), part)

    def put(
        self,
        key: str,
        data: bytes | Iterable[bytes],
        *,
        size: int = 0,
        if_absent: bool = False,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        """Stores an object atomically and durably. Errors from reading `data` are not translated.

        Args:
            key: The object's key.
            data: Its content. Content above 8 MiB is sent as a multipart upload.
            size: The expected size. Without it, S3 takes at most 78 GiB.
            if_absent: Raise AlreadyExists if the key is taken. Up to 8 MiB this is atomic. For a
                larger object it is checked before the upload.
            attributes: As in `Download.attributes`. They are not stored for a `file://` URL.
        """
        path, action = self._path(key), f"write {self.url}{key}"
        kept = None if self._is_local else dict(attributes or {})
        rest = iter([data] if isinstance(data, bytes) else data)
        head, head_bytes = [], 0
        while head_bytes <= PART_BYTES and (chunk := next(rest, None)) is not None:
            head.append(chunk)
            head_bytes += len(chunk)
        if head_bytes <= PART_BYTES:
            with _translating(action):
                self._store.put(
                    path,
                    b"".join(head),
                    attributes=kept,
                    mode="create" if if_absent else "overwrite",
                    use_multipart=False,
                )
        else:
            if if_absent:
                with suppress(NotFound):
                    self.head(key)
                    raise AlreadyExists(f"cannot {action}: the object exists")
            self._upload(key, chain(head, rest), size, kept)
        if self._is_local:
            with _translating(action):
                self._sync(key)

    def _upload(
        self, key: str, chunks: Iterator[bytes], size: int, attributes: dict[str, str] | None
    ) -> None:
        failures: list[BaseException] = []

        def pulled(pool: ThreadPoolExecutor) -> Iterator[bytes]:
            # Read `chunks` on another thread. Reading it may call obstore, which does not allow
            # calls from inside one of its own callbacks, such as this generator.
            try:
                while (chunk := pool.submit(next, chunks, None).result()) is not None:
                    yield chunk
            except BaseException as error:
                failures.append(error)
                raise

        try:
            with ThreadPoolExecutor(1) as pool, _translating(f"write {self.url}{key}"):
                self._store.put(
                    self._path(key),
                    pulled(pool),
                    attributes=attributes,
                    chunk_size=max(PART_BYTES, -(-size // _PARTS_MAX)),
                    max_concurrency=_PARTS_IN_FLIGHT,
                )
        except HoldfastError as error:
            raise (failures[0] if failures else error) from None

    def _sync(self, key: str) -> None:
        """Syncs a local file and its parent directories, because obstore does not."""
        file = Path("/", self._path(key))
        for path in (file, *file.parents[: key.count("/") + 2]):
            sync(path)

    def delete(self, keys: str | Iterable[str]) -> None:
        """Deletes one object or many. A missing object is not an error."""
        paths = map(self._path, [keys] if isinstance(keys, str) else keys)
        # Stores other than S3 abandon a batch at a missing object, so they get one key at a time.
        while batch := [*islice(paths, _KEYS_PER_REQUEST if self._aws else 1)]:
            try:
                self._delete(batch)
            except Unavailable:
                # Retry once, because obstore does not retry a bulk delete (a POST) that failed on a
                # connection which the store had closed.
                self._delete(batch)

    def _delete(self, paths: _Keys) -> None:
        with _translating(f"delete {self._root}/{paths[0]}"), suppress(FileNotFoundError):
            self._store.delete(paths)

    def delete_marker(self, directory: str) -> None:
        """Deletes the object "a/". obstore would delete "a" instead, so this needs S3."""
        if self._aws is None:
            raise InvalidArgument(f"the marker {self.url}{directory} needs the store's own tool")
        with _translating(f"delete {self.url}{directory}"):
            self._aws.client().delete_object(
                Bucket=self._name, Key=f"{self._directory(directory)}/", **self._aws.payer
            )

    def _path(self, key: str) -> str:
        if not is_addressable(key):
            raise InvalidArgument(f"cannot address {self.url + key!r}: {KEY_RULE}")
        return self._prefix + key

    def _directory(self, directory: str) -> str | None:
        return self._path(directory.removesuffix("/")) if directory else self._prefix or None

    def _object(self, meta: ObjectMeta) -> BucketObject:
        key = meta["path"][len(self._prefix) :]
        return BucketObject(key, meta["size"], _ns(meta["last_modified"]), meta["e_tag"] or "")


def _ns(time: datetime) -> int:
    return (time - _EPOCH) // timedelta(microseconds=1) * 1000


@contextmanager
def _translating(action: str) -> Iterator[None]:
    try:
        yield
    except HoldfastError:
        raise
    except Exception as error:
        raise translated(error, action) from None
