"""Changes the origin for a merge, with the permissions and versions of any other change."""

from __future__ import annotations

from contextlib import suppress

from holdfast_kvstore.errors import AlreadyExists, InvalidArgument, QuotaExceeded, Unsupported
from holdfast_kvstore.namespace import links, names
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.translation import translate
from holdfast_kvstore.namespace.tree import FILE, SYMLINK, Node, Tree
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files import permissions
from holdfast_metanode.commands.files.context import FILE_OPERATIONS, Batch
from holdfast_metanode.commands.merges.placing import copy_attributes, place
from holdfast_metanode.state.namespace.comparison import is_same
from holdfast_metanode.state.namespace.locations import known_paths
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_LINKED_MAX = 1000
"""A merge tracks at most this many hard-linked files whose other names it does not know yet. The
links of further files become separate copies."""


class Origin:
    """Edits the origin's staged copy. Raises PermissionDenied for changes that the key forbids."""

    def __init__(self, batch: Batch, progress: ns.MergeProgress, clone: Tree) -> None:
        self.batch = batch
        self._progress = progress
        self._editor = batch.editor(progress.staged.id)
        self.tree = self._editor.tree
        self._clone = clone
        self._rights = permissions.rights_of(batch, progress.staged.id)
        self._clone_rights = permissions.rights_of(batch, clone.volume.id)

    def require(self, path: bytes, action: Action) -> None:
        """Raises unless the key may read `path` in the clone, and do `action` in the origin."""
        if self.batch.caller.key is not None:
            self._clone_rights.require(path.decode(), Action.READ, exact=True)
            self._rights.require(path.decode(), action, exact=True)

    def may_create(self, path: bytes) -> bool:
        """Returns whether the key may create `path` in the origin, and see it in the clone."""
        text = path.decode()
        return self._rights.allows(Action.CREATE, text) and self._clone_rights.may_stat(text)

    def may_list_in_clone(self, path: bytes) -> bool:
        return self._clone_rights.allows(Action.LIST, path.decode())

    def set_attributes(self, file: Node, source: Node) -> None:
        """Copies attributes onto a file in place, so that its open handles stay valid."""
        copy_attributes(source.inode, file.inode)
        file.inode.ctime_ns = self._editor.now_ms * 1_000_000
        self._editor.update(file.number, file.inode)
        self._editor.record("attributes", file)
        self._progress.changes += 1

    def put(self, source: Node) -> None:
        """Creates or replaces a path. Hard links in the clone become hard links in the origin."""
        clone, volume = self._clone.volume, self.tree.volume
        if source.inode.extents and clone.redundancy != volume.redundancy:
            raise Unsupported(
                f"clone {clone.name!r} has the redundancy {clone.redundancy}, and its origin "
                f"{volume.redundancy}, so they cannot share data: run `holdfast volume update "
                f"{clone.name} --redundancy {volume.redundancy}` first"
            )
        message = self._message(_Kind.COPY, source.path, source.path)
        message.source_volume, message.as_object = clone.id, True
        self._permitted(message)
        self._progress.changes += 1
        if source.inode.links > 1 and self._link(source):
            return
        node = place(self._editor, source)
        if source.inode.kind == SYMLINK:
            links.confine(self._editor, node, self._limit(source))

    def delete(self, node: Node, *, recursive: bool = False) -> None:
        """Deletes a file or a directory, whose entries stay unless it is `recursive`."""
        message = self._message(_Kind.DELETE, node.path)
        message.as_object, message.recursive = not recursive, recursive
        operation = self._permitted(message)
        FILE_OPERATIONS[_Kind.DELETE].handler(self.batch, operation, ns.OperationResult())
        self._progress.changes += 1

    def rename(self, source: bytes, moved: Node) -> None:
        message = self._message(_Kind.RENAME, moved.path, source)
        operation = self._permitted(message)
        assert isinstance(operation, ops.Rename), "an operation has the type of its kind"
        names.rename(self._editor, operation, self._limit(moved))
        self._progress.changes += 1

    def _link(self, source: Node) -> bool:
        """Hard-links `source` to another of its names in the origin. Returns whether it could."""
        paths, linked = list(known_paths(self._clone, source.number)), self._progress.linked
        if source.number in linked or (
            len(paths) < source.inode.links and len(linked) < _LINKED_MAX
        ):
            paths.append(linked.setdefault(source.number, source.path))
        for path in paths:
            text = path.decode()
            may_link = all(self._rights.allows(it, text) for it in (Action.READ, Action.WRITE))
            if path == source.path or not may_link or not is_same(self.tree.exact(path), source):
                continue
            if (replaced := self.tree.exact(source.path)) is not None:
                self.require(source.path, Action.WRITE)
                self._editor.begin_version(source.path, replaced)
                names.delete(self._editor, self._removal(source.path), replaced, ns.NamedInode())
            message = self._message(_Kind.LINK, source.path, path)
            operation = self._permitted(message)
            assert isinstance(operation, ops.Link), "an operation has the type of its kind"
            with suppress(AlreadyExists, InvalidArgument, QuotaExceeded):
                names.link(self._editor, operation, self._limit(source))
                self._editor.volume.hidden_changes += 1
                return True
        return False

    def _removal(self, path: bytes) -> ops.Delete:
        message = self._message(_Kind.DELETE, path)
        operation = translate(message, FILE_OPERATIONS[_Kind.DELETE].read)
        assert isinstance(operation, ops.Delete), "an operation has the type of its kind"
        return operation

    def _limit(self, source: Node) -> links.Limit:
        """Returns the paths that a merged symbolic link may point to. A path must be allowed both
        by the link's limit in the clone and by the merging key."""
        if source.inode.kind == FILE:
            return None
        return links.narrowed(links.limit_of(self._clone, source), self._rights.reach())

    def _message(self, kind: _Kind.Kind.ValueType, path: bytes, source: bytes = b"") -> _Kind:
        volume = self.tree.volume.id
        return _Kind(kind=kind, volume=volume, path=path.decode(), source=source.decode())

    def _permitted(self, message: ns.WriteOperation) -> ops.Operation:
        declared, key = FILE_OPERATIONS[message.kind], self.batch.caller.key
        operation = translate(message, declared.read)
        if key is not None:
            if message.kind != _Kind.COPY:
                permissions.check_paths(self.batch, declared, operation)
            if key.scope.rules:
                permissions.check_effects(self.batch, declared, operation)
        return operation
