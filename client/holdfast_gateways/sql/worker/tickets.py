"""Tickets and handles of prepared statements. They hold all state, so any gateway can serve them.

They are signed with the caller's key. A ticket grants nothing: files are read with that key too.
"""

from __future__ import annotations

import base64
import hmac
import json
import time
import zlib
from typing import Any

import pyarrow as pa

from holdfast.errors import Expired, InvalidArgument
from holdfast_gateways.sql.sources.scope import refusal

_SIGNATURE_BYTES = 32
_BYTES_MAX = 3 << 20


def seal(key: str, purpose: str, content: dict[str, Any], life_s: float | None = None) -> bytes:
    """Returns signed content."""
    expires_s = None if life_s is None else time.time() + life_s
    body = zlib.compress(json.dumps([expires_s, content]).encode(), 1)
    if len(body) > _BYTES_MAX:
        raise InvalidArgument("the statement's parameters are larger than 3 MiB: use bulk ingest")
    return _signature(key, purpose, body) + body


def unseal(key: str, purpose: str, sealed: bytes) -> dict[str, Any]:
    """Returns the content. Raises PermissionDenied or Expired."""
    signature, body = sealed[:_SIGNATURE_BYTES], sealed[_SIGNATURE_BYTES:]
    if not hmac.compare_digest(signature, _signature(key, purpose, body)):
        raise refusal("UseTicket", f"the {purpose} was changed, or was issued for another key")
    expires_s, content = json.loads(zlib.decompress(body))
    if expires_s is not None and expires_s < time.time():
        raise Expired(f"the {purpose} has expired: run the query again")
    return dict(content)


def _signature(key: str, purpose: str, body: bytes) -> bytes:
    return hmac.digest(key.encode(), f"holdfast sql {purpose} 1\0".encode() + body, "sha256")


def encode_parameters(table: pa.Table) -> str:
    """Returns parameters as text."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return base64.b64encode(sink.getvalue()).decode()


def decode_parameters(text: str) -> list[list[pa.Scalar]]:
    """Returns the rows of parameters. Without parameters, there is one empty row."""
    if not text:
        return [[]]
    table = pa.ipc.open_stream(base64.b64decode(text)).read_all()
    table.validate(full=True)
    return [list(row) for row in zip(*table.columns, strict=True)] or [[]]
