"""Checks the unverified tenant names and keys that callers send, before they are used or logged.

A caller may have put a secret into the wrong field. Only `ClientCache` and `RefusalReporter` handle
these values. The cluster logs only names that it knows.
"""

from __future__ import annotations

import re

from holdfast.errors import InvalidArgument
from holdfast_kvstore.cluster.spaces import check_name
from holdfast_kvstore.objects.access import ANY_TENANT, KEY_ID, split_token, token_of

_KEY = re.compile(r"[A-Za-z0-9_-]{1,256}")
"""The form of a key. "file:PATH" and "env:NAME" must not match, because `connect` would read those
from the gateway's host."""
_SECRET = re.compile(r"[a-z2-7]{20}|[0-9a-f]{40}|hf[a-z]*_[\w-]{16}", re.IGNORECASE)
"""Matches half an access key's secret, most of a cluster secret, or the start of a key or token."""


def is_well_formed(key: str) -> bool:
    """Returns whether `key` has a form that may be sent to the cluster."""
    return _KEY.fullmatch(key) is not None


def with_loggable_id(key: str) -> str:
    """Returns `key`, or an empty token if its id is malformed and so might be a secret."""
    token = split_token(key)
    return key if token is None or KEY_ID.fullmatch(token[0]) else token_of("", "")


def loggable_tenant(name: str) -> str:
    """Returns a tenant's name, or nothing if it could be a secret. Raises InvalidArgument."""
    if name in ("", ANY_TENANT):
        return ""
    try:
        check_name("tenant", name)
    except InvalidArgument:  # The original message would quote the name.
        raise InvalidArgument(
            "the tenant's name is not valid: it has only letters, digits, '.', '_', '-' and '/'"
        ) from None
    return "" if _SECRET.search(name) else name
