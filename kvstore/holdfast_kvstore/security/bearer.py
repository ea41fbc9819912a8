"""Bearer tokens: reading them from a header, and the expiring tokens of operators and gateways.

A token is "hf<kind>_<expiry in Unix seconds>_<id, hex>_<HMAC-SHA256, hex>". The HMAC covers the
rest of the token. Its key is derived from the cluster secret for this kind of token alone, so a
token neither reveals the secret nor signs a request.
"""

from __future__ import annotations

import hmac
import os
import re
from dataclasses import dataclass

from holdfast_kvstore.errors import InvalidArgument, Unauthenticated
from holdfast_kvstore.security.secret import Secret

AUTHORIZATION = "authorization"
_DAY_S = 86_400
_TOKEN = re.compile(r"(hf([a-z]+)_([0-9]{1,18})_([0-9a-f]{16}))_([0-9a-f]{64})")


def bearer_token(header: object) -> str | None:
    """Returns the token of an `authorization` header, or None unless it is `Bearer TOKEN`."""
    words = header.split() if isinstance(header, str) else []
    return words[1] if len(words) == 2 and words[0].lower() == "bearer" else None


@dataclass(frozen=True, slots=True)
class TokenKind:
    """A kind of bearer token, which grants access to one service of the metadata nodes."""

    name: str
    described: str
    """How messages name the token, such as "an admin token"."""
    command: str
    life_days_max: int

    def issue(self, secret: Secret, now_s: int, life_s: int) -> str:
        """Returns a new token. Raises InvalidArgument for a wrong lifetime."""
        if not 0 < life_s <= self.life_days_max * _DAY_S:
            raise InvalidArgument(
                f"{self.described} lives for 1 s to {self.life_days_max} days, not for {life_s} s"
            )
        claims = f"hf{self.name}_{now_s + life_s}_{os.urandom(8).hex()}"
        return f"{claims}_{self._code(secret, claims)}"

    def is_well_formed(self, token: str) -> bool:
        return (found := _TOKEN.fullmatch(token)) is not None and found[2] == self.name

    def verify(self, secret: Secret, token: str, now_s: int) -> str:
        """Returns the id of a valid token, which is not secret. Raises Unauthenticated."""
        found = _TOKEN.fullmatch(token)
        if found is None or found[2] != self.name:
            raise Unauthenticated(
                f"the bearer token is not {self.described}: create one with `{self.command}`"
            )
        claims, _, expires_at_s, token_id, code = found.groups()
        if not any(hmac.compare_digest(code, self._code(one, claims)) for one in secret.accepted):
            raise Unauthenticated(f"the {self.name} token was not made with this cluster's secret")
        if now_s >= int(expires_at_s):
            raise Unauthenticated(
                f"{self.name} token {token_id} has expired: create another with `{self.command}`"
            )
        return token_id

    def _code(self, secret: Secret, claims: str) -> str:
        key = hmac.digest(secret.reveal(), f"holdfast {self.name} token v1".encode(), "sha256")
        return hmac.digest(key, claims.encode(), "sha256").hex()


ADMIN_TOKEN = TokenKind("admin", "an admin token", "holdfast admin-token", 30)
GATEWAY_TOKEN = TokenKind("gateway", "a gateway token", "holdfast gateway token", 3650)
issue_admin_token = ADMIN_TOKEN.issue
verify_admin_token = ADMIN_TOKEN.verify
