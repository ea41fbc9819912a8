"""Stores the newest cluster map, from which a restored metadata cluster learns the placement."""

from __future__ import annotations

import hashlib
from pathlib import Path

import structlog

from holdfast_datanode.identity import write_durably
from holdfast_proto.recovery_pb2 import NodeKnowledge

_log = structlog.get_logger(__name__)
_DIGEST_BYTES = 32


def store_knowledge(path: Path, known: NodeKnowledge) -> None:
    """Replaces the file durably. Raises OSError."""
    data = known.SerializeToString()
    write_durably(path, hashlib.sha256(data).digest() + data)


def load_knowledge(path: Path) -> NodeKnowledge:
    """Returns what is stored, or an empty record if the file is missing or damaged."""
    try:
        stored = path.read_bytes()
    except FileNotFoundError:
        return NodeKnowledge()
    digest, data = stored[:_DIGEST_BYTES], stored[_DIGEST_BYTES:]
    if hashlib.sha256(data).digest() != digest:
        _log.warning("ignoring a damaged copy of the cluster map", path=str(path))
        return NodeKnowledge()
    return NodeKnowledge.FromString(data)
