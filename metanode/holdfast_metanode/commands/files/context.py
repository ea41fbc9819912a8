"""The state that the operations of one batch share, and the decorator that declares them."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from holdfast_kvstore.errors import FailedPrecondition, StorageFull
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.translation import Read
from holdfast_kvstore.namespace.tree import Tree
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.commands.files.open_volumes import OpenVolumes
from holdfast_metanode.state.accounting.ledger import Ledger
from holdfast_metanode.state.accounting.owners import stored_chunk_bytes
from holdfast_metanode.state.audit.files import audit_level
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.editor import VolumeEditor
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.locks import Locks
from holdfast_metanode.state.namespace.rows import Rows
from holdfast_metanode.state.namespace.slice_copies import SliceOwner
from holdfast_metanode.state.namespace.subtree_leases import WritableSubtreeLeases
from holdfast_metanode.state.namespace.uploads import WritableUploads
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

STORE_FULL = (
    "the metadata store is full: delete files, or raise raft.state_bytes_max on every metadata node"
)
_RENEWALS = (ops.StoreMembership, ops.Renew, ops.RenewSession, ops.ExtendLease, ops.ReleaseLease)
_REMOVALS = (ops.Delete, ops.AbortUpload, ops.Truncate)
_SLICE_ROWS_BYTES = 160


class Batch:
    """One `WriteFiles` command while it is applied."""

    def __init__(
        self,
        change: Change,
        command: records.WriteFiles,
        volumes: OpenVolumes,
        may_remove: bool = True,
    ) -> None:
        writer, now_ms = change.writer, change.now_ms
        assert isinstance(writer, Ledger), "commands write through the ledger"
        self.change = change
        self.writer = writer
        self.now_ms = now_ms
        self.caller = change.hot.caller(command.principal, now_ms)
        self._open_editors = volumes.editors
        self.slices = volumes.slices
        self.slices.begin_command(now_ms, command.grace_ms)
        self.other_work = 0
        """The part of `work` that is neither a lookup in a tree nor a change of a slice."""
        self.origin = self.hops = 0
        """For the change log: the current operation's sender, and how many functions led to it."""
        self.is_audited = False
        self._seed = command.seed
        self._ids = 0
        self._is_store_full = command.store_full
        self._allowance = change.first_allowance(self.caller.tenant_number)
        self._may_remove = may_remove
        self._has_removed = False
        self._locks: dict[int, Locks] = {}
        self._leases: dict[int, WritableSubtreeLeases] = {}
        self.usage = volumes.usage(self.caller.tenant_number)
        self._editors: dict[int, VolumeEditor] = {}
        self._snapshots: dict[int, Tree] = {}

    @property
    def work(self) -> int:
        """Roughly the number of rows that were touched."""
        work = self.other_work + self.slices.touched
        for editor in self._editors.values():
            work += editor.tree.lookups * editor.work_per_lookup
        if self._locks or self._leases:
            work += sum([it.work for it in self._locks.values()])
            work += sum([it.work for it in self._leases.values()])
        return work

    def check_room(self) -> None:
        """Raises StorageFull or QuotaExceeded if the tenant's metadata must not grow."""
        if self._is_store_full or self._allowance.is_full(self.writer.pending_bytes()):
            self.check_store()
            raise self._allowance.refusal()

    def check_store(self) -> None:
        """Raises StorageFull if no tenant's metadata may grow."""
        if self._is_store_full:
            raise StorageFull(STORE_FULL)

    def check_margin(self, operation: ops.Operation) -> None:
        """Raises QuotaExceeded if the tenant exceeds its metadata limit by more than the allowed
        margin. Renewals and unlocks are exempt, and so are deletes that add no rows."""
        is_unlock = isinstance(operation, ops.Lock) and operation.lock.mode == ns.FileLock.UNLOCK
        if isinstance(operation, _REMOVALS):
            self._has_removed = True
            if not self._may_remove:
                raise self._allowance.refusal_of_delete()
        elif (
            not isinstance(operation, _RENEWALS)
            and not is_unlock
            and self._allowance.is_overdrawn(self.writer.pending_bytes())
        ):
            raise self._allowance.refusal()

    @property
    def has_overdrawn_by_removing(self) -> bool:
        """Whether this batch's deletes took the tenant over its metadata quota. A delete adds rows
        if the volume is a clone or has versioning."""
        added_bytes = self.writer.pending_bytes()
        return self._has_removed and added_bytes > 0 and self._allowance.is_overdrawn(added_bytes)

    def check_storage(self, owner: SliceOwner, shapes: Sequence[ns.SliceShape]) -> None:
        """Raises QuotaExceeded unless the tenant has room for slices of these shapes."""
        growth = self.writer.pending
        sizes = (it.chunks * stored_chunk_bytes(owner.redundancy, it.size_class) for it in shapes)
        self._allowance.check_storage(growth, sum(sizes))
        if self._allowance.is_overdrawn(growth.metadata_bytes + _SLICE_ROWS_BYTES * len(shapes)):
            raise self._allowance.refusal()

    def new_id(self) -> bytes:
        """Returns 16 unguessable bytes, the same on every member."""
        self._ids += 1
        return hashlib.blake2b(self._ids.to_bytes(8), key=self._seed, digest_size=16).digest()

    def editor(self, volume_id: int) -> VolumeEditor:
        """Returns a volume for writing. Raises NotFound, PermissionDenied, FailedPrecondition."""
        editor = self._editors.get(volume_id)
        if editor is None:
            editor = self._editors[volume_id] = self._open_editor(volume_id)
            self.is_audited |= bool(editor.volume.audit)
            self.other_work += editor.tree.rows.depth
        editor.log.origin, editor.log.hops = self.origin, self.hops
        return editor

    def _open_editor(self, volume_id: int) -> VolumeEditor:
        editor = self._open_editors.get(volume_id)
        if editor is not None and self.caller.covers(editor.volume):
            editor.begin_command(self.now_ms)
            return editor
        volume = self.caller.open_volume(self.writer, volume_id)
        if volume.snapshot:
            raise FailedPrecondition(
                f"{catalog.full_name(volume)!r} is a snapshot, which is read-only: clone it to "
                "get a writable copy",
                reason=Reason.READ_ONLY,
            )
        editor = VolumeEditor(
            self.writer, volume, self.usage, self.slices, self.now_ms, self.change.hot.rules
        )
        self._open_editors[volume_id] = editor
        return editor

    def tree(self, volume_id: int) -> Tree:
        """Returns a volume or snapshot for reading."""
        if volume_id not in self._editors and volume_id not in self._snapshots:
            volume = self.caller.open_volume(self.writer, volume_id)
            if volume.snapshot:
                rows = Rows(self.writer, stack_of(self.writer, volume.layer))
                self._snapshots[volume_id] = Tree(rows, volume)
                self.is_audited |= bool(audit_level(self.writer, volume))
        tree = self._snapshots.get(volume_id) or self.editor(volume_id).tree
        self.other_work += tree.rows.depth
        return tree

    def uploads(self, volume_id: int) -> WritableUploads:
        return WritableUploads(self.writer, self.editor(volume_id).volume, self.usage, self.slices)

    def locks(self, volume_id: int) -> Locks:
        if volume_id not in self._locks:
            self._locks[volume_id] = Locks(self.writer, self.editor(volume_id).volume, self.now_ms)
        return self._locks[volume_id]

    def leases(self, volume_id: int) -> WritableSubtreeLeases:
        if volume_id not in self._leases:
            volume = self.editor(volume_id).volume
            self._leases[volume_id] = WritableSubtreeLeases(
                self.writer, volume, self.change.appended_to
            )
        return self._leases[volume_id]


