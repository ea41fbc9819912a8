"""Definitions that the writers and the readers of the audit log share."""

from __future__ import annotations

import hashlib
from enum import StrEnum
from urllib.parse import unquote

from holdfast_kvstore.errors import InvalidArgument

PROTOCOL_HEADER = "holdfast-protocol"
CLIENT_ADDRESS_HEADER = "holdfast-client-address"
GATEWAY_HEADER = "holdfast-gateway"
"""The header with a gateway's token, which proves that the two headers above can be trusted."""
PROTOCOL_PATTERN = r"[a-z0-9-]{1,16}"
ADDRESS_PATTERN = r"[0-9a-fA-F:.]{2,45}"
AUDIT_LEVELS = ("off", "writes", "all")
"""The audit levels of a volume or topic, from the least to the most recorded."""
OUTCOMES = ("done", "failed", "denied")
STATEMENT_ACTIONS = ("Query", "Update", "Ingest", "Plan")
"""The actions of SQL statements. "Plan" is for a statement that failed before it ran."""
STATEMENT_CHARACTERS_SENT = 16 << 10
"""How much of a SQL statement is sent for auditing. An audit record keeps less. The excess lets a
secret that spans the record's cut-off arrive whole, so that it can be recognized and masked."""
PAGE_RECORDS_MAX = 1000
REPORTED_MAX = 256
"""The maximum number of refusals in one report of a gateway or a data node."""


class Category(StrEnum):
    """Each tenant has one log for each category, so that noise in one cannot displace another.

    The index of a category is part of stored keys: add new ones at the end.
    """

    OPERATOR = "operator"
    """Acts of operators and daemons."""
    ADMIN = "admin"
    """A tenant's changes to its volumes, spaces and keys."""
    WRITE = "write"
    """Changes to the files of audited volumes, and appends to audited topics."""
    READ = "read"
    """Reads of volumes and topics whose audit level is "all"."""
    REFUSAL = "refusal"
    """Denied requests and failed administrative acts of authenticated callers."""
    AUTHENTICATION = "authentication"
    """Refused credentials, and gateways' key lookups. Unauthenticated callers can cause these."""
    QUERY = "query"
    """The text of SQL statements."""


def check_choice(what: str, value: str, choices: tuple[str, ...]) -> None:
    """Raises InvalidArgument unless `value` is one of `choices`."""
    if value not in choices:
        raise InvalidArgument(f"{what} is {value!r:.70}, it must be one of: {', '.join(choices)}")


def chain_hash(previous: bytes, record: bytes) -> bytes:
    """Returns the hash of a serialised record. `previous` is empty for the first of a log."""
    return hashlib.sha256(previous + record).digest()


def host_of_peer(peer: str) -> str:
    """Returns the IP address in a gRPC peer such as `ipv4:10.0.0.1:4711`."""
    return unquote(peer).partition(":")[2].rpartition(":")[0].strip("[]")


def strictness(level: str) -> int:
    """Returns the rank of an audit level. A stored level is empty for "off"."""
    return AUDIT_LEVELS.index(level or "off")
