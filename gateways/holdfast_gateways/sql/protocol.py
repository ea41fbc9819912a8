"""The messages between the SQL server and its workers.

The server sends a `Job`. The worker then sends frames, each a kind followed by a payload, until
`DONE`. The server answers each `PULL` with a frame: `MESSAGE`, or `DONE` after the last request. If
the caller has cancelled its upload, the server kills the worker instead.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from multiprocessing.connection import Connection

from holdfast.errors import QuotaExceeded

MESSAGE, PULL, DONE = b"m", b"p", b"d"


@dataclass(frozen=True, slots=True)
class QueryLimits:
    """What queries may use on one gateway."""

    queries_max: int = 8
    """The most statements that run at once. Further ones wait."""
    memory_bytes: int = 2 << 30
    """The memory of one worker process, beyond what it shares with the fork server."""
    time_s: float = 600.0
    """The time for one call, including the transfer of its result."""
    ticket_life_s: float = 600.0
    spill_bytes: int = 32 << 30
    """The most disk space that one statement may spill to."""
    spill_directory: str = ""
    """The directory for spill files. If it is empty, $TMPDIR or /var/tmp is used."""


@dataclass(frozen=True, slots=True)
class Job:
    """One call of an authenticated caller."""

    method: str
    tenant: str
    key: str = field(repr=False)
    host: str
    volume: str
    """The default volume. With `namespace`, it completes table names that are not qualified."""
    namespace: str
    gateway_token: str = field(repr=False)
    is_java: bool
    """Whether the caller uses gRPC for Java, as the JDBC driver does."""
    wants_schema: bool
    in_transaction: bool = False
    """Whether the caller's connection has begun a transaction, in which it may only read."""


def send(connection: Connection, kind: bytes, payload: bytes = b"") -> None:
    """Sends a frame. Raises OSError if the other process has ended."""
    connection.send_bytes(kind)
    connection.send_bytes(payload)


def receive(connection: Connection) -> tuple[bytes, bytes]:
    """Returns the next frame. Raises EOFError or OSError if the other process has ended."""
    return connection.recv_bytes(), connection.recv_bytes()


def out_of_memory(limits: QueryLimits, detail: str = "") -> QuotaExceeded:
    """Returns the error of a statement that exceeds the memory limit."""
    return QuotaExceeded(
        f"the statement needs more memory than the limit of {limits.memory_bytes >> 20} MiB"
        f"{detail}: filter it, add a LIMIT, or run it on Spark or Daft through the Iceberg catalog"
    )
