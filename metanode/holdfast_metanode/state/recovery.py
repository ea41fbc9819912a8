"""Recovery mode, which follows a restore and in which nothing is deleted."""

from __future__ import annotations

from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.recovery_pb2 import RecoveryRecord

POSITIONS_GAP = 10**12
"""How many inode numbers, offsets and change positions (so versions and ETags) a restore skips."""


def recovery_of(reader: Reader) -> RecoveryRecord:
    """Returns the record of the last restore, which is empty if there was none."""
    return RecoveryRecord.FromString(reader.get(tables.RECOVERY) or b"")


def put_recovery(writer: Writer, record: RecoveryRecord) -> None:
    """Stores the record of the last restore."""
    writer.put(tables.RECOVERY, record.SerializeToString())


def is_recovering(reader: Reader) -> bool:
    """Returns whether the cluster is in recovery mode."""
    return recovery_of(reader).is_recovering


def first_position(reader: Reader) -> int:
    """Returns the first position of a new topic or change log, beyond any that a restore lost."""
    return recovery_of(reader).generation * POSITIONS_GAP


def check_resumed(reader: Reader) -> None:
    """Raises Unavailable while a restored cluster waits for the reports of its data nodes."""
    if recovery_of(reader).awaits_nodes:
        raise Unavailable(
            "the metadata was restored, and the cluster waits for its data nodes to report where "
            "the data is and for their clocks to agree: start them, or see `holdfast status`"
        )
