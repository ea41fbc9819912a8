"""The calls of a volume that compare it, and that merge a clone."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Literal

from holdfast._meta import metadata_methods as methods
from holdfast._volumes.differences import Diff, DiffPage, State, checked_paths, read_diff
from holdfast._volumes.ignores import (
    PATTERN_BYTES_MAX,
    Ignores,
    checked_patterns,
    patterns_in,
)
from holdfast._volumes.listings import Listings
from holdfast._volumes.merging.run import MergeReport, run_merge
from holdfast._volumes.namespace import volume_request
from holdfast._volumes.values import info_of
from holdfast.errors import (
    ConditionFailed,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    IsADirectory,
    NotFound,
    Unsupported,
)
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects.limits import PAGE_MAX
from holdfast_kvstore.objects.units import IGNORE_FILE
from holdfast_proto import namespace_pb2 as ns

Side = Literal["clone", "origin"]
_SIDES = {
    None: ns.MergeRequest.NEITHER,
    "clone": ns.MergeRequest.CLONE,
    "origin": ns.MergeRequest.ORIGIN,
}


class Review(Listings):
    """A base of `Volume`, whose docstring applies to every call here."""

    def diff(
        self,
        later: Review | None = None,
        *,
        paths: Sequence[str] | None = None,
        renames: bool = True,
        exclude: Sequence[str] | None = None,
        incoming: bool = False,
    ) -> Diff:
        """Yields the differences from this state to a `later` one that shares its history.

            for change in clone.diff():
                print(change.kind, change.path)

        Its duration depends on the size of the difference. Like a listing, it is exact only for
        what does not change meanwhile. A key with prefixes sees the paths that it may list.

        Args:
            later: A snapshot, clone or volume. Without it, this clone is compared with its base:
                the last state that it has shared with its origin. That leaves out caches and what
                `.holdfastignore` names, and the key needs the same rights in the origin.
            paths: The files and directories to compare; by default all.
            renames: With False, a rename appears as deletions and additions of each path.
            exclude: Patterns of paths to leave out, in the syntax of `.gitignore`.
            incoming: Yield what the origin has changed since the base, which `pull` would take.
        """
        query, ignores = self._query(later, paths, renames, exclude, incoming)
        changed = later or (self._origin() if incoming else self)
        fetch = partial(read_diff, self._namespace, query, ignores=ignores, exists=changed.exists)
        return Diff(fetch, self._reader, changed._reader, is_from_base=later is None)

    def diff_page(
        self,
        later: Review | None = None,
        *,
        paths: Sequence[str] | None = None,
        renames: bool = True,
        exclude: Sequence[str] | None = None,
        incoming: bool = False,
        token: str | None = None,
        limit: int = PAGE_MAX,
    ) -> DiffPage:
        """Returns one page of `diff`, of up to `limit` differences (at most 1,000)."""
        check_integer("limit", limit, 1, PAGE_MAX)
        query, ignores = self._query(later, paths, renames, exclude, incoming)
        query.limit, changed = limit, later or (self._origin() if incoming else self)
        return read_diff(self._namespace, query, token, ignores, changed.exists)

    def merge(
        self,
        *,
        paths: Sequence[str] | None = None,
        exclude: Sequence[str] | None = None,
        prefer: Side | None = None,
        reviewed: str | None = None,
        dry_run: bool = False,
        delete: bool = False,
    ) -> MergeReport:
        """Applies this clone's changes to its origin, all at once.

            diff = clone.diff()
            if all(change.path.startswith("results/") for change in diff):
                clone.merge(reviewed=diff.state)

        A text that both sides have edited is merged by lines. The clone stays as it is, and can be
        merged again. One merge takes up to 250,000 changes.

        Args:
            paths: The files and directories to merge; by default all. The rest stays in `diff`.
            exclude: As for `diff`.
            prefer: The side that wins each conflict: "clone" or "origin".
            reviewed: The `state` of a diff. The merge fails if the clone has changed since, or if
                it would overwrite a change that the origin has made since.
            dry_run: Change nothing, but return or raise what a merge would.
            delete: Afterwards delete the clone, with its snapshots and what was excluded.

        Raises:
            MergeConflict: Both sides have changed a path, and none is preferred.
            ConditionFailed: The review is outdated.
        """
        request, ignores = self._merge_request(paths, prefer, dry_run), self._ignores(exclude)
        if delete and (
            request.paths or self._record.snapshot or "" not in self.permitted_prefixes("list")
        ):
            raise InvalidArgument(
                "a merge can delete only a clone that it merges in full: leave out the paths and "
                "the snapshot, and use a key for the whole clone"
            )
        if delete:
            self._namespace.session.require_clone_calls("a merge that deletes its clone")
        if reviewed is not None:
            state = State.parse(reviewed)
            if state.patterns != ignores.digest:
                raise ConditionFailed("the review has excluded other paths: review it again")
            request.if_state, request.options.reviewed_position = state.clone, state.origin_position
        report, merged_state = run_merge(self._namespace, request, ignores)
        if delete and not dry_run:
            self._delete_merged(merged_state)
        return report

    def pull(
        self,
        *,
        paths: Sequence[str] | None = None,
        exclude: Sequence[str] | None = None,
        prefer: Side | None = None,
        dry_run: bool = False,
    ) -> MergeReport:
        """Applies the origin's changes to this clone, all at once. It is `merge` in the other
        direction, and its arguments and errors are as there. The clone's own changes stay in its
        diff."""
        request = self._merge_request(paths, prefer, dry_run)
        request.options.is_pull = True
        return run_merge(self._namespace, request, self._ignores(exclude))[0]

    def resolve(self, paths: Sequence[str], *, reviewed: str | None = None) -> MergeReport:
        """Marks the conflicts at `paths` as resolved: the clone's version is the right one.

            clone.put("app.py", combined_by_hand)
            clone.resolve(["app.py"])
            clone.merge()

        The origin's present version becomes the base of these paths. So the diff then shows what a
        merge does to it, and what the origin changes later is merged as usual. Changes of the
        origin under `paths` that have no conflict are pulled.

        Args:
            paths: Files and directories.
            reviewed: The `state` of a diff. It fails if the origin has changed a path since.
        """
        request = self._merge_request(paths or [], "clone", dry_run=False)
        request.options.is_pull = True
        if reviewed is not None:
            request.options.reviewed_position = State.parse(reviewed).origin_position
        run = partial(run_merge, self._namespace, request, self._ignores(None), resolved=paths)
        try:
            return run()[0]
        except (NotFound, FailedPrecondition):
            related = self._origins_paths(paths)
            if not related or {*related} == {*paths}:
                raise
        request.paths[:] = checked_paths(related)
        return run()[0]

    def _origins_paths(self, paths: Sequence[str]) -> list[str]:
        """Returns the origin's changes that conflicts at `paths` are about. After a rename on
        either side, or between a file and a directory, those have other paths."""

        def is_named(path: str, names: Sequence[str]) -> bool:
            return any(f"{path}/".startswith(f"{it.removesuffix('/')}/") for it in names)

        own = (it for it in self.diff() if it.before and it.kind == "renamed")
        wanted = [*paths, *(it.before.path for it in own if it.before and is_named(it.path, paths))]
        related = []
        for change in self.diff(incoming=True):
            ends = [change.path, *([change.before.path] if change.before else [])]
            is_above = change.kind == "renamed" and any(is_named(it, ends) for it in wanted)
            related += ends if is_above or any(is_named(it, wanted) for it in ends) else []
        return list(dict.fromkeys(related))

    def _query(
        self,
        later: Review | None,
        paths: Sequence[str] | None,
        renames: bool,
        exclude: Sequence[str] | None,
        incoming: bool,
    ) -> tuple[ns.ReadOperation, Ignores]:
        query = ns.ReadOperation(kind=ns.ReadOperation.DIFF, volume=self._id)
        query.paths[:], query.ignores_renames = checked_paths(paths), not renames
        if later is None:
            if incoming:
                self._namespace.session.require_clone_calls("a diff of incoming changes")
            ignores = self._ignores(exclude)
            query.caches[:], query.is_incoming = ignores.caches, bool(incoming)
            return query, ignores
        if not isinstance(later, Review):
            raise InvalidArgument(f"later must be a Volume, not {type(later).__name__}")
        if incoming:
            raise InvalidArgument("incoming changes are those of a clone's origin: name one volume")
        if len({*map(self._namespace.router.site_of, (self._id, later._id))}) > 1:
            raise Unsupported("volumes whose homes are different sites cannot be compared")
        query.earlier_volume, query.volume = self._id, later._id
        return query, Ignores(checked_patterns(exclude), has_caches=False)

    def _ignores(self, exclude: Sequence[str] | None) -> Ignores:
        patterns, lines = checked_patterns(exclude), []
        if IGNORE_FILE.startswith(self.permitted_prefixes("read")):
            with suppress(NotFound, IsADirectory):
                lines = patterns_in(self.get(IGNORE_FILE, 0, PATTERN_BYTES_MAX + 1))
        return Ignores([*lines, *patterns], has_caches=True)

    def _origin(self) -> Review:
        def describe(name: str) -> ns.VolumeRecord:
            return self._namespace.call(methods.DESCRIBE_VOLUME, volume_request(name))

        name = describe(self._record.name).origin.partition("@")[0]
        # Without an origin that the key may see, the diff itself fails and says why.
        return Review(self._namespace, describe(name)) if name else self

    def _merge_request(
        self, paths: Sequence[str] | None, prefer: Side | None, dry_run: bool
    ) -> ns.MergeRequest:
        if prefer not in list(_SIDES):
            raise InvalidArgument(f"prefer must be 'clone', 'origin' or None, not {prefer!r}")
        request = ns.MergeRequest(name=info_of(self._record).name, id=self._id)
        request.paths[:], request.prefer = checked_paths(paths), _SIDES[prefer]
        request.is_dry_run, request.options.takes_questions = bool(dry_run), True
        return request

    def _delete_merged(self, state: str) -> None:
        request = volume_request(self._record.name)
        assert state, "a merge of all paths returns the state that it has merged"
        request.force, request.if_state = True, state
        try:
            self._namespace.change(methods.DELETE_VOLUME, request)
        except HoldfastError as error:
            message = f"the merge has succeeded, but the clone stays: {error.message}"
            raise type(error)(message, **error.details) from None
