"""The calls on a volume's objects."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Unpack

from holdfast._meta import metadata_methods as methods
from holdfast._volumes.data.pinned import PinnedFile
from holdfast._volumes.data.reading import Reader
from holdfast._volumes.data.writing import Writer
from holdfast._volumes.objects.aio import ObjectsAio
from holdfast._volumes.objects.copying import CopySource, copy_from
from holdfast._volumes.objects.listing import list_objects
from holdfast._volumes.objects.uploads import ObjectUploads
from holdfast._volumes.objects.values import (
    LifecycleRule,
    ObjectDelete,
    ObjectInfo,
    ObjectPage,
    ObjectPut,
    ObjectSettings,
    Versioning,
    checked_key,
    object_of,
    request_settings,
    settings_of,
    version_number,
)
from holdfast._volumes.objects.writer import ObjectWriter, object_operation
from holdfast._volumes.operations import (
    Attributes,
    checked_offset,
    clamped_range,
    configured,
    only,
    send_each,
)
from holdfast._volumes.values import info_of
from holdfast.errors import HoldfastError
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects.limits import PAGE_MAX, PATH_BYTES_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_proto import namespace_pb2 as ns

_AFTER_BYTES_MAX = 64 << 10
"""The limit on `after`. A mount or a directory rename can make paths longer than any key."""
_MARKER = re.compile(r"(null|[0-9a-f]{16})\.(?P<position>[0-9a-f]{34})")
"""A version id with its position in a listing, which stays valid if the version is deleted."""
_Kind = ns.WriteOperation
ObjectName = tuple[str, str | None]
"""A key, and a version id or None for the current version."""


class Objects:
    """`volume.objects`: a volume's files with the semantics of S3. Thread-safe.

        volume.objects.put("/any/../key/", b"bytes", etag=md5, tags={"team": "vision"})
        with volume.objects.open("/any/../key/") as file:
            file.read(0, 3)

    A key is any text of 1 to 1,024 bytes without NUL. A directory from `mkdir` appears as an empty
    object. A symbolic link appears as an object that contains its target, except in
    `following_links`. The `_many` calls share round trips, and return each failure in place of its
    value. Errors are those of `Volume`. If a delete marker was found instead of an object,
    `details["delete_marker"]` of NotFound is its version id.
    """

    def __init__(self, reader: Reader, writer: Writer, follows_links: bool = False) -> None:
        self._follows_links = follows_links
        self._reader = reader
        self._writer = writer
        self._namespace = writer.namespace
        self._id = writer.volume.id
        self.uploads = ObjectUploads(writer)

    @cached_property
    def following_links(self) -> Objects:
        """The same objects, where reads and listings of current versions follow symbolic links."""
        return Objects(self._reader, self._writer, follows_links=True)

    @cached_property
    def aio(self) -> ObjectsAio:
        """The asyncio form of the calls on small objects."""
        reads = self.stat_many, self.open_many, self.read_many
        return ObjectsAio(*reads, self.put_many, self.delete_many)

    # ------------------------------------------------------------------------ reading

    def stat(self, key: str, version: str | None = None) -> ObjectInfo:
        """Returns the attributes of an object."""
        return only(self.stat_many([(key, version)]))

    def stat_many(self, names: Iterable[ObjectName]) -> list[ObjectInfo | HoldfastError]:
        """As `stat`, for each (key, version)."""
        return send_each(
            names,
            lambda name: self._query(ns.ReadOperation.STAT, *name),
            self._namespace.read_all,
            lambda result: object_of(result.entry),
        )

    def open(self, key: str, version: str | None = None) -> PinnedFile[ObjectInfo]:
        """Returns one version of an object for reading. The caller must close it."""
        return only(self.open_many([(key, version)]))

    def open_many(
        self, names: Iterable[ObjectName]
    ) -> list[PinnedFile[ObjectInfo] | HoldfastError]:
        """As `open`, for each (key, version)."""
        return send_each(
            names,
            lambda name: self._query(ns.ReadOperation.OPEN, *name),
            self._reader.open_each,
            lambda layout: PinnedFile(self._reader, layout, object_of(layout.entry)),
        )

    def read_many(
        self, ranges: Iterable[tuple[PinnedFile[ObjectInfo], int, int | None]]
    ) -> list[bytes | HoldfastError]:
        """As `file.read(offset, length)`, for each (file, offset, length) of this volume."""
        return self._reader.read_each(
            [(file._layout, *clamped_range(file.info.size, at, size)) for file, at, size in ranges]
        )

    def list_page(
        self,
        prefix: str = "",
        *,
        delimiter: str = "",
        after: str = "",
        limit: int = PAGE_MAX,
        versions: bool = False,
        after_version: str | None = None,
    ) -> ObjectPage:
        """Returns the objects whose keys start with `prefix`, in byte order.

        Args:
            prefix: Any text.
            delimiter: Keys that contain it after the prefix are rolled up into common prefixes.
            after: Leave out the keys and common prefixes up to and including this one.
            limit: Objects and common prefixes together, from 0 to 1,000.
            versions: List all versions and delete markers, the newest of each key first.
            after_version: Continue after this version of the key `after`. Pass `last_version`.
        """
        encode_literal(prefix, PATH_BYTES_MAX)
        encode_literal(delimiter, PATH_BYTES_MAX)
        check_integer("limit", limit, 0, PAGE_MAX)
        kind = ns.ReadOperation.VERSIONS if versions else ns.ReadOperation.LIST
        query = ns.ReadOperation(kind=kind, volume=self._id, path=prefix, as_object=True)
        query.follow_links = self._follows_links
        query.cursor = encode_literal(after, _AFTER_BYTES_MAX)
        if versions and (marker := _MARKER.fullmatch(after_version or "")):
            query.cursor += b"\0" + bytes.fromhex(marker["position"])
        elif versions and (version := version_number(after_version)) is not None:
            query.version = version
        elif versions and after:
            query.cursor += b"\0" + b"\xff" * 8  # Skip every version of the key.
        return list_objects(self._namespace, query, delimiter, limit)

    def _query(
        self, kind: ns.ReadOperation.Kind.ValueType, key: str, version: str | None
    ) -> ns.ReadOperation:
        return ns.ReadOperation(
            kind=kind,
            volume=self._id,
            path=checked_key(key),
            as_object=True,
            version=version_number(version),
            follow_links=self._follows_links,
        )

    # ------------------------------------------------------------------------ writing

    def put(
        self,
        key: str,
        data: Any,
        *,
        etag: str = "",
        if_absent: bool = False,
        if_match: str | None = None,
        **attributes: Unpack[Attributes],
    ) -> ObjectInfo:
        """As `Volume.put`, from memory. `etag` takes the place of the cluster's own.

        `if_match="*"` requires that the object exists. `details["etag"]` of ConditionFailed is
        empty if it does not.
        """
        return only(self.put_many([ObjectPut(key, data, etag, if_absent, if_match, attributes)]))

    def put_many(self, puts: Iterable[ObjectPut]) -> list[ObjectInfo | HoldfastError]:
        """As `put`, in order."""

        def prepare(put: ObjectPut) -> tuple[ns.WriteOperation, Any]:
            operation = object_operation(_Kind.PUT, self._id, put.key, put.etag)
            return configured(operation, put.if_absent, put.if_match, put.attributes), put.data

        return send_each(
            puts, prepare, self._writer.commit_all, lambda result: object_of(result.entry)
        )

    def writer(
        self, key: str, *, size: int = 0, if_absent: bool = False, if_match: str | None = None
    ) -> ObjectWriter[ObjectInfo]:
        """Returns a writer for an object of any size. Nothing is sent yet.

        `size` is a hint: it saves round trips, and an object beyond a quota is refused early.
        """
        operation = configured(object_operation(_Kind.PUT, self._id, key), if_absent, if_match)
        return ObjectWriter(self._writer, operation, object_of, size)

    def copy(
        self,
        source: CopySource,
        key: str,
        *,
        etag: str = "",
        if_absent: bool = False,
        if_match: str | None = None,
        **attributes: Unpack[Attributes],
    ) -> ObjectInfo:
        """As `put`, with the content of `source`. None of the source's attributes are copied."""
        operation = object_operation(_Kind.COPY, self._id, key, etag)
        configured(operation, if_absent, if_match, attributes)
        return object_of(copy_from(self._writer, operation, source))

    def set_attributes(
        self, key: str, version: str | None = None, **attributes: Unpack[Attributes]
    ) -> ObjectInfo:
        """Changes attributes, such as `tags`, without making a new version."""
        operation = object_operation(_Kind.SET_ATTRIBUTES, self._id, key)
        if (number := version_number(version)) is not None:
            operation.version = number
        return object_of(self._namespace.write(configured(operation, attributes=attributes)).entry)

    def delete(self, key: str, version: str | None = None) -> ObjectInfo | None:
        """Deletes an object, or one version of it permanently. A missing one is not an error.

        Returns the delete marker that was added, or the version that was deleted, if any.
        """
        return only(self.delete_many([ObjectDelete(key, version)]))

    def delete_many(
        self, deletes: Iterable[ObjectDelete]
    ) -> list[ObjectInfo | HoldfastError | None]:
        """As `delete`, in order, and with conditions."""

        def prepare(delete: ObjectDelete) -> ns.WriteOperation:
            operation = object_operation(_Kind.DELETE, self._id, delete.key)
            if (number := version_number(delete.version)) is not None:
                operation.version = number
            if delete.if_size is not None:
                operation.if_size = checked_offset("if_size", delete.if_size)
            if delete.if_mtime_s is not None:
                check_integer("if_mtime_s", delete.if_mtime_s, -(2**63), 2**63 - 1)
                operation.if_mtime_s = delete.if_mtime_s
            return configured(operation, if_match=delete.if_match)

        return send_each(
            deletes,
            prepare,
            self._namespace.write_all,
            lambda result: object_of(result.entry) if result.HasField("entry") else None,
        )

    # ------------------------------------------------------------------------ the whole volume

    def settings(self) -> ObjectSettings:
        """Returns the volume's versioning state, properties and lifecycle rules."""
        return settings_of(self._namespace.call(methods.DESCRIBE_VOLUME, self._request()))

    def configure(
        self,
        *,
        versioning: Versioning | None = None,
        properties: Mapping[str, str | None] | None = None,
        lifecycle: Sequence[LifecycleRule] | None = None,
    ) -> None:
        """Changes the settings that are given, atomically. It needs the action `manage`.

        Args:
            versioning: "enabled" or "suspended". It applies to every protocol.
            properties: Are merged into those that exist. None removes one.
            lifecycle: Replaces all rules.
        """
        request = self._request()
        request_settings(request, versioning, properties, lifecycle)
        self._namespace.change(methods.UPDATE_VOLUME, request)

    def _request(self) -> ns.VolumeRequest:
        return ns.VolumeRequest(name=info_of(self._writer.volume).name, id=self._id)
