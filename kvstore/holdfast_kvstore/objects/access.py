"""The actions that an access key can permit, and the form of its bearer token."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from enum import StrEnum

TOKEN_PREFIX = "hfk_"
KEY_ID_CHARACTERS = 20
KEY_ID = re.compile(r"HF[A-Z2-7]{18}")
KEY_IDS_PER_CALL_MAX = 256
NO_SESSION_TOKEN = "holdfast"
"""A dummy S3 session token for derived keys. Some clients do not renew a key without a token."""
VIEW_TOKEN_PREFIX = f"{NO_SESSION_TOKEN}/"
"""The S3 session token `holdfast/VIEW/BUCKET,...` makes those buckets stand for the volume or
snapshot VIEW. It grants nothing: the key must permit the request on VIEW."""
ANY_TENANT = "*"
"""In place of a tenant's name: the tenant that the key belongs to."""


class Action(StrEnum):
    """One kind of access."""

    READ = "read"
    """Read and stat files; get and look up blocks."""
    LIST = "list"
    """List and stat files; read the change log."""
    WRITE = "write"
    """Create and change files; put blocks."""
    DELETE = "delete"
    """Delete files and blocks. A rename needs it for its source."""
    MANAGE = "manage"
    """Create, change and delete volumes, snapshots and spaces."""
    AUDIT = "audit"
    """Read the tenant's audit log."""
    CREATE = "create"
    """The part of `write` that adds files, and neither replaces nor changes any."""
    DELETE_CURRENT = "delete-current"
    """The part of `delete` that deletes files, and leaves old versions and snapshots."""


DEFAULT_ACTIONS = (Action.READ, Action.LIST, Action.WRITE, Action.DELETE)
PART_OF = {Action.CREATE: Action.WRITE, Action.DELETE_CURRENT: Action.DELETE}
"""Maps each narrow action to the wider action that includes it."""
RULES_MARKER = "rules"
"""The only action that is listed for a key that has rules. An earlier release would ignore the
rules and permit everything. It does not know this action, and so refuses the key instead."""


def matches(name: str, patterns: Iterable[str]) -> bool:
    """Returns whether `name` is one of `patterns`, which may end with "*"."""
    return any(
        name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern
        for pattern in patterns
    )


def token_of(key_id: str, secret: str) -> str:
    """Returns an access key as one token, which is accepted wherever an API key is."""
    return f"{TOKEN_PREFIX}{key_id}_{secret}"


def split_token(token: str) -> tuple[str, str] | None:
    """Returns the id and the secret of an access key's token, or None for any other key."""
    if not token.startswith(TOKEN_PREFIX):
        return None
    key_id, _, secret = token.removeprefix(TOKEN_PREFIX).partition("_")
    return key_id, secret


def link_destination(path: str, target: str) -> str | None:
    """Returns the path that a symbolic link names, or None if that is not in its volume."""
    destination = posixpath.normpath(posixpath.join(posixpath.dirname(path), target))
    return None if destination.split("/")[0] in ("", ".", "..") else destination
