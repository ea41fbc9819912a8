"""Believes the client address that another gateway, such as the console, passes on with a call."""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from contextlib import closing

from holdfast import GatewayClient
from holdfast.errors import InvalidArgument, Unauthenticated
from holdfast_gateways.runtime.config import Upstream
from holdfast_kvstore.security.audit import ADDRESS_PATTERN, CLIENT_ADDRESS_HEADER, GATEWAY_HEADER

_VALID_S = 60.0
_TOKENS_MAX = 256


class Relays:
    """Has the cluster verify gateway tokens, and remembers the valid ones. Thread-safe."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._valid_until_s: dict[str, float] = {}

    def client_of(self, headers: Mapping[str, str], peer: str) -> str:
        """Returns the address of a call's client. It is `peer` unless a gateway says otherwise."""
        address, token = headers.get(CLIENT_ADDRESS_HEADER, ""), headers.get(GATEWAY_HEADER)
        is_relayed = token and re.fullmatch(ADDRESS_PATTERN, address) and self._is_valid(token)
        return address if is_relayed else peer

    def _is_valid(self, token: str) -> bool:
        if self._valid_until_s.get(token, 0.0) < time.monotonic():
            upstream = self._upstream
            client = GatewayClient(
                upstream.address, lambda: token, upstream.metadata_s, upstream.tls
            )
            try:
                with closing(client):
                    client.find_access_keys(())
            except (InvalidArgument, Unauthenticated):
                return False
            if len(self._valid_until_s) >= _TOKENS_MAX:
                self._valid_until_s.clear()
            self._valid_until_s[token] = time.monotonic() + _VALID_S
        return True
