"""Verifies OIDC tokens with the signing keys of the issuers that operators have configured."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import jwt
import structlog

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, Unauthenticated, Unavailable
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.waiting import on_loop
from holdfast_kvstore.security.oidc import IssuerClient
from holdfast_kvstore.security.secret import load_secret

_KEY_TYPES = {
    **dict.fromkeys(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), "RSA"),
    **dict.fromkeys(("ES256", "ES384", "ES512"), "EC"),
    "EdDSA": "OKP",
}
"""The only accepted algorithms, and the type of key that each needs."""
_RSA_BITS_MIN = 2048
_SKEW_S = 30
_SUBJECT_CHARACTERS_MAX = 255
_FRESH_MS = 300_000
_STALE_MS = 86_400_000
"""For how long keys are used while their issuer cannot be reached."""
_FETCH_INTERVAL_MS = 1_000
"""Whatever tokens arrive, an issuer is asked at most once in this time."""
_BRIEF_WAIT_S = 1.5
_WAITING_MAX = 8
_LOG = structlog.get_logger("identity")


def refusal(why: str, reason: Reason = Reason.TOKEN_INVALID) -> Unauthenticated:
    """Returns the error for a token that gets no key."""
    return Unauthenticated(f"the token is refused: {why}", reason=reason)


class Issuer:
    """The cached keys of one issuer, for one event loop. Raises ConfigInvalid.

    Args:
        client: Reaches the issuer.
        jwks_url: Where the keys are. Without it, the issuer's discovery document says so.
        token: A reference to the bearer token that the issuer asks for, if any.
        monotonic_ms: The clock.
    """

    def __init__(
        self,
        client: IssuerClient,
        jwks_url: str | None,
        token: str | None,
        monotonic_ms: Callable[[], int],
    ) -> None:
        self.url = client.url
        self._client, self._jwks_url, self._token = client, jwks_url, token
        self._monotonic_ms = monotonic_ms
        self._keys: list[dict[str, Any]] = []
        self._fetched_ms = self._tried_ms = -math.inf
        self._refresh: asyncio.Task[None] | None = None
        self._has_failed = False
        self._waiting = 0
        client.tls_context()
        self._headers()

    async def check_signature(self, token: str, header: dict[str, Any]) -> None:
        """Raises Unauthenticated for a bad signature, or FailedPrecondition if no keys load."""
        is_signed = self._has_signed(token, header)
        is_fresh = self._monotonic_ms() - self._fetched_ms < _FRESH_MS
        if is_signed and is_fresh:
            return
        if self._refresh is None or self._refresh.done():
            self._refresh = asyncio.create_task(self._refresh_keys())
        # Each waiting call occupies a slot in a gateway. So the number of waiters is limited when a
        # refresh is unlikely to help: the keys are still fresh, or the last refresh failed.
        if has_waited := self._waiting < _WAITING_MAX or not (is_fresh or self._has_failed):
            is_brief = is_signed or self._has_failed
            self._waiting += 1
            try:
                await asyncio.wait([self._refresh], timeout=_BRIEF_WAIT_S if is_brief else None)
            finally:
                self._waiting -= 1
        if self._has_signed(token, header):
            return
        if self._has_failed or not has_waited:
            # Avoid Unavailable, which a gateway would retry on other members until its deadline.
            raise FailedPrecondition(
                f"the keys of issuer {self.url} cannot be fetched now: try again, or see the "
                "metadata leader's log",
                reason=Reason.ISSUER_DOWN,
            )
        raise refusal(f"its signature is not from a current key of issuer {self.url}")

    def _has_signed(self, token: str, header: dict[str, Any]) -> bool:
        if self._monotonic_ms() - self._fetched_ms > _STALE_MS:
            return False
        algorithm = header["alg"]
        wanted = {"kty": _KEY_TYPES[algorithm], "alg": algorithm, "use": "sig"}
        if "kid" in header:
            wanted["kid"] = header["kid"]
        for fields in self._keys:
            if "d" in fields or any(fields.get(name, it) != it for name, it in wanted.items()):
                continue
            with suppress(jwt.PyJWTError, TypeError, ValueError):
                key = jwt.PyJWK(fields, algorithm)
                if wanted["kty"] != "RSA" or key.key.key_size >= _RSA_BITS_MIN:
                    jwt.PyJWS().decode(token, key, [algorithm])
                    return True
        return False

    async def _refresh_keys(self) -> None:
        due_ms = self._tried_ms + _FETCH_INTERVAL_MS
        await asyncio.sleep(max(0, due_ms - self._monotonic_ms()) / 1000)
        try:
            self._keys = await on_loop(self._fetch)
            self._fetched_ms, self._has_failed = self._monotonic_ms(), False
        except HoldfastError as error:
            _LOG.warning("cannot fetch an issuer's keys", issuer=self.url, reason=error.message)
            self._has_failed = True
        finally:
            self._tried_ms = self._monotonic_ms()

    def _fetch(self) -> list[dict[str, Any]]:
        client, headers = self._client, self._headers()
        url = self._jwks_url or client.own_endpoint(
            client.discover(headers), "jwks_uri", "the issuer's jwks_url"
        )
        if not isinstance(keys := client.get(url, headers).get("keys"), list):
            raise Unavailable(f"{url} is not a JSON Web Key Set")
        return [key for key in keys if isinstance(key, dict)]

    def _headers(self) -> dict[str, str]:
        if self._token is None:
            return {}
        token = load_secret(self._token, what="issuer's token").reveal().decode("latin-1")
        return {"Authorization": f"Bearer {token}"}


async def signed_claims(issuers: Iterable[Issuer], token: str) -> dict[str, Any]:
    """Returns the claims of a token that one of `issuers` has signed, with `iss` and `sub`."""
    try:
        header = jwt.get_unverified_header(token)
        claims = jwt.decode(token, options={"verify_signature": False})
    except (jwt.PyJWTError, ValueError, RecursionError):
        raise refusal("it is not a JSON Web Token") from None
    if str(header.get("alg")) not in _KEY_TYPES:
        raise refusal(f"its algorithm is not one of {', '.join(_KEY_TYPES)}")
    issuer = next((each for each in issuers if each.url == claims.get("iss")), None)
    if issuer is None:
        raise refusal(f"its issuer {claims.get('iss')!r:.200} is not in identity.issuers")
    await issuer.check_signature(token, header)
    subject = claims.get("sub")
    is_text = isinstance(subject, str) and subject.isprintable()
    if not (is_text and 0 < len(claims["sub"]) <= _SUBJECT_CHARACTERS_MAX):
        raise refusal(f"its subject must have 1 to {_SUBJECT_CHARACTERS_MAX} printable characters")
    return claims


def check_times(claims: dict[str, Any], now_s: float) -> None:
    """Raises Unauthenticated unless the token is valid at `now_s`. PyJWT's own check is not used,
    because it reads this machine's clock."""
    expiry_s, start_s = claims.get("exp"), claims.get("nbf", 0)
    if not (isinstance(expiry_s, int | float) and isinstance(start_s, int | float)):
        raise refusal("it needs an expiry, and its times must be numbers")
    if not now_s - _SKEW_S < expiry_s:
        raise refusal("it has expired", Reason.TOKEN_EXPIRED)
    if not start_s <= now_s + _SKEW_S:
        raise refusal("it is not valid yet: compare the clocks of its issuer and of the cluster")
