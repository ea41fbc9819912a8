"""Grants, extends, resumes and releases subtree leases. Knowing a lease's id is the permission."""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.namespace.tree import is_directory_path
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import GRANTED_INODES, LEASED_PREFIX_BYTES_MAX, LEASES_MAX
from holdfast_kvstore.objects.names import encode_literal
from holdfast_metanode.commands.files.context import Batch, declare
from holdfast_metanode.commands.files.permissions import rights_of
from holdfast_metanode.state.namespace.catalog import is_unlimited
from holdfast_metanode.state.namespace.change_log import reset_position
from holdfast_metanode.state.namespace.rows import DELEGATION, LAPSED_DELEGATION, READ_LEASE
from holdfast_metanode.state.namespace.subtree_leases import HELD, SubtreeLeaseName, in_use, lost
from holdfast_proto import namespace_pb2 as ns


@declare(
    ops.AcquireLease,
    lambda m, t, c: ops.AcquireLease(t, c, m.is_delegation, m.is_upgrade, m.own_session),
    needs=(Action.READ, Action.LIST),
    audited=False,
)
def acquire(batch: Batch, operation: ops.AcquireLease, result: ns.OperationResult) -> None:
    """Grants a subtree lease, or none if the subtree is in use. It recalls no other lease.

    If the caller has a lease and asks for a delegation (the right to defer changes), that lease is
    upgraded. It gets a new range of inode numbers for the files that the caller creates.
    """
    target, name = operation.target, _name_of(operation)
    kind = DELEGATION if operation.is_delegation else READ_LEASE
    volume, leases = batch.editor(target.volume).volume, batch.leases(target.volume)
    if kind == DELEGATION:  # Deferred changes must not be denied later, so check the rights now.
        rights = rights_of(batch, target.volume)
        is_suspended = volume.versioning == ns.VERSIONING_SUSPENDED
        deleting = Action.DELETE if is_suspended else Action.DELETE_CURRENT
        rights.require(target.path, Action.WRITE, deleting)
    found = leases.find(name)
    others = leases.overlapping(
        HELD if kind == DELEGATION else [DELEGATION], name.prefix, is_tree=True
    )
    is_excluded = (
        volume.audit == "all"  # Cached reads would bypass the audit log.
        or batch.caller.site
        or (volume.home and kind == DELEGATION)  # Other sites would miss deferred changes.
        or len(name.prefix) > LEASED_PREFIX_BYTES_MAX
        or (found is None and (operation.is_upgrade or volume.leases >= LEASES_MAX))
    )
    if is_excluded or set(others) - {name} or leases.is_contended(name.prefix):
        return
    lease = ns.SubtreeLease(restores=len(volume.gaps))
    if found is not None:
        lease = found[1]
        leases.remove(found[0], name)
    if kind == DELEGATION:
        lease.inode_next = volume.inode_last + 1
        volume.inode_last += GRANTED_INODES
        lease.inode_end = volume.inode_last + 1
    leases.put(kind, name, lease)
    leases.describe(name, result)
    if not batch.change.hot.rules.tracks_inodes:
        return
    result.lease.reset_position = reset_position(volume)
    result.lease.is_unlimited = is_unlimited(volume, batch.usage)
    if kind == DELEGATION:
        locked = batch.locks(volume.id).locked_by_others(operation.own_session)
        if locked is not None:
            result.lease.locked.CopyFrom(ns.LockedFiles(inodes=locked))


@declare(
    ops.ExtendLease,
    lambda _, t, c: ops.ExtendLease(t, c),
    needs=(),
    grows=False,
    audited=False,
)
def extend(batch: Batch, operation: ops.ExtendLease, _: ns.OperationResult) -> None:
    """Extends the deadline of a recalled delegation by another period."""
    leases, name = batch.leases(operation.target.volume), _name_of(operation)
    if leases.find(name, [DELEGATION]) is not None:
        leases.extend(name)


@declare(
    ops.ResumeLease,
    lambda _, t, c: ops.ResumeLease(t, c),
    needs=(Action.READ, Action.WRITE),
    grows=False,
    audited=False,
)
def resume(batch: Batch, operation: ops.ResumeLease, _: ns.OperationResult) -> None:
    """Reinstates a delegation that timed out, so that its holder can send its deferred changes."""
    volume = batch.editor(operation.target.volume).volume
    leases, name = batch.leases(volume.id), _name_of(operation)
    found = leases.find(name, [DELEGATION, LAPSED_DELEGATION])
    if found is None or found[1].restores != len(volume.gaps):
        raise lost(0)
    if leases.recall_others(HELD, name.prefix, is_tree=True, own_id=name.id):
        raise in_use(volume)
    if found[0] == LAPSED_DELEGATION:
        leases.remove(LAPSED_DELEGATION, name)
        leases.put(DELEGATION, name, found[1])


@declare(
    ops.ReleaseLease,
    lambda _, t, c: ops.ReleaseLease(t, c),
    needs=(),
    grows=False,
    audited=False,
)
def release(batch: Batch, operation: ops.ReleaseLease, result: ns.OperationResult) -> None:
    """Releases a subtree lease. The result says whether it was still held."""
    leases, name = batch.leases(operation.target.volume), _name_of(operation)
    leases.describe(name, result)
    for kind in (*HELD, LAPSED_DELEGATION):
        if leases.find(name, [kind]) is not None:
            leases.remove(kind, name)


def _name_of(operation: ops.Operation) -> SubtreeLeaseName:
    prefix = encode_literal(operation.target.path)
    if not operation.context.lease or not is_directory_path(prefix):
        raise InvalidArgument("a lease needs an id, and a path that is empty or ends with '/'")
    return SubtreeLeaseName(prefix, operation.context.lease)
