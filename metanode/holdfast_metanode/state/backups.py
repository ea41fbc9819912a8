"""The table of backups. While one is kept, the slices that it refers to are not collected."""

from __future__ import annotations

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.recovery_pb2 import BackupRecord, BackupTable


def backup_table(reader: Reader) -> BackupTable:
    """Returns the table, which is empty before the first backup."""
    return BackupTable.FromString(reader.get(tables.BACKUPS) or b"")


def put_backup_table(writer: Writer, table: BackupTable) -> None:
    """Stores the table."""
    writer.put(tables.BACKUPS, table.SerializeToString())


def kept_backups(reader: Reader) -> list[BackupRecord]:
    """Returns the backups that are not released, and so still keep data, the oldest first."""
    return [backup for backup in backup_table(reader).backups if not backup.is_released]


def newest_holder(table: BackupTable, born: int, before: int = 2**64) -> BackupRecord | None:
    """Returns the newest unreleased backup, with an id below `before`, that may refer to a slice.
    `born` is the backup table's serial number when the slice was committed."""
    for backup in reversed(table.backups):
        may_refer = not backup.sealed or born < backup.sealed
        if may_refer and backup.id < before and not backup.is_released:
            return backup
    return None


def first_ended(table: BackupTable, now_ms: int) -> BackupRecord | None:
    """Returns a backup that was released or has expired."""
    return next((it for it in table.backups if it.is_released or it.expires_at_ms <= now_ms), None)
