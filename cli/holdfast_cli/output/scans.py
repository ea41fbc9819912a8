"""The findings of a scan, as `scan`, `status` and `backup finish` show them."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_cli.output.console import counted, human_bytes, human_time, say, table
from holdfast_kvstore.cluster.survival import data_health
from holdfast_proto import meta_pb2 as pb
from holdfast_proto.recovery_pb2 import LostFile, ScanSummary


def message_values(message: ScanSummary | LostFile | pb.Survival) -> dict[str, object]:
    """Returns every field as a JSON value."""
    values = {field.name: getattr(message, field.name) for field in message.DESCRIPTOR.fields}
    return {name: it if isinstance(it, int | str) else list(it) for name, it in values.items()}


def data_lines(found: pb.StatusReply) -> list[str]:
    """Returns a line with the data's health and the last scan, if there are durable spaces."""
    when = "not scanned yet"
    if found.HasField("scan"):
        when = f"last scanned at {human_time(found.scan.started_at_ms)}"
    return [f"data: {data_health(found.survivals, found.scan)}, {when}"] * bool(
        found.durable_spaces
    )


def show_scan(summary: ScanSummary, lost: Sequence[LostFile]) -> None:
    """Prints the lost files, and then the totals."""
    if lost:
        table(("tenant", "volume or topic", "lost"), [_row(file) for file in lost])
    say(
        f"{counted(summary.chunks, 'chunk')} scanned at {human_time(summary.started_at_ms)}: "
        f"{summary.degraded_chunks} degraded, {summary.unavailable_chunks} unavailable, "
        f"{summary.lost_chunks} lost; {counted(summary.lost_files, 'file')} lost"
    )
    if summary.orphaned_bytes:
        say(
            f"{human_bytes(summary.orphaned_bytes)} of orphaned chunks, of which this scan deleted "
            f"{human_bytes(summary.deleted_bytes)}"
        )
    if summary.unexplained_chunks:
        say(
            f"no orphan is deleted, because interrupted writes cannot explain "
            f"{counted(summary.unexplained_chunks, 'chunk')}: check that no files are missing, "
            "then pass --delete-orphans"
        )
    if summary.unknown_space_bytes:
        say(
            f"{human_bytes(summary.unknown_space_bytes)} belong to spaces, volumes or topics that "
            "the restored metadata lacks, and are deleted when recovery mode ends"
        )
    if summary.lost_held_chunks:
        say(f"{counted(summary.lost_held_chunks, 'chunk')} that only backups refer to: lost")
    if summary.absent_nodes:
        say(f"these data nodes did not respond: {', '.join(map(str, summary.absent_nodes))}")


def _row(file: LostFile) -> tuple[str, str, str]:
    if file.audit_log:
        records = f"records {file.first_offset} to {file.end_offset - 1}"
        return file.tenant or "-", f"({file.audit_log} audit log)", records
    if file.topic:
        offsets = f"offsets {file.first_offset} to {file.end_offset - 1}"
        return file.tenant, file.topic, f"partition {file.partition}, {offsets}"
    notes = [
        f" (version {file.version})" * bool(file.version),
        f" (upload {file.upload})" * bool(file.upload),
        " (replica)" * file.is_replica,
    ]
    return file.tenant, file.volume, file.path + "".join(notes)
