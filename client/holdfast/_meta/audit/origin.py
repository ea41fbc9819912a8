"""`on_behalf_of`, with which a gateway attributes its calls to a client in the audit log."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.security.audit import ADDRESS_PATTERN

_ADDRESS = re.compile(ADDRESS_PATTERN)
CLIENT_ADDRESS: ContextVar[str] = ContextVar("client_address", default="")
CLIENT_HOPS: ContextVar[int] = ContextVar("client_hops", default=0)


@contextmanager
def on_behalf_of(address: str, *, hops: int = 0) -> Iterator[None]:
    """Names the client for which this thread or task makes its calls, for the audit log.

        with holdfast.on_behalf_of("10.1.2.3"):
            volume.put("a", b"...")

    Records show the address as `claimed_address`, unless the connection has a gateway token.

    Args:
        address: An IP address without a port, or "" for none.
        hops: The hop count of the client's changes to files, if the client is a function.
    """
    check_text("address", address)
    check_integer("hops", hops, 0, 2**31 - 1)
    plain = address.partition("%")[0]
    if plain and not _ADDRESS.fullmatch(plain):
        raise InvalidArgument(f"address is {address!r}, it must be an IP address without a port")
    previous, previous_hops = CLIENT_ADDRESS.get(), CLIENT_HOPS.get()
    CLIENT_ADDRESS.set(plain)
    CLIENT_HOPS.set(int(hops))
    try:
        yield
    finally:
        # `ContextVar.reset` would fail if a generator is closed in another thread.
        CLIENT_ADDRESS.set(previous)
        CLIENT_HOPS.set(previous_hops)
