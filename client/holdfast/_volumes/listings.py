"""The calls of a volume that list its files and its changes."""

from __future__ import annotations

import base64
from collections.abc import Iterator

from holdfast._volumes.files import Files
from holdfast._volumes.values import (
    FOLLOW_S,
    Change,
    ChangePage,
    Entry,
    ListPage,
    entry_of,
)
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_integer, check_text, checked_ms
from holdfast_kvstore.objects.limits import PAGE_MAX
from holdfast_kvstore.objects.names import encode_prefix
from holdfast_proto import namespace_pb2 as ns

_CURSOR_BYTES_MAX = 64 << 10
"""The limit on a cursor. It exceeds the path limit, as a directory rename can lengthen paths."""


class Listings(Files):
    """A base of `Volume`, whose docstring applies to every call here."""

    def list(
        self, prefix: str = "", *, recursive: bool = False, start_after: str = ""
    ) -> Iterator[Entry]:
        """Yields the entries whose paths start with `prefix`, in byte order, as S3 does.

        An entry that exists throughout the listing is yielded exactly once.

        Args:
            prefix: Such as "a/" for the content of the directory "a".
            recursive: Descend into directories. Only those that were made with `mkdir` are then
                yielded themselves.
            start_after: Leave out the paths up to and including this one.
        """
        page = self.list_page(prefix, recursive=recursive, start_after=start_after)

        def entries(page: ListPage) -> Iterator[Entry]:
            yield from page.entries
            while page.next_token is not None:
                page = self.list_page(prefix, recursive=recursive, token=page.next_token)
                yield from page.entries

        return entries(page)

    def list_page(
        self,
        prefix: str = "",
        *,
        recursive: bool = False,
        start_after: str = "",
        token: str | None = None,
        limit: int = PAGE_MAX,
    ) -> ListPage:
        """Returns one page of `list`, of up to `limit` entries (at most 1,000).

        `token` is the `next_token` of the page before, and takes the place of `start_after`.
        """
        encode_prefix(prefix)
        check_integer("limit", limit, 1, PAGE_MAX)
        check_text("start_after", start_after)
        try:
            cursor = (
                base64.b64decode(token, b"-_", validate=True) if token else start_after.encode()
            )
        except (TypeError, ValueError):
            raise InvalidArgument("the token is not one that a listing returned") from None
        if len(cursor) > _CURSOR_BYTES_MAX:
            raise InvalidArgument(f"start_after or token is longer than {_CURSOR_BYTES_MAX} bytes")
        query = ns.ReadOperation(kind=ns.ReadOperation.LIST, volume=self._id, path=prefix)
        query.recursive, query.cursor, query.limit = bool(recursive), cursor, limit
        result = self._namespace.read(query)
        following = base64.urlsafe_b64encode(result.cursor).decode()
        return ListPage([entry_of(entry) for entry in result.entries], following or None)

    def changes(self, after: int | None = None, *, follow: bool = False) -> Iterator[Change]:
        """Yields the volume's changes in order.

            for change in volume.changes(after=saved_position, follow=True):
                print(change.kind, change.path)

        Args:
            after: The position of the last change that was seen, or `info().position` for only new
                ones. By default, starts with the oldest change that is kept.
            follow: Wait for further changes instead of ending.

        Raises:
            Expired: The changes that follow `after` are no longer kept.
        """
        page = self.changes_page(after)

        def changes(page: ChangePage) -> Iterator[Change]:
            yield from page.changes
            while page.more or follow:
                page = self.changes_page(page.position, wait_s=FOLLOW_S if follow else 0)
                yield from page.changes

        return changes(page)

    def changes_page(
        self, after: int | None = None, *, limit: int = PAGE_MAX, wait_s: float = 0
    ) -> ChangePage:
        """Returns one page of `changes`, of up to `limit` changes (at most 1,000).

        If no change follows `after` yet, it waits for up to `wait_s` (at most an hour).
        """
        checked_ms("wait_s", wait_s, 1000 * FOLLOW_S)
        check_integer("limit", limit, 1, PAGE_MAX)
        query = ns.ReadOperation(kind=ns.ReadOperation.CHANGES, volume=self._id, limit=limit)
        if after is not None:
            check_integer("after", after, 0, 2**63 - 1)
            query.position = after
        result = self._namespace.read_changes(query, wait_s)
        changes = [
            Change(
                c.position, c.kind, c.path, c.source, c.etag, c.size, c.time_ms, c.inode, c.origin
            )
            for c in result.changes
        ]
        return ChangePage(changes, result.position, result.more, result.restored_position)
