"""What the server and its workers tell each other.

The server sends a `Job`. The worker then sends frames, each a kind followed by a payload, until
`DONE`. The server answers each `PULL` with a frame: `MESSAGE`, or `DONE` after the last request.
If the caller has cancelled its upload, the server kills the worker instead.

A call that runs out of memory is started again in a new worker, with settings that spill, if it has
not replied yet and the last of its frames `RETRY` and `NO_RETRY` was `RETRY`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from multiprocessing.connection import Connection

from holdfast.errors import QuotaExceeded

MESSAGE, PULL, DONE, RETRY, NO_RETRY = b"m", b"p", b"d", b"r", b"n"
MEMORY_LIMIT = {"limit": "memory"}
"""The details of an error after which a statement may run again, and spill."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """How a worker uses its memory."""

    pool_part: float
    """What operators may reserve. They do not count all that they use."""
    cache_part: float
    """What caches chunks of files."""
    batch_rows: int
    sorts_in_place: bool = False
    """It needs no room to merge long keys, but more for string views."""


ATTEMPTS = (
    Attempt(0.5, 0.2, 8192),
    Attempt(0.35, 0.02, 2048),
    Attempt(0.35, 0.02, 512, sorts_in_place=True),
    Attempt(0.35, 0.02, 64),
)
"""The first one does not spill. The last one is slow, but copes with rows of many KiB."""


@dataclass(frozen=True, slots=True)
class QueryLimits:
    """What queries may use on one gateway."""

    queries_max: int = 8
    """Statements that run at once. Others wait."""
    memory_bytes: int = 2 << 30
    """The memory of one worker process, beyond what it shares with the fork server."""
    time_s: float = 600.0
    """The time for one call, including the transfer of its result."""
    ticket_life_s: float = 600.0
    spill_bytes: int = 32 << 30
    """What one statement may spill to disk."""
    spill_directory: str = ""
    """By default $TMPDIR or /var/tmp."""


@dataclass(frozen=True, slots=True)
class Job:
    """One call of an authenticated caller."""

    method: str
    tenant: str
    key: str = field(repr=False)
    host: str
    """The caller's IP address."""
    volume: str
    """With `namespace`, where tables with short names are."""
    namespace: str
    gateway_token: str = field(repr=False)
    is_java: bool
    """Whether the caller uses gRPC for Java, as the JDBC driver does."""
    wants_schema: bool
    attempt: int = 0
    """How often it has run out of memory."""
    is_probed: bool = False
    """Whether a worker of this gateway has found that the libraries pass their probes."""


def send(connection: Connection, kind: bytes, payload: bytes = b"") -> None:
    """Sends a frame. Raises OSError if the other process has ended."""
    connection.send_bytes(kind)
    connection.send_bytes(payload)


def receive(connection: Connection) -> tuple[bytes, bytes]:
    """Returns the next frame. Raises EOFError or OSError if the other process has ended."""
    return connection.recv_bytes(), connection.recv_bytes()


def out_of_memory(limits: QueryLimits, detail: str = "") -> QuotaExceeded:
    """Returns the error of a statement that exceeds the memory limit."""
    error = QuotaExceeded(
        f"the statement needs more memory than the limit of {limits.memory_bytes >> 20} MiB"
        f"{detail}: filter it, add a LIMIT, or run it on Spark or Daft through the Iceberg catalog"
    )
    error.details = dict(MEMORY_LIMIT)
    return error
