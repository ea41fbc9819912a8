"""Maintenance windows, during which the data nodes of a host are not marked out."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.meta_pb2 import MaintenanceTable


def windows_of(reader: Reader, now_ms: int) -> dict[str, int]:
    """Returns, by host, the Unix time at which each running maintenance ends."""
    table = MaintenanceTable.FromString(reader.get(tables.MAINTENANCE) or b"")
    return {it.host: it.until_ms for it in table.windows if it.until_ms > now_ms}


def table_of(windows: Mapping[str, int]) -> MaintenanceTable:
    """Reverses `windows_of`."""
    found = (MaintenanceTable.Window(host=it, until_ms=windows[it]) for it in sorted(windows))
    return MaintenanceTable(windows=found)


def put_windows(writer: Writer, windows: Mapping[str, int]) -> None:
    """Replaces all windows."""
    writer.put(tables.MAINTENANCE, table_of(windows).SerializeToString())
