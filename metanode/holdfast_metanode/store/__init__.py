"""The ordered key-value store under the state machine."""

from holdfast_metanode.store.interface import Checkpoint, Reader, Store, Writer
from holdfast_metanode.store.lmdb_store import LmdbStore

__all__ = ["Checkpoint", "LmdbStore", "Reader", "Store", "Writer"]
