"""Blocks operations that conflict with subtree leases, and applies deferred changes in order.

A delegation is a subtree lease that lets a mount defer its changes, and send them later.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, InvalidArgument
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace import rules
from holdfast_kvstore.objects.names import encode_literal
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.state.namespace.rows import DELEGATION, LAPSED_DELEGATION
from holdfast_metanode.state.namespace.subtree_leases import HELD, SubtreeLeaseName, in_use, lost
from holdfast_proto import namespace_pb2 as ns

_UNSEEN = frozenset(
    (
        *(ops.AcquireLease, ops.ExtendLease, ops.ResumeLease, ops.ReleaseLease),
        *(ops.OpenSession, ops.RenewSession),
        *(ops.CreateUpload, ops.PutPart, ops.CopyPart, ops.AbortUpload),
    )
)
"""Operations that neither read nor change the file at their path, and so recall no lease."""
_READING = (ops.Allocate, ops.Lock)
_COPYING = (ops.Copy, ops.CopyPart)
_ON_TREES = (ops.Rename, ops.Delete)
_HIDDEN = (ops.Compact, ops.Link)
"""Operations that make a mount's cache stale without an entry in the change log."""


class SubtreeLeaseGate:
    """Enforces subtree leases for one batch. Call `save` at the end of the batch."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self.held_back: dict[int, HoldfastError] = {}
        """For each volume, the error that blocked an operation. The batch's later operations on
        that volume fail with the same error, so that they cannot overtake the blocked one."""
        self._own: dict[tuple[int, int], tuple[SubtreeLeaseName, ns.SubtreeLease]] = {}
        """The delegations under which deferred changes were applied, by volume and lease id."""

    def before(self, operation: ops.Operation, is_on_path: bool) -> None:
        """Checks an operation that is not deferred. Raises `in_use` if a subtree lease blocks it.

        It recalls conflicting leases even if an earlier operation was blocked, so that all recalls
        of the batch run in parallel.
        """
        # The checks below read delegations from the store, so write the buffered ones first.
        if self._own:
            self.save()
        if not is_on_path:
            return
        batch, target, kind = self._batch, operation.target, type(operation)
        if batch.editor(target.volume).volume.leases:
            self._check_target(operation)
        if kind in _COPYING and isinstance(operation, ops.FromSource):
            source = operation.source
            if batch.tree(source.volume).volume.delegations:
                self._require(operation, source.volume, [DELEGATION], source.path, False)
        if self.held_back and target.volume in self.held_back:
            raise self.held_back[target.volume]

    def after(self, operation: ops.Operation) -> None:
        """Increments the volume's `hidden_changes` if the change log omits this operation."""
        if type(operation) in _HIDDEN:
            self._batch.editor(operation.target.volume).volume.hidden_changes += 1

    def _check_target(self, operation: ops.Operation) -> None:
        target, kind = operation.target, type(operation)
        if kind in _UNSEEN:
            return
        if kind is ops.Allocate and not (target.if_absent or target.if_match):
            return
        kinds = [DELEGATION] if kind in _READING else HELD
        if target.by_number:
            self._require(operation, target.volume, kinds, "", True)
            return
        is_tree = kind in _ON_TREES and not target.as_object
        self._require(operation, target.volume, kinds, target.path, is_tree)
        if isinstance(operation, ops.Rename | ops.Link):
            self._require(operation, target.volume, kinds, operation.source.path, is_tree)

    def _require(
        self,
        operation: ops.Operation,
        volume: int,
        kinds: Sequence[bytes],
        path: str,
        is_tree: bool,
    ) -> None:
        directory = encode_literal(path).removesuffix(b"/") + b"/" if path else b""
        leases, own_id = self._batch.leases(volume), operation.context.lease
        if leases.recall_others(kinds, directory, is_tree=is_tree, own_id=own_id):
            self.held_back[operation.target.volume] = in_use(self._batch.editor(volume).volume)

    def apply_deferred(
        self,
        operation: ops.Operation,
        deferred: ns.DeferredChange,
        result: ns.OperationResult,
        apply: Callable[[], None],
    ) -> bool:
        """Calls `apply` for a deferred change, which must be the next one in its delegation's
        sequence. Returns False if the change was already applied."""
        target, editor = operation.target, self._batch.editor(operation.target.volume)
        if target.volume in self.held_back:
            raise self.held_back[target.volume]
        name, lease = own = self._delegation(operation)
        if deferred.step <= lease.steps:
            return False
        if deferred.step != lease.steps + 1:
            raise FailedPrecondition("an earlier change of this delegation has not been applied")
        if deferred.inode and not lease.inode_next <= deferred.inode < lease.inode_end:
            raise InvalidArgument(f"inode number {deferred.inode} is not granted, or is used")
        paths = [target.path]
        paths += [operation.source.path] if isinstance(operation, ops.FromSource) else []
        is_within = all(encode_literal(it).startswith(name.prefix) for it in paths)
        if not is_within or target.by_number or type(operation) in (*_UNSEEN, *_COPYING):
            raise InvalidArgument("a deferred change must be one of a file in its delegation")
        editor.chosen_etag = rules.checked_etag(deferred.etag)
        editor.changed_at_ns, editor.granted_inode = deferred.ctime_ns, deferred.inode
        editor.named_at_ns = deferred.directory_ns if editor.rules.tracks_inodes else 0
        try:
            apply()
        finally:
            editor.chosen_etag, editor.granted_inode = "", 0
            editor.changed_at_ns = editor.named_at_ns = 0
        editor.volume.hidden_changes += type(operation) in _HIDDEN
        lease.steps, lease.inode_next = deferred.step, max(lease.inode_next, deferred.inode + 1)
        self._own[target.volume, name.id] = own
        result.entry.inode.inline = result.entry.inode.extents = b""  # The holder has the content.
        return True

    def _delegation(self, operation: ops.Operation) -> tuple[SubtreeLeaseName, ns.SubtreeLease]:
        target, own_id = operation.target, operation.context.lease
        if (own := self._own.get((target.volume, own_id))) is not None:
            return own
        leases, kinds = self._batch.leases(target.volume), [DELEGATION, LAPSED_DELEGATION]
        names = leases.overlapping(kinds, encode_literal(target.path), is_tree=False)
        name = next((it for it in names if it.id == own_id), None)
        if name is None or (found := leases.find(name, kinds)) is None:
            raise lost(0)
        kind, lease = found
        volume = self._batch.editor(target.volume).volume
        if kind != DELEGATION or lease.restores != len(volume.gaps):
            raise lost(lease.steps)
        return name, lease

    def save(self) -> None:
        for (volume, _), own in self._own.items():
            self._batch.leases(volume).put(DELEGATION, *own)
        self._own.clear()
