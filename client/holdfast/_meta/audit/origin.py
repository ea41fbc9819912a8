"""Lets a gateway state for which of its clients it makes a call."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from holdfast.errors import InvalidArgument
from holdfast_kvstore.audit import ADDRESS_PATTERN
from holdfast_kvstore.checks import check_text

_ADDRESS = re.compile(ADDRESS_PATTERN)
CLIENT_ADDRESS: ContextVar[str] = ContextVar("client_address", default="")


@contextmanager
def on_behalf_of(address: str) -> Iterator[None]:
    """Names the client for which this thread or task makes its calls, for the audit log.

        with holdfast.on_behalf_of("10.1.2.3"):
            volume.put("a", b"...")

    Records show the address as `claimed_address`, unless the connection has a gateway token.

    Args:
        address: An IP address without a port, or "" for none.
    """
    check_text("address", address)
    plain = address.partition("%")[0]
    if plain and not _ADDRESS.fullmatch(plain):
        raise InvalidArgument(f"address is {address!r}, it must be an IP address without a port")
    previous = CLIENT_ADDRESS.get()
    CLIENT_ADDRESS.set(plain)
    try:
        yield
    finally:
        # Not `reset`, which fails if a generator is closed in another thread.
        CLIENT_ADDRESS.set(previous)
