"""The addresses of the metadata nodes, and the choice of the next one to try."""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from threading import Lock

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.runtime.randomness import RANDOM

MEMBERS_MAX = 64
"""The most addresses to keep. A cluster has at most 5 members, but former ones stay listed too."""
REDRAW_S = 3.0
"""The minimum time between two random choices of the member that serves reads."""
QUIET_S = 30.0
"""Reads return to the leader when no member has been busy for this long. After a read fails at a
member, that member is also avoided for this long."""


class Members:
    """The members' addresses, which are tried in rotation as they fail. Thread-safe."""

    def __init__(self, addresses: Iterable[str]) -> None:
        """Raises InvalidArgument if an address is not `host:port` or there is none."""
        self._lock = Lock()
        self._addresses: list[str] = []
        self._next = 0
        self._reader: str | None = None
        self._drawn_at_s = self._busy_at_s = -math.inf
        self._failed_at_s: dict[str, float] = {}
        given = list(addresses)
        for address in given:
            check_address(address)
        self.learn(given)
        if not self._addresses:
            raise InvalidArgument("no address of a metadata node was given")

    def current(self) -> str:
        return self._addresses[self._next]

    def reader(self, now_s: float) -> str:
        reader = self._reader
        return reader if reader and now_s - self._busy_at_s < QUIET_S else self.current()

    def spread_reads(self, now_s: float) -> None:
        """Records that the member serving reads is busy. At most once per `REDRAW_S`, picks a
        random member to serve them."""
        with self._lock:
            self._busy_at_s = now_s
            if now_s - self._drawn_at_s >= REDRAW_S:
                failed = {it for it, at_s in self._failed_at_s.items() if now_s - at_s < QUIET_S}
                healthy = [it for it in self._addresses if it not in failed]
                self._reader, self._drawn_at_s = RANDOM.choice(healthy) if healthy else None, now_s

    def stop_reading_at(self, address: str, now_s: float, *, has_failed: bool) -> bool:
        """Stops sending reads to `address`, and returns whether they were being sent there."""
        with self._lock:
            if has_failed:
                self._failed_at_s[address] = now_s
            if was_reader := self._reader == address:
                self._reader = None
            return was_reader

    def all(self) -> tuple[str, ...]:
        with self._lock:
            return tuple(self._addresses)

    def failed(self, address: str) -> None:
        """Selects the next member after `address` has failed, unless that was done already."""
        with self._lock:
            if self._addresses[self._next] == address:
                self._next = (self._next + 1) % len(self._addresses)

    def prefer(self, address: str) -> None:
        """Selects `address`. If it is invalid or does not fit the list, selects the next member."""
        self.learn([address])
        with self._lock:
            if address in self._addresses:
                self._next = self._addresses.index(address)
            else:
                self._next = (self._next + 1) % len(self._addresses)

    def learn(self, addresses: Iterable[str]) -> None:
        """Adds the addresses that are not known yet, up to `MEMBERS_MAX` in all.

        An address that is not `host:port` is ignored, so that one misconfigured member does not
        keep callers from the others.
        """
        with self._lock:
            for address in addresses:
                if address not in self._addresses and len(self._addresses) < MEMBERS_MAX:
                    with suppress(InvalidArgument):
                        check_address(address)
                        self._addresses.append(address)


def check_address(address: str) -> None:
    """Raises InvalidArgument unless `address` is `host:port`."""
    host, _, port = address.rpartition(":")
    if not host or not (port.isascii() and port.isdigit()) or not 0 < int(port) < 65536:
        raise InvalidArgument(f"address {address!r} is not of the form host:port")
    if "/" in address:
        raise InvalidArgument(
            f"address {address!r} is not of the form host:port: leave out http:// and any path"
        )
