"""The calls of a volume that compare it, and that merge a clone."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from holdfast._volumes import differences
from holdfast._volumes.differences import Diff, DiffPage, MergeReport, Side, checked_paths
from holdfast._volumes.listings import Listings
from holdfast._volumes.values import info_of
from holdfast.errors import InvalidArgument, Unsupported
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects.limits import PAGE_MAX
from holdfast_proto import namespace_pb2 as ns


class Review(Listings):
    """A base of `Volume`, whose docstring applies to every call here."""

    def diff(
        self,
        later: Review | None = None,
        *,
        paths: Sequence[str] | None = None,
        renames: bool = True,
    ) -> Diff:
        """Yields the differences from this state to a `later` one that shares its history.

            for change in clone.diff():
                print(change.kind, change.path)

        Its duration depends on the size of the difference. Like a listing, it is exact only for
        what does not change meanwhile. A key with prefixes sees the paths that it may list.

        Args:
            later: A snapshot, clone or volume. Without it, this clone is compared with its base:
                its state when it was created or last merged. For that, the key needs the same
                rights in the origin.
            paths: The files and directories to compare; by default all.
            renames: With False, a rename appears as deletions and additions of each path.
        """
        fetch = partial(self.diff_page, later, paths=paths, renames=renames)
        if isinstance(later, Review):
            return Diff(fetch, self._reader, later._reader)
        return Diff(fetch, None, self._reader)

    def diff_page(
        self,
        later: Review | None = None,
        *,
        paths: Sequence[str] | None = None,
        renames: bool = True,
        token: str | None = None,
        limit: int = PAGE_MAX,
    ) -> DiffPage:
        """Returns one page of `diff`, of up to `limit` differences (at most 1,000)."""
        check_integer("limit", limit, 1, PAGE_MAX)
        query = ns.ReadOperation(kind=ns.ReadOperation.DIFF, volume=self._id, limit=limit)
        query.paths[:], query.ignores_renames = checked_paths(paths), not renames
        if later is not None:
            if not isinstance(later, Review):
                raise InvalidArgument(f"later must be a Volume, not {type(later).__name__}")
            if len({*map(self._namespace.router.site_of, (self._id, later._id))}) > 1:
                raise Unsupported("volumes whose homes are different sites cannot be compared")
            query.earlier_volume, query.volume = self._id, later._id
        return differences.read_diff(self._namespace, query, token)

    def merge(
        self,
        *,
        paths: Sequence[str] | None = None,
        prefer: Side | None = None,
        reviewed: str | None = None,
        dry_run: bool = False,
    ) -> MergeReport:
        """Applies this clone's changes to its origin, all at once, and copies no data.

            diff = clone.diff()
            if all(change.path.startswith("results/") for change in diff):
                clone.merge(reviewed=diff.state)

        The clone stays as it is, and can be merged again. One merge takes up to 10,000 changes.

        Args:
            paths: The files and directories to merge; by default all. The rest stays in `diff`.
            prefer: The side that wins each conflict: "clone" or "origin".
            reviewed: The `state` of a diff. The merge fails if the clone has changed since.
            dry_run: Change nothing, but return or raise what a merge would.

        Raises:
            MergeConflict: Both sides have changed a path, and none is preferred.
            ConditionFailed: The clone is not in the `reviewed` state.
        """
        request = ns.MergeRequest(
            name=info_of(self._record).name, id=self._id, paths=checked_paths(paths)
        )
        request.is_dry_run = bool(dry_run)
        return differences.merge(self._namespace, request, prefer, reviewed)
