"""File locks and their sessions. Knowing the id of a session is the permission to use it."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.locks import check_lock
from holdfast_kvstore.namespace.tree import inode_key
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import rights_of
from holdfast_metanode.commands.files.rules import find_target
from holdfast_proto import namespace_pb2 as ns

_LEASE_MS_MAX = 600_000


@declare(
    ops.OpenSession,
    lambda m, t, c: ops.OpenSession(t, c, m.lease_ms),
    needs=(Action.READ,),
    audited=False,
)
def open_session(batch: Batch, operation: ops.OpenSession, result: ns.OperationResult) -> None:
    """Starts a lock session, and returns its id."""
    locks, lease_ms = batch.locks(operation.target.volume), _checked(operation.lease_ms)
    result.session = batch.new_id()
    locks.open_session(result.session, lease_ms)
    _note_mount(batch, operation.target.volume)


@declare(
    ops.RenewSession,
    lambda m, t, c: ops.RenewSession(t, c, m.lease_ms),
    needs=(),
    grows=False,
    audited=False,
)
def renew_session(batch: Batch, operation: ops.RenewSession, result: ns.OperationResult) -> None:
    """Renews a lock session, or ends it if `lease_ms` is 0."""
    locks = batch.locks(operation.target.volume)
    if operation.lease_ms:
        locks.renew_session(operation.context.session, _checked(operation.lease_ms))
    else:
        locks.end_session(operation.context.session)
        _note_mount(batch, operation.target.volume)


def _note_mount(batch: Batch, volume_id: int) -> None:
    editor = batch.editor(volume_id)
    if editor.volume.origin_id and editor.rules.expires_clones:
        editor.volume.mounted_at_ms = batch.now_ms


@declare(
    ops.Lock,
    lambda m, t, c: ops.Lock(t, c, m.lock),
    needs=(Action.READ,),
    grows=False,
    audited=False,
)
def lock(batch: Batch, operation: ops.Lock, result: ns.OperationResult) -> None:
    """Takes, tests or releases a lock without waiting. A deleted file can be locked too."""
    locks, wanted = batch.locks(operation.target.volume), ns.FileLock()
    wanted.CopyFrom(operation.lock)
    wanted.session = operation.context.session
    locks.session(wanted.session)
    check_lock(wanted)
    if wanted.mode == ns.FileLock.UNLOCK:
        locks.set(operation.target.inode, wanted)
        return
    if wanted.mode == ns.FileLock.EXCLUSIVE and not wanted.test_only:
        rights = rights_of(batch, operation.target.volume)
        rights.require(operation.target.path, Action.WRITE)
        if operation.target.by_number:
            rights.require("", Action.WRITE)
    tree, number = batch.editor(operation.target.volume).tree, operation.target.inode
    if not 0 < number <= tree.volume.inode_last or tree.rows.get(inode_key(number)):
        node = find_target(tree, operation.target)
        node.describe(result.entry)
        number = node.number
    if (conflict := locks.conflict(number, wanted)) is not None:
        result.conflict.CopyFrom(conflict)
        result.conflict.pid = conflict.pid if conflict.session == wanted.session else 0
        result.conflict.session, result.conflict.owner = b"", 0
    elif not wanted.test_only:
        locks.set(number, wanted)


def _checked(lease_ms: int) -> int:
    if not 0 < lease_ms <= _LEASE_MS_MAX:
        raise InvalidArgument(f"the lease of a lock session must be 1 to {_LEASE_MS_MAX} ms")
    return lease_ms
