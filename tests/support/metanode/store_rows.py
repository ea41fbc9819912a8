"""Reads and writes rows of a metadata store."""

from __future__ import annotations

from holdfast_metanode.store import (
    Store,
)
from holdfast_metanode.store.interface import APPLIED
from holdfast_proto import command_pb2 as records

SIZE = 64 << 20


def put(store: Store, index: int, **items: bytes) -> None:
    with store.write() as writer:
        for key, value in items.items():
            writer.put(key.encode(), value)
        writer.put(APPLIED, records.AppliedRecord(index=index, term=3).SerializeToString())


def get(store: Store, key: str) -> bytes | None:
    with store.read() as reader:
        return reader.get(key.encode())
