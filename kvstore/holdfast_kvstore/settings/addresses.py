"""`host:port` as daemons are told it."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence

_PORT_MAX = 65_535
TLS_SCHEME = "tls://"
"""Precedes, in the cluster map, the `host:port` of a data node that accepts only TLS."""


def split_address(address: str) -> tuple[str, int]:
    """`host:port` as its two parts; an IPv6 host stands in brackets. Raises ValueError."""
    host, colon, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not port.isdigit() or int(port) > _PORT_MAX:
        raise ValueError(f"{address!r} is not of the form host:port")
    return host, int(port)


def is_loopback(host: str) -> bool:
    """Whether only processes of this machine reach the host (a name other than localhost: no)."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def split_addresses(address: str | Sequence[str]) -> tuple[str, ...]:
    """Member addresses as a caller states them: a sequence, or text separated by commas."""
    parts = address.split(",") if isinstance(address, str) else address
    return tuple(part.strip() for part in parts if part.strip())
