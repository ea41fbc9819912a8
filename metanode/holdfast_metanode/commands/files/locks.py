"""File locks and their sessions. Knowing the id of a session is the permission to use it."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.access import Action
from holdfast_metanode.commands.files import rules
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import rights_of
from holdfast_metanode.state.namespace.tree import inode_key
from holdfast_proto import namespace_pb2 as ns

_LEASE_MS_MAX = 600_000


@declare(ns.WriteOperation.OPEN_SESSION, needs=(Action.READ,), audited=False)
def open_session(batch: Batch, operation: ns.WriteOperation, result: ns.OperationResult) -> None:
    """Starts a session, and returns its id."""
    locks, lease_ms = batch.locks(operation.volume), _lease_ms(operation)
    result.session = batch.new_id()
    locks.open_session(result.session, lease_ms)


@declare(ns.WriteOperation.RENEW_SESSION, needs=(), grows=False, audited=False)
def renew_session(batch: Batch, operation: ns.WriteOperation, result: ns.OperationResult) -> None:
    """A lease of 0 ends the session."""
    locks = batch.locks(operation.volume)
    if operation.lease_ms:
        locks.renew_session(operation.session, _lease_ms(operation))
    else:
        locks.end_session(operation.session)


@declare(ns.WriteOperation.LOCK, needs=(Action.READ,), grows=False, audited=False)
def lock(batch: Batch, operation: ns.WriteOperation, result: ns.OperationResult) -> None:
    """Takes, tests or releases a lock without waiting. A deleted file can be locked too."""
    locks, wanted = batch.locks(operation.volume), ns.FileLock()
    wanted.CopyFrom(operation.lock)
    wanted.session = operation.session
    locks.session(wanted.session)
    if wanted.start >= wanted.end or wanted.mode not in ns.FileLock.Mode.values():
        raise InvalidArgument("a lock needs a known mode, and a range of at least one byte")
    if wanted.mode == ns.FileLock.UNLOCK:
        locks.set(operation.inode, wanted)
        return
    if wanted.mode == ns.FileLock.EXCLUSIVE and not wanted.test_only:
        rights = rights_of(batch, operation.volume)
        rights.require(operation.path, Action.WRITE)
        if operation.by_number:
            rights.require("", Action.WRITE)
    tree, number = batch.editor(operation.volume).tree, operation.inode
    if not 0 < number <= tree.volume.inode_last or tree.rows.get(inode_key(number)):
        node = rules.find_target(tree, operation)
        node.describe(result.entry)
        number = node.number
    if (conflict := locks.conflict(number, wanted)) is not None:
        result.conflict.CopyFrom(conflict)
        result.conflict.pid = conflict.pid if conflict.session == wanted.session else 0
        result.conflict.session, result.conflict.owner = b"", 0
    elif not wanted.test_only:
        locks.set(number, wanted)


def _lease_ms(operation: ns.WriteOperation) -> int:
    if not 0 < operation.lease_ms <= _LEASE_MS_MAX:
        raise InvalidArgument(f"the lease of a lock session must be 1 to {_LEASE_MS_MAX} ms")
    return operation.lease_ms