_Operation = TypeVar("_Operation", bound=ops.Operation)
Handler = Callable[[Batch, _Operation, ns.OperationResult], None]
"""Applies one operation and fills in its result, or raises a HoldfastError before any change."""


@dataclass(frozen=True, slots=True)
class FileOperation:
    """The declaration of one kind of operation."""

    read: Read[ops.Operation]
    needs: tuple[Action, ...]
    """The actions that an access key must permit on the path of the operation's target."""
    source_needs: tuple[Action, ...]
    """The actions that an access key must permit on the path of the operation's source."""
    grows: bool
    """Whether the operation is refused while the metadata store is full."""
    is_audited: bool
    makes_version: bool
    """Whether the operation can give a path a new version. While versioning is suspended, that
    replaces the path's old version with the id "null"."""
    checks_room: bool
    """Whether the handler calls `check_room` itself, under the rule `charges_groups`."""
    handler: Handler[Any]


FILE_OPERATIONS: dict[int, FileOperation] = {}
"""The declarations by `WriteOperation` kind. Importing `batch` fills this table."""


def declare(
    kind: type[_Operation],
    read: Read[_Operation],
    *,
    needs: tuple[Action, ...],
    source_needs: tuple[Action, ...] = (),
    grows: bool = True,
    audited: bool = True,
    makes_version: bool = False,
    checks_room: bool = False,
) -> Callable[[Handler[_Operation]], None]:
    """Registers the decorated function as the handler of an operation class. The class name selects
    the kind: `PutPart` stands for `WriteOperation.PUT_PART`.

    The other arguments are the fields of `FileOperation`. `needs` has no default on purpose.
    """
    number = ns.WriteOperation.Kind.Value(re.sub(r"\B([A-Z])", r"_\1", kind.__name__).upper())

    def add(handler: Handler[_Operation]) -> None:
        assert number not in FILE_OPERATIONS, "a kind has one handler"
        FILE_OPERATIONS[number] = FileOperation(
            read, needs, source_needs, grows, audited, makes_version, checks_room, handler
        )

    return add
