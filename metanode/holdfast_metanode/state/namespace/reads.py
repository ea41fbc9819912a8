"""The read operations of the namespace, each with the access that it needs."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from holdfast_kvstore.errors import (
    Corrupt,
    Expired,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
)
from holdfast_kvstore.namespace import links
from holdfast_kvstore.namespace.objects import ObjectTimes
from holdfast_kvstore.namespace.tree import SYMLINK, Node, Tree
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import EXTENTS_MAX, PAGE_MAX, PARTS_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.audit.files import audit_level
from holdfast_metanode.state.namespace.addressing import check_not_reset, present_path
from holdfast_metanode.state.namespace.bases import base_of
from holdfast_metanode.state.namespace.catalog import (
    is_importing,
    is_unlimited,
    spaces_holding,
    unfinished_import,
    usage_of,
    volume_of_id,
)
from holdfast_metanode.state.namespace.change_log import (
    changes_after,
    count_changes,
    dropped_position,
)
from holdfast_metanode.state.namespace.diff import Diff
from holdfast_metanode.state.namespace.diff_reads import (
    clone_of,
    diff_page,
    find_in_base,
    merge_layer,
    origin_name,
    state_name,
)
from holdfast_metanode.state.namespace.extent_pages import END, flattened, is_paged
from holdfast_metanode.state.namespace.following import Follower
from holdfast_metanode.state.namespace.layers import stack_of, tree_of
from holdfast_metanode.state.namespace.listing import list_page
from holdfast_metanode.state.namespace.rows import DELEGATION, Rows
from holdfast_metanode.state.namespace.selection import Selection, named
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.namespace.subtree_leases import SubtreeLeaseName, SubtreeLeases, in_use
from holdfast_metanode.state.namespace.uploads import Uploads
from holdfast_metanode.state.rights import VolumeRights
from holdfast_metanode.state.sites.gate import check_served
from holdfast_metanode.store.interface import Reader
from holdfast_proto import namespace_pb2 as ns

_REUSED_DIRECTORIES_MAX, _REUSED_VOLUMES_MAX, _USES_MAX = 64, 4, 256
"""Limits on the memory that a `Reads` object keeps for further calls."""
_STAT_ACTIONS = (Action.LIST, Action.READ)
_Kind = ns.ReadOperation
_OF_FILES = (_Kind.STAT, _Kind.OPEN, _Kind.VERIFY, _Kind.LIST, _Kind.VERSIONS, _Kind.RESOLVE)
_UPLOADS_PAGE_MAX = 64
_PAGE_BYTES_MAX = 2 << 20


class Reads:
    """Serves one caller's reads from one transaction."""

    def __init__(self, reader: Reader, caller: Caller, now_ms: int = 0) -> None:
        self._now_ms = now_ms
        self._reader = reader
        self._caller = caller
        self._trees: dict[int, Tree] = {}
        self._volume_rights: dict[int, VolumeRights] = {}
        self._importing: set[int] = set()
        self.is_audited = False
        self._is_reusable, self._uses, self._located = True, 0, 0
        self.blockers: set[tuple[int, SubtreeLeaseName]] = set()
        """The delegations that reads must wait for, each with the id of its volume."""

    def reuse(self) -> bool:
        """Prepares for the same caller's next call, and returns False if reuse is not possible."""
        for tree in self._trees.values():
            tree.lookups = 0
            self._is_reusable &= len(tree.known_directories) < _REUSED_DIRECTORIES_MAX
        self._uses += 1
        return self._is_reusable and not self.blockers and self._uses < _USES_MAX

    @property
    def work(self) -> int:
        return self._located + sum(
            tree.rows.depth + tree.lookups * (1 + tree.rows.depth // 8)
            for tree in self._trees.values()
        )

    @property
    def volumes(self) -> list[ns.VolumeRecord]:
        return [tree.volume for tree in self._trees.values()]

    def run(self, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        """Fills in `result`, or raises a HoldfastError."""
        handler = _HANDLERS.get(operation.kind)
        if handler is None:
            if operation.kind == _Kind.LOCATE:
                self._locate(operation, result)
                return
            raise InvalidArgument(f"read operation {operation.kind} is not known")
        tree = self._trees.get(operation.volume) or self._open_volume(operation.volume)
        if operation.volume in self._importing and not operation.of_import:
            raise unfinished_import(tree.volume)
        if operation.merge_target:
            self._read_merge(tree, operation, result)
            return
        if not operation.HasField("lineage"):
            self._run(handler, tree, operation, result)
            return
        check_not_reset(tree.volume, operation.lineage)
        try:
            self._run(handler, tree, operation, result)
        except NotFound as error:
            if error.reason is not Reason.STALE or not (moved := self._moved(tree, operation)):
                raise
            result.Clear()
            self._run(handler, tree, moved, result)
            operation.CopyFrom(moved)  # The audit log records the current path.

    def _open_volume(self, volume_id: int) -> Tree:
        volume = self._caller.open_volume(self._reader, volume_id)
        check_served(self._reader, volume, self._now_ms)
        return self.admit(volume)

    def _moved(self, tree: Tree, operation: ns.ReadOperation) -> ns.ReadOperation | None:
        """Returns a copy of the operation with its inode's current path, or None if unmoved."""
        old, directories = operation.path, operation.lineage.directories
        path = present_path(tree, self._rights(operation), old, directories, operation.inode)
        if path == old:
            return None
        moved = ns.ReadOperation()
        moved.CopyFrom(operation)
        moved.path = path
        moved.cursor = moved.cursor and path.encode() + moved.cursor.removeprefix(old.encode())
        del moved.lineage.directories[:]
        return moved

    def _run(
        self, handler: _Handler, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult
    ) -> None:
        tree.followed.clear()
        if not tree.volume.delegations or operation.kind not in _OF_FILES:
            handler(self, tree, operation, result)
            return
        try:
            handler(self, tree, operation, result)
        except HoldfastError as error:
            if not isinstance(error, PermissionDenied | InvalidArgument):
                self._require_undelegated(tree, operation)
            raise
        self._require_undelegated(tree, operation)

    def _locate(self, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        """Returns the spaces that hold slices. Knowing a slice's id is the only permission."""
        if len(operation.slices) > PAGE_MAX:
            raise InvalidArgument(f"one operation can locate at most {PAGE_MAX} slices")
        self._located += len(operation.slices)
        for slice_id in operation.slices:
            record, location = find_slice(self._reader, slice_id), result.locations.add()
            if record is not None and record.tenant_number == self._caller.tenant_number:
                location.spaces.extend(spaces_holding(self._reader, record))

    def _require_undelegated(self, tree: Tree, operation: ns.ReadOperation) -> None:
        """Raises `in_use` if another client may have changes in memory that the read would miss."""
        path, is_tree = operation.path.encode(), operation.recursive
        if operation.by_number:
            path, is_tree = b"", True
        elif operation.kind == _Kind.VERSIONS:
            is_tree = True
        elif operation.kind != _Kind.LIST:
            path += b"/"
        leases = SubtreeLeases(self._reader, tree.volume)
        names = leases.overlapping([DELEGATION], path, is_tree=is_tree)
        for followed in tree.followed:
            directory = followed.removesuffix(b"/") + b"/" if followed else b""
            names += leases.overlapping([DELEGATION], directory, is_tree=is_tree)
        tree.lookups += leases.work
        if others := {(tree.volume.id, it) for it in names if it.id != operation.lease}:
            self.blockers |= others
            raise in_use(tree.volume)

    def admit(self, volume: ns.VolumeRecord) -> Tree:
        """Opens a volume or snapshot for later reads. The caller's key must cover it."""
        if volume.id not in self._trees:
            rows = Rows(self._reader, stack_of(self._reader, volume.layer))
            self._trees[volume.id] = Tree(rows, volume)
            self._volume_rights[volume.id] = self._caller.rights_in(volume.name)
            if is_importing(self._reader, volume):
                self._importing.add(volume.id)
            self.is_audited |= audit_level(self._reader, volume) == "all"
            # Whether a shared volume is served depends on the time.
            self._is_reusable &= not volume.home and len(self._trees) < _REUSED_VOLUMES_MAX
        return self._trees[volume.id]

    def _rights(self, operation: ns.ReadOperation) -> VolumeRights:
        return self._volume_rights[operation.volume]

    def _rights_in_base(self, tree: Tree) -> VolumeRights:
        return self._caller.rights_in(origin_name(clone_of(self._reader, tree.volume)))

    def _describe(
        self,
        tree: Tree,
        operation: ns.ReadOperation,
        entry: ns.NamedInode,
        *,
        with_content: bool,
    ) -> None:
        rights, permitted = self._rights(operation), operation.path
        action = Action.READ if with_content else _action_for_stat(rights, permitted)
        if operation.by_number:
            rights.require("", action)
        if not rights.inherits_read(permitted):
            permitted = rights.require(permitted, action, exact=operation.as_object)
        path = encode_literal(permitted)
        if operation.as_object:
            node = Follower(tree, rights).read(operation, entry, with_content)
        else:
            tree.check_parent(path, operation.parent)
            node = tree.find_guarded(path, operation.inode, operation.by_number)
            node.describe(entry, with_content=with_content)
            if node.inode.kind == SYMLINK:
                links.describe_limit(tree, node, rights.reach(), entry.inode)
        tree.lookups += len(node.inode.extents) >> 14

    def _stat(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        self._describe(tree, operation, result.entry, with_content=False)

    def _open(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        if operation.of_base:
            path = self._rights(operation).require(operation.path, Action.READ, exact=True)
            self._rights_in_base(tree).require(path, Action.READ, exact=True)
            node = find_in_base(self._reader, tree.volume, encode_literal(path))
            node.describe(result.entry, with_content=True)
        else:
            self._describe(tree, operation, result.entry, with_content=True)
        if is_paged(root := result.entry.inode.extents):
            wanted = operation.range
            end = wanted.end if operation.HasField("range") else END
            extents = result.entry.inode.extents = flattened(self._reader, root, wanted.start, end)
            tree.lookups += len(extents) >> 9

    def _verify(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        """Verifies a file's first `EXTENTS_MAX` extents. The caller requests the rest by range."""
        self._open(tree, operation, result)
        inode, end = result.entry.inode, 0
        for extent in layout.unpack(inode.extents[: EXTENTS_MAX * layout.RECORD_BYTES]):
            tree.lookups += 1
            record = find_slice(self._reader, extent.slice_id)
            if record is None or not record.references or record.due_at_ms:
                raise Corrupt(f"the slice at offset {extent.offset} has no counted reference")
            fits = extent.slice_offset + extent.length <= extent.slice_bytes
            if not fits or extent.slice_chunks != record.chunks or extent.offset < end:
                raise Corrupt(f"the extent at offset {extent.offset} does not fit its slice")
            end = extent.end
        if max(end, len(inode.inline)) > inode.size:
            raise Corrupt(f"data lies beyond the file's size of {inode.size} bytes")

    def _list(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        operation.path = self._rights(operation).require(operation.path, Action.LIST)
        encode_literal(operation.path)
        is_versions = operation.kind == ns.ReadOperation.VERSIONS
        if operation.follow_links and not is_versions:
            Follower(tree, self._rights(operation)).list_page(operation, _limit(operation), result)
        else:
            list_page(tree, operation, _limit(operation), result)
            if operation.as_object or is_versions:
                ObjectTimes(tree).set_times(result.entries)
        if operation.inode:
            tree.find_guarded(operation.path.encode(), operation.inode)

    def _diff(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        """Serves a page of a diff, limited to the paths that the key may list in both states."""
        reader, later = self._reader, tree.volume
        earlier = self._open_volume(operation.earlier_volume) if operation.earlier_volume else None
        selection = self._listable(operation, [it for it in (earlier, tree) if it])
        if earlier is not None:
            layers = earlier.volume.layer, later.layer
        else:
            clone, rights = clone_of(reader, later), self._rights_in_base(tree)
            selection = selection.within(rights.prefixes(Action.LIST))
            if not selection.prefixes:
                raise rights.refusal(f"list {named(operation.paths)} in the origin of this clone")
            layers = base_of(reader, clone, later).layer, later.layer
            if (origin := volume_of_id(reader, clone.origin_id)) is not None:
                result.origin_position = origin.position
            if operation.is_incoming:
                if origin is None:
                    raise NotFound(f"the origin of clone {clone.name!r} was deleted")
                self._listable(operation, [self._open_volume(origin.id)])
                layers = layers[0], origin.layer
        diff = self._comparison(tree, layers, selection, operation)
        if earlier is not None and earlier.volume.name != later.name and not diff.is_related:
            raise InvalidArgument(
                f"volumes {earlier.volume.name!r} and {later.name!r} cannot be compared: they are "
                "not snapshots or clones of one volume"
            )
        result.state = state_name(later, operation.paths)
        tree.lookups += diff_page(diff, operation, _limit(operation), result)

    def _listable(self, operation: ns.ReadOperation, sides: list[Tree]) -> Selection:
        """Returns the paths of a diff that the key may list in all of `sides`."""
        selection = Selection.of_paths(operation.paths)
        if not operation.earlier_volume:
            selection = selection.with_journals()
        for side in sides:
            rights = self._volume_rights[side.volume.id]
            selection = selection.within(rights.prefixes(Action.LIST))
            if not selection.prefixes:
                raise rights.refusal(f"list {named(operation.paths)} in {side.volume.name!r}")
            if side.volume.delegations and not operation.merge_target:
                whole = ns.ReadOperation(kind=_Kind.LIST, recursive=True, lease=operation.lease)
                self._require_undelegated(side, whole)
        return selection

    def _comparison(
        self, tree: Tree, layers: tuple[int, int], selection: Selection, operation: ns.ReadOperation
    ) -> Diff:
        selection, renames = (
            selection.without_caches(operation.caches),
            not operation.ignores_renames,
        )
        return Diff(
            self._reader,
            tree.volume,
            layers,
            selection,
            finds_renames=renames,
            sees_backups=not operation.earlier_volume,
        )

    def _read_merge(
        self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult
    ) -> None:
        """Reads a tree of a merge that is in progress. The key needs its rights on both sides."""
        target = self._open_volume(operation.merge_target)
        if not target.volume.merge.settles:
            raise Expired(f"no merge into volume {target.volume.name!r} is in progress")
        sides = [target, self._open_volume(target.volume.merge.source_id)]
        layer = merge_layer(target.volume, operation.merge_tree)
        if operation.kind == _Kind.DIFF:
            layers = merge_layer(target.volume, operation.earlier_merge_tree), layer
            diff = self._comparison(tree, layers, self._listable(operation, sides), operation)
            tree.lookups += diff_page(diff, operation, _limit(operation), result)
            return
        action = Action.LIST if operation.kind == _Kind.LIST else Action.READ
        for side in sides:
            self._volume_rights[side.volume.id].require(operation.path, action, exact=True)
        if operation.kind not in (_Kind.LIST, _Kind.OPEN) or tree not in sides:
            raise InvalidArgument("this read does not apply to a merge")
        plain = ns.ReadOperation(kind=operation.kind, volume=operation.volume, path=operation.path)
        plain.cursor, plain.recursive = operation.cursor, operation.recursive
        staged = tree_of(self._reader, layer, tree.volume)
        _HANDLERS[plain.kind](self, staged, plain, result)
        tree.lookups += staged.lookups
        if result.entry.inode.dropped_digest:
            result.Clear()
            raise Expired("the earlier content of this file is no longer stored")

    def _resolve(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        """Resolves a path. It checks no permission, as it follows only links that the key may
        see."""
        path = encode_literal(operation.path)
        path = Follower(tree, self._rights(operation)).route(path, operation.to_write).path
        result.entry.path = path.decode()

    def _changes(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        """Serves a page of the change log, limited to the paths that the key may list."""
        listable, volume = self._rights(operation).prefixes(Action.LIST), tree.volume
        if not listable:
            raise PermissionDenied("reading the change log needs the action 'list'")
        if volume.snapshot:
            raise FailedPrecondition("a snapshot has no change log: read that of its volume")
        is_resumed = operation.HasField("position")
        result.position = operation.position if is_resumed else dropped_position(volume)
        changes = changes_after(self._reader, volume, result.position)
        for change in islice(changes, _limit(operation)):
            tree.lookups += 1
            result.position = change.position
            if change.kind == "rename" and not change.source.startswith(listable):
                change.source = ""
            if change.path.startswith(listable) or change.kind == "rollback":
                result.changes.append(change)
            elif change.kind == "rename" and change.source:
                result.changes.add(
                    position=change.position,
                    kind="delete",
                    path=change.source,
                    time_ms=change.time_ms,
                    inode=change.inode,
                )
        result.more = count_changes(volume, result.position, volume.position) > 0
        result.restored_position = volume.gaps[-1].until if volume.gaps else 0

    def _lease(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        name = SubtreeLeaseName(encode_literal(operation.path), operation.lease)
        SubtreeLeases(self._reader, tree.volume).describe(name, result)
        usage = usage_of(self._reader, tree.volume.tenant_number)
        result.lease.is_unlimited = is_unlimited(tree.volume, usage)

    def _uploads(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        prefix = self._rights(operation).require(operation.path, Action.LIST)
        limit = min(_limit(operation), _UPLOADS_PAGE_MAX)
        page = list(islice(Uploads(self._reader, tree.volume).scan(operation.cursor), limit))
        tree.lookups += len(page)
        result.uploads.extend(upload for upload in page if upload.path.startswith(prefix))
        if len(page) == limit:
            result.cursor = page[-1].id.encode()

    def _parts(self, tree: Tree, operation: ns.ReadOperation, result: ns.OperationResult) -> None:
        path = self._rights(operation).require(operation.path, Action.CREATE)
        uploads = Uploads(self._reader, tree.volume)
        first = min(operation.position, PARTS_MAX) + 1
        result.uploads.append(uploads.get(operation.upload, path))
        parts = uploads.parts(result.uploads[0], first)
        nbytes = 0
        for number, part in islice(parts, _limit(operation)):
            tree.lookups += 1
            Node(path.encode(), number, part).describe(result.entries.add())
            result.position = number
            nbytes += result.entries[-1].ByteSize()
            if nbytes > _PAGE_BYTES_MAX:
                break
        result.more = next(parts, None) is not None


_Handler = Callable[[Reads, Tree, ns.ReadOperation, ns.OperationResult], None]
_HANDLERS: dict[int, _Handler] = {
    ns.ReadOperation.STAT: Reads._stat,
    ns.ReadOperation.OPEN: Reads._open,
    ns.ReadOperation.VERIFY: Reads._verify,
    ns.ReadOperation.LIST: Reads._list,
    ns.ReadOperation.VERSIONS: Reads._list,
    ns.ReadOperation.CHANGES: Reads._changes,
    ns.ReadOperation.LEASE: Reads._lease,
    ns.ReadOperation.UPLOADS: Reads._uploads,
    ns.ReadOperation.PARTS: Reads._parts,
    ns.ReadOperation.RESOLVE: Reads._resolve,
    ns.ReadOperation.DIFF: Reads._diff,
}


def _action_for_stat(rights: VolumeRights, path: str) -> Action:
    """Returns the action, list or read, that lets the key stat `path` or its directory form."""
    for candidate in (path, path + "/"):
        for action in _STAT_ACTIONS:
            if rights.allows(action, candidate):
                return action
    return Action.LIST if rights.prefixes(Action.LIST) else Action.READ


def _limit(operation: ns.ReadOperation) -> int:
    return min(operation.limit or PAGE_MAX, PAGE_MAX)
