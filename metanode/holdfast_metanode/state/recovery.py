"""Recovery mode, which follows a restore and in which nothing is deleted."""

from __future__ import annotations

from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.recovery_pb2 import RecoveryRecord

POSITIONS_GAP = 10**12
"""How many inode numbers, offsets and change positions (so versions and ETags) a restore skips."""
KEY_CHOICE = (
    "replace all keys with `holdfast backup revoke-keys`, or vouch for them with `holdfast backup "
    "keep-keys`"
)


def recovery_of(reader: Reader) -> RecoveryRecord:
    """Returns the record of the last restore, which is empty if there was none."""
    return RecoveryRecord.FromString(reader.get(tables.RECOVERY) or b"")


def put_recovery(writer: Writer, record: RecoveryRecord) -> None:
    """Stores the record of the last restore."""
    writer.put(tables.RECOVERY, record.SerializeToString())


def is_recovering(reader: Reader) -> bool:
    """Returns whether the cluster is in recovery mode."""
    return recovery_of(reader).is_recovering


def awaits_operator(record: RecoveryRecord) -> bool:
    """Returns whether tenants are refused, because no operator has accepted a state that has
    forgotten changes. Its files may have been replaced, and its keys revoked."""
    return record.is_recovering and not record.is_accepted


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
