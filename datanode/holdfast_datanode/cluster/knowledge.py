"""The cluster metadata that a data node saves, to report it after a restore or a rollback."""

from __future__ import annotations

import hashlib
from pathlib import Path

import structlog

from holdfast_datanode.identity import write_durably
from holdfast_proto.members_pb2 import Witness
from holdfast_proto.recovery_pb2 import NodeKnowledge

_DIGEST_BYTES = 32
_log = structlog.get_logger(__name__)


def store_knowledge(path: Path, known: NodeKnowledge | Witness) -> None:
    """Replaces the file durably. Raises OSError."""
    data = known.SerializeToString()
    write_durably(path, hashlib.sha256(data).digest() + data)


def load_knowledge(path: Path) -> NodeKnowledge:
    """Returns the saved cluster map and counters, or an empty record if there are none."""
    return NodeKnowledge.FromString(_load(path))


def _load(path: Path) -> bytes:
    try:
        stored = path.read_bytes()
    except FileNotFoundError:
        return b""
    digest, data = stored[:_DIGEST_BYTES], stored[_DIGEST_BYTES:]
    if hashlib.sha256(data).digest() != digest:
        _log.warning("ignoring a damaged file", path=str(path))
        return b""
    return data


class WitnessFile:
    """Saves the last Raft log position from the leader, so that a rollback can be detected."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.current = self._stored = Witness.FromString(_load(path))
        """The latest position. Replace this message, and never modify it in place."""

    def store(self) -> None:
        """Writes the file if the position has changed. Raises OSError."""
        if (current := self.current) != self._stored:
            store_knowledge(self._path, current)
            self._stored = current
