"""Changes the target of a merge, with the permissions and versions of any other change."""

from __future__ import annotations

from contextlib import suppress

from holdfast_kvstore.errors import AlreadyExists, InvalidArgument, QuotaExceeded, Unsupported
from holdfast_kvstore.namespace import links, names
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.translation import translate
from holdfast_kvstore.namespace.tree import FILE, SYMLINK, Node, Tree, split
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.names import directories_above
from holdfast_metanode.commands.files import permissions
from holdfast_metanode.commands.files.context import FILE_OPERATIONS, Batch
from holdfast_metanode.commands.merges.placing import copy_attributes, make_plain, place
from holdfast_metanode.state.namespace.comparison import is_same
from holdfast_metanode.state.namespace.locations import known_paths
from holdfast_metanode.state.namespace.selection import Selection
from holdfast_proto import namespace_pb2 as ns

_Kind = ns.WriteOperation
_LINKED_MAX = 1000
"""A merge tracks at most this many hard-linked files whose other names it does not know yet. The
links of further files become separate copies."""


class Target:
    """Edits the target's staged copy. Raises PermissionDenied for changes that the key forbids."""

    def __init__(self, batch: Batch, progress: ns.MergeProgress, source: Tree) -> None:
        self.batch = batch
        self._progress = progress
        self._editor = batch.editor(progress.staged.id)
        self.tree = self._editor.tree
        self._source = source
        self._rights = permissions.rights_of(batch, progress.staged.id)
        self._source_rights = permissions.rights_of(batch, source.volume.id)

    def require(self, path: bytes, action: Action, target_path: bytes = b"") -> None:
        """Raises unless the key may read `path` in the source, and do `action` in the target."""
        if self.batch.caller.key is not None:
            self._source_rights.require(path.decode(), Action.READ, exact=True)
            self._rights.require((target_path or path).decode(), action, exact=True)

    def listable(self) -> Selection:
        """Returns the paths that the key may list on both sides."""
        own = Selection([b""]).within(self._rights.prefixes(Action.LIST))
        return own.within(self._source_rights.prefixes(Action.LIST))

    def missing_directories(self, path: bytes) -> list[bytes]:
        existing = self.tree.deepest_directory(split(path)[0])[0]
        return [it for it in directories_above(path) if len(it) > len(existing)]

    def may_create(self, path: bytes) -> bool:
        """Returns whether the key may create `path` in the target, and see it in the source."""
        text = path.decode()
        return self._rights.allows(Action.CREATE, text) and self._source_rights.may_stat(text)

    def may_list_in_source(self, path: bytes) -> bool:
        return self._source_rights.allows(Action.LIST, path.decode())

    def set_attributes(self, file: Node, source: Node) -> None:
        """Copies attributes onto a file in place, so that its open handles stay valid."""
        copy_attributes(source.inode, file.inode)
        file.inode.ctime_ns = self._editor.now_ms * 1_000_000
        self._editor.update(file.number, file.inode)
        self._editor.record("attributes", file)
        self._progress.changes += 1

    def change_attributes(self, node: Node, source: Node) -> None:
        """Gives a node other attributes. Its other hard links keep theirs."""
        if node.inode.links == 1:
            self.set_attributes(node, source)
            return
        copy_attributes(source.inode, node.inode)
        self._progress.changes += 1
        place(self._editor, node)

    def put(self, source: Node, path: bytes = b"") -> None:
        """Creates or replaces `path`, by default the node's own. Hard links in the source become
        hard links in the target."""
        other, volume, path = self._source.volume, self.tree.volume, path or source.path
        if source.inode.extents and other.redundancy != volume.redundancy:
            clone, origin = (other, volume) if other.origin_id == volume.id else (volume, other)
            raise Unsupported(
                f"clone {clone.name!r} has the redundancy {clone.redundancy}, and its origin "
                f"{origin.redundancy}, so they cannot share data: run `holdfast volume update "
                f"{clone.name} --redundancy {origin.redundancy}` first"
            )
        message = self._message(_Kind.COPY, path, source.path)
        message.source_volume, message.as_object = other.id, True
        self._permitted(message)
        self._progress.changes += 1
        if source.inode.links > 1 and path == source.path and self._link(source):
            return
        node = place(self._editor, source._replace(path=path))
        if source.inode.kind == SYMLINK:
            links.confine(self._editor, node, self._limit(source))

    def write(self, path: bytes, answer: ns.MergeAnswer, like: Node) -> None:
        """Creates or replaces a file with the content of an answer and the attributes of `like`."""
        self.require(path, Action.WRITE if self.tree.exact(path) else Action.CREATE)
        message = self._message(_Kind.PUT, path)
        message.as_object, message.inline = True, answer.inline
        message.pieces.extend(answer.pieces)
        operation = self._permitted(message)
        FILE_OPERATIONS[_Kind.PUT].handler(self.batch, operation, ns.OperationResult())
        _, number, inode = self.tree.find(path)
        copy_attributes(like.inode, inode)
        inode.mtime_ns = inode.ctime_ns
        self._editor.update(number, inode)
        self._progress.changes += 1

    def delete(self, node: Node, *, recursive: bool = False) -> None:
        """Deletes a file or a directory, whose entries stay unless it is `recursive`."""
        message = self._message(_Kind.DELETE, node.path)
        message.as_object, message.recursive = not recursive, recursive
        operation = self._permitted(message)
        FILE_OPERATIONS[_Kind.DELETE].handler(self.batch, operation, ns.OperationResult())
        if self._progress.settles and self._source.exact(node.path):
            make_plain(self._editor, node.path)
        self._progress.changes += 1

    def rename(self, source: bytes, moved: Node) -> None:
        message = self._message(_Kind.RENAME, moved.path, source)
        operation = self._permitted(message)
        assert isinstance(operation, ops.Rename), "an operation has the type of its kind"
        names.rename(self._editor, operation, self._limit(moved))
        self._progress.changes += 1

    def _link(self, source: Node) -> bool:
        """Hard-links `source` to another of its names in the target. Returns whether it could."""
        paths, linked = list(known_paths(self._source, source.number)), self._progress.linked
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
        by the link's limit in the source and by the merging key."""
        if source.inode.kind == FILE:
            return None
        return links.narrowed(links.limit_of(self._source, source), self._rights.reach())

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
