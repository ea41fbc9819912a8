"""The applied position in the Raft log: the one record that the store itself reads."""

from __future__ import annotations

from holdfast_metanode.store.interface import Reader
from holdfast_metanode.store.rows import APPLIED
from holdfast_proto import command_pb2 as records

__all__ = ["APPLIED", "read_applied"]


def read_applied(reader: Reader) -> records.AppliedRecord:
    """Returns the position of the last applied entry; index 0 in an empty store."""
    return records.AppliedRecord.FromString(reader.get(APPLIED) or b"")
