"""Parses and classifies network addresses of the form `host:port`."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence

_PORT_MAX = 65_535
TLS_SCHEME = "tls://"
"""In the cluster map, the prefix of the address of a data node that accepts only TLS."""


def split_address(address: str) -> tuple[str, int]:
    """Splits `host:port`, and removes the brackets of an IPv6 host. Raises ValueError."""
    host, colon, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not port.isdigit() or int(port) > _PORT_MAX:
        raise ValueError(f"{address!r} is not of the form host:port")
    return host, int(port)


def is_loopback(host: str) -> bool:
    """Returns whether `host` is "localhost" or a loopback address. Names are not resolved."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def split_addresses(address: str | Sequence[str]) -> tuple[str, ...]:
    """Returns the addresses in a sequence or a comma-separated string, without empty ones."""
    parts = address.split(",") if isinstance(address, str) else address
    return tuple(part.strip() for part in parts if part.strip())
