"""Records where the recent Raft terms begin and end, so that diverged logs can be detected.

Raft assumes that no member forgets what it has stored. If a majority does, as after a return to old
disk images, the cluster commits other entries at the same indices. Anyone who knows a position of
the lost history can then detect that with `are_compatible`.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Sequence

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader, Writer, read_applied
from holdfast_proto.members_pb2 import LogPosition

_POSITION = struct.Struct(">QQI")
"""Term, index and tag. The tag of a term is the checksum of its first command, and never 0."""
_POSITIONS_KEPT = 32


def start_history(writer: Writer) -> None:
    """Creates the row, which `note_entry` keeps up to date from then on."""
    if writer.get(tables.HISTORY) is None:
        writer.put(tables.HISTORY, _POSITION.pack(0, 0, 0))


def note_entry(writer: Writer, previous_term: int, term: int, index: int, data: bytes) -> None:
    """Updates the history for a log entry. Call it for every entry, before it is applied."""
    if (row := writer.get(tables.HISTORY)) is None:
        return
    last_term, last_index, tag = _POSITION.unpack(row[-_POSITION.size :])
    if term == last_term and (tag or not data):
        return
    new_tag = zlib.crc32(data) | 1 if data else 0
    if term == last_term:
        row = row[: -_POSITION.size] + _POSITION.pack(term, last_index, new_tag)
    else:
        row += _POSITION.pack(previous_term, index - 1, 0) + _POSITION.pack(term, index, new_tag)
    writer.put(tables.HISTORY, row[-_POSITIONS_KEPT * _POSITION.size :])


def applied_position(reader: Reader) -> LogPosition:
    """Returns the position of the last applied entry."""
    applied, row = read_applied(reader), reader.get(tables.HISTORY)
    term, _, tag = _POSITION.unpack(row[-_POSITION.size :]) if row else (0, 0, 0)
    return LogPosition(term=applied.term, index=applied.index, tag=tag * (term == applied.term))


def history_of(reader: Reader) -> list[LogPosition]:
    """Returns known positions in the order of the log. The last one is `applied_position`."""
    stored = _POSITION.iter_unpack(reader.get(tables.HISTORY) or b"")
    found = [LogPosition(term=term, index=index, tag=tag) for term, index, tag in stored if term]
    return [*found, applied_position(reader)]


def are_compatible(ours: Sequence[LogPosition], theirs: Iterable[LogPosition]) -> bool:
    """Returns whether all these committed positions can belong to the same log."""
    own = [(it.term, it.index, it.tag) for it in ours]
    for position in theirs:
        term, index, tag = position.term, position.index, position.tag
        for own_term, own_index, own_tag in own:
            if own_term == term:
                fits = own_tag == tag or not (own_tag and tag)
            else:
                fits = own_index < index if own_term < term else own_index > index
            if not fits:
                return False
    return True
