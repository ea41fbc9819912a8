"""The findings of a scan, as `scan`, `status` and `backup finish` show them."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_cli.output.console import counted, human_bytes, human_time, say, table
from holdfast_kvstore.cluster.survival import data_health
from holdfast_proto import meta_pb2 as pb
from holdfast_proto.recovery_pb2 import LostFile, ScanSummary

_UNITS_S = (("day", 86_400), ("hour", 3_600), ("minute", 60))


def message_values(message: ScanSummary | LostFile | pb.Survival) -> dict[str, object]:
    """Returns every field as a JSON value."""
    values = {field.name: getattr(message, field.name) for field in message.DESCRIPTOR.fields}
    return {name: it if isinstance(it, int | str) else list(it) for name, it in values.items()}


def data_lines(found: pb.StatusReply) -> list[str]:
    """Returns the data's health and last scan if there are durable spaces, and any rebuild."""
    when = "not scanned yet"
    if found.HasField("scan"):
        when = f"last scanned at {human_time(found.scan.started_at_ms)}"
    health = f"data: {data_health(found.survivals, found.scan)}, {when}"
    return [health] * bool(found.durable_spaces) + _rebuild_lines(found)


def _rebuild_lines(found: pb.StatusReply) -> list[str]:
    serving = (pb.NODE_STATE_UP, pb.NODE_STATE_DRAINING)
    loads = [it.load for it in found.nodes if it.state in serving and it.load.chunks_to_rebuild]
    if not loads:
        return []
    chunks = counted(sum(load.chunks_to_rebuild for load in loads), "chunk")
    return [f"rebuilding {chunks} on {counted(len(loads), 'node')}: {time_left_text(loads)}"]


def time_left_text(loads: Sequence[pb.NodeLoad]) -> str:
    """Says when the slowest of the nodes will have finished its rebuild."""
    if not (left_s := max(load.rebuild_left_s for load in loads)):
        return "the time remaining is not known yet"
    unit, unit_s = next((it for it in _UNITS_S if left_s >= 2 * it[1]), ("second", 1))
    bound = "about" if all(load.rebuild_left_s for load in loads) else "at least"
    return f"{bound} {counted(round(left_s / unit_s), unit)} remaining"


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
