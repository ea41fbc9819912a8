"""The exports that `holdfast_kvstore` defines. `__init__.pyi` can name only modules of its own."""

from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.segments import Plane
from holdfast_kvstore.streams.records import Record, decode_batches, encode_batch

__all__ = ["Plane", "Reason", "Record", "decode_batches", "encode_batch"]
