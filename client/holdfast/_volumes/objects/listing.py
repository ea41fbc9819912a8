"""Lists objects or their versions in full pages, with any delimiter."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from holdfast._volumes.namespace import Namespace
from holdfast._volumes.objects.values import ObjectPage, object_of
from holdfast_kvstore.objects.limits import PAGE_MAX
from holdfast_kvstore.objects.names import version_id
from holdfast_proto import namespace_pb2 as ns

_BEHIND = b"\xff"
"""A byte that sorts after every byte of UTF-8 text."""
_SKIPPING_PAGE = 64
"""The page size after a page that ended inside a common prefix. It is small because further entries
under that prefix are discarded."""


def list_objects(
    namespace: Namespace, query: ns.ReadOperation, delimiter: str, limit: int
) -> ObjectPage:
    """Returns up to `limit` objects and common prefixes after the query's cursor."""
    is_versions = query.kind == ns.ReadOperation.VERSIONS
    query.recursive = delimiter != "/"  # With "/", each directory is one common prefix.
    query.limit = min(limit + 1, PAGE_MAX)
    found = list(islice(_rolled_up(namespace, query, delimiter), limit + 1))
    more, found = len(found) > limit, found[:limit]
    last = found[-1] if found else ""
    return ObjectPage(
        [object_of(each) for each in found if not isinstance(each, str)],
        [each for each in found if isinstance(each, str)],
        more,
        last if isinstance(last, str) else last.path,
        _marker(last) if is_versions and not isinstance(last, str) else None,
    )


def _marker(entry: ns.NamedInode) -> str:
    version = version_id(entry.inode.version)
    return f"{version}.{entry.position.hex()}" if entry.position else version


def _rolled_up(
    namespace: Namespace, query: ns.ReadOperation, delimiter: str
) -> Iterator[ns.NamedInode | str]:
    skipped = _common_prefix(query.cursor.partition(b"\0")[0].decode(), query.path, delimiter)
    while True:
        if skipped and query.cursor.startswith(skipped.encode()):
            query.cursor = skipped.encode() + _BEHIND
            query.ClearField("version")
        result = namespace.read(query)
        for entry in result.entries:
            common = _common_prefix(entry.path, query.path, delimiter)
            if common is None:
                yield entry
            elif common != skipped:
                skipped = common
                yield common
        if not result.HasField("cursor"):
            return
        query.cursor = result.cursor
        query.ClearField("version")
        is_skipping = query.recursive and skipped and result.cursor.startswith(skipped.encode())
        query.limit = _SKIPPING_PAGE if is_skipping else min(2 * query.limit, PAGE_MAX)


def _common_prefix(key: str, prefix: str, delimiter: str) -> str | None:
    at = key.find(delimiter, len(prefix)) if delimiter and key.startswith(prefix) else -1
    return None if at < 0 else key[: at + len(delimiter)]


def archived_versions(
    namespace: Namespace, volume: int, prefix: str = ""
) -> Iterator[ns.NamedInode]:
    """Yields the noncurrent versions of objects, and all delete markers."""
    query = ns.ReadOperation(kind=ns.ReadOperation.VERSIONS, volume=volume, path=prefix)
    return (it for page in namespace.pages(query) for it in page.entries if it.inode.archived_at_ms)
