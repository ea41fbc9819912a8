"""The commands on backups and recovery mode, and those that record lost or rolled-back data."""

from __future__ import annotations

from dataclasses import replace

from holdfast_kvstore.errors import FailedPrecondition, NotFound, QuotaExceeded
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.recovery import pools
from holdfast_metanode.commands.recovery.resume import resume
from holdfast_metanode.commands.tenants.access_keys import retire
from holdfast_metanode.state import access, alone, backups, flash_marks, recovery, tables
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records
from holdfast_proto.recovery_pb2 import BackupRecord, RecoveryCommand, RecoveryRecord, Rollback

_BACKUPS_MAX = 256


@declare("recovery")
def apply(change: Change, command: RecoveryCommand) -> records.Result:
    """Applies one recovery step. Raises NotFound, QuotaExceeded or FailedPrecondition."""
    match command.WhichOneof("step"):
        case "resume":
            resume(change, command.resume)
        case "finish":
            _finish(change)
        case "accept":
            _accept(change)
        case "begin_recovery":
            _begin_recovery(change, command.begin_recovery)
        case "approve_orphans":
            _approve_orphans(change)
        case "relocate":
            pools.relocate(change, command.relocate.items)
        case "end_search":
            pools.end_search(change)
        case "revoke_keys":
            _revoke_keys(change)
        case "note_scan" if command.note_scan.lost_files:
            change.writer.put(tables.SCAN, command.note_scan.SerializeToString())
        case "note_scan":
            change.writer.delete(tables.SCAN)
        case "note_marks":
            flash_marks.put_marks(change.writer, change.map(), command.note_marks.marks)
        case _:
            return records.Result(backup=_change_backup(change, command))
    return records.Result()


def _change_backup(change: Change, command: RecoveryCommand) -> BackupRecord:
    table = backups.backup_table(change.reader)
    kept = {backup.id: backup for backup in table.backups if not backup.is_released}
    wanted = command.seal_backup or command.release_backup
    if command.HasField("begin_backup_keep_ms"):
        if len(kept) >= _BACKUPS_MAX:
            raise QuotaExceeded(
                f"{_BACKUPS_MAX} backups are kept, which is the limit: release one "
                "(`holdfast backup release`)"
            )
        table.serial += 1
        backup = table.backups.add(id=table.serial, created_at_ms=change.now_ms)
        backup.expires_at_ms = change.now_ms + command.begin_backup_keep_ms
        backup.member, backup.is_beside_metadata = command.member, command.is_beside_metadata
    elif wanted not in kept:
        raise NotFound(f"backup {wanted} is not kept: see `holdfast backup list`")
    elif command.seal_backup:
        backup = kept[wanted]
        backup.sealed = table.serial = table.serial + 1
    else:
        backup = kept[wanted]
        backup.is_released = True
    backups.put_backup_table(change.writer, table)
    return backup


def _current_recovery(change: Change) -> RecoveryRecord:
    record = recovery.recovery_of(change.reader)
    if not record.is_recovering:
        raise FailedPrecondition("the cluster is not in recovery mode")
    return record


def _accept(change: Change) -> None:
    record = _current_recovery(change)
    record.is_accepted = True
    recovery.put_recovery(change.writer, record)
    change.touch_view()


def _finish(change: Change) -> None:
    record = _current_recovery(change)
    record.is_recovering = False
    if change.rules().detects_rollbacks:
        record.approved_epoch = change.epoch()
    recovery.put_recovery(change.writer, record)
    change.touch_view()


def _begin_recovery(change: Change, rollback: Rollback) -> None:
    record = recovery.recovery_of(change.reader)
    if record.generation == rollback.generation and not record.awaits_nodes:
        alone.enter_recovery(change, change.now_ms, change.cluster().level, rollback.cause)


def _approve_orphans(change: Change) -> None:
    """Approves deleting the orphan chunks that exist now. It raises the epoch, so that chunks
    written later have a higher epoch and fall outside the approval."""
    record = recovery.recovery_of(change.reader)
    if record.is_recovering:
        raise FailedPrecondition(
            "nothing is deleted in recovery mode: end it with `holdfast backup finish`"
        )
    record.approved_epoch = change.epoch() + 1
    recovery.put_recovery(change.writer, record)
    change.put_map(replace(change.map(), epoch=record.approved_epoch))


def _revoke_keys(change: Change) -> None:
    """Revokes the restored access keys. Derived keys become invalid with their parents."""
    if not recovery.recovery_of(change.reader).generation:
        raise FailedPrecondition("this cluster was never restored")
    for tenant in list(change.tenants()):
        for key_id in list(access.access_key_ids(change.reader, tenant.number)):
            key = access.find_access_key(change.reader, key_id)
            if key and not key.info.parent and key.is_restored:
                retire(change, tenant, key_id, is_revoked=True)
        change.put_tenant(tenant)
