"""Backups and recovery mode, as `status` and `backup` show them."""

from __future__ import annotations

from holdfast_cli.output.console import counted, human_bytes, human_time
from holdfast_proto import meta_pb2 as pb
from holdfast_proto.recovery_pb2 import BackupRecord


def backup_values(backup: BackupRecord) -> dict[str, int]:
    """Returns a backup as JSON values."""
    names = ("id", "created_at_ms", "expires_at_ms", "held_bytes", "member")
    return {name: getattr(backup, name) for name in names} | {"complete": bool(backup.sealed)}


def recovery_lines(found: pb.StatusReply) -> list[str]:
    """Returns what an operator must know about recovery mode and the kept backups."""
    lines = []
    if found.recovery.is_recovering:
        lines.append(
            f"recovery mode: restored to the state of {human_time(found.recovery.state_of_ms)}; "
            "nothing is deleted until `holdfast backup finish`"
        )
    if found.recovery.awaits_nodes:
        lines.append("the cluster does not serve until its data nodes have reported")
    if found.backups:
        held = sum(backup.held_bytes for backup in found.backups)
        advice = f"; to free space, start with `holdfast backup release {found.backups[0].id}`"
        lines.append(
            f"{counted(len(found.backups), 'backup')} kept, holding {human_bytes(held)} of deleted "
            f"data{advice if held else ''}"
        )
    return lines
