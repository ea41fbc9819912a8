"""Single sign-on: the authorization code flow of OpenID Connect, with PKCE.

The browser's tab keeps the code verifier, and the state and the nonce are hashes of it. So the
console stores nothing for a visitor who has not signed on.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus, urlencode

import jwt

from holdfast.errors import ConfigInvalid, Unauthenticated, Unavailable
from holdfast_gateways.console.api.call import Arguments
from holdfast_kvstore.security.oidc import IssuerClient, checked_url
from holdfast_kvstore.security.roles import split_role
from holdfast_kvstore.security.secret import load_secret

_DISCOVERY_S = 300.0


@dataclass(frozen=True, slots=True)
class SignOnConfig:
    """The options `--oidc-*` of `holdfast gateway console`."""

    issuer: str = ""
    client_id: str = ""
    client_secret: str = ""
    """A reference: "file:PATH" or "env:NAME"."""
    ca_file: Path | None = None
    token_url: str = ""
    scopes: str = ""
    role: str = ""


class SignOn:
    """An OIDC client whose methods block. The constructor raises ConfigInvalid."""

    def __init__(self, config: SignOnConfig) -> None:
        if not (config.issuer and config.client_id):
            raise ConfigInvalid("single sign-on needs both --oidc-issuer and --oidc-client-id")
        for option, url in (("issuer", config.issuer), ("token-url", config.token_url)):
            try:
                checked_url(url or config.issuer)
            except ValueError as error:
                raise ConfigInvalid(f"--oidc-{option} {error}") from None
        if config.role:
            split_role(config.role)
        self.config = config
        self._issuer = IssuerClient(config.issuer, config.ca_file)
        self._issuer.tls_context()
        self._client_secret()
        self._document: dict[str, Any] = {}
        self._discover_at_s = 0.0

    def begin(self, arguments: Arguments) -> dict[str, str]:
        """Returns where to send the browser, and the verifier that it must bring back."""
        split_role(arguments.text("role"))
        verifier = secrets.token_urlsafe(48)
        query = {
            "response_type": "code",
            "client_id": self.config.client_id,
            "redirect_uri": arguments.text("redirect_uri"),  # The issuer validates this URI.
            "scope": " ".join(sorted({"openid", *self.config.scopes.replace(",", " ").split()})),
            "state": _hash(f"state {verifier}"),
            "nonce": _hash(f"nonce {verifier}"),
            "code_challenge": _hash(verifier),
            "code_challenge_method": "S256",
        }
        try:
            url = checked_url(str(self._discovered().get("authorization_endpoint")))
        except ValueError as error:
            raise Unavailable(f"the issuer's authorization_endpoint {error}") from None
        return {"url": f"{url}{'&' if '?' in url else '?'}{urlencode(query)}", "verifier": verifier}

    def finish(self, arguments: Arguments) -> str:
        """Redeems a code, and returns the ID token. The cluster verifies its signature."""
        verifier = arguments.text("verifier")
        if not verifier or arguments.text("state") != _hash(f"state {verifier}"):
            raise Unauthenticated("this sign-on was not started in this tab: start it again")
        token = self._redeem(arguments.text("code"), verifier, arguments.text("redirect_uri"))
        try:
            claims = jwt.decode(
                token,
                options={"verify_signature": False, "verify_aud": True, "verify_iss": True},
                audience=self.config.client_id,
                issuer=self.config.issuer,
            )
        except jwt.PyJWTError as error:
            raise Unauthenticated(f"the issuer's ID token is refused: {error}") from None
        if claims.get("azp", self.config.client_id) != self.config.client_id:
            raise Unauthenticated("the issuer's ID token was issued to another client")
        if claims.get("nonce") != _hash(f"nonce {verifier}"):
            raise Unauthenticated("the issuer's ID token belongs to another sign-on")
        return token

    def _redeem(self, code: str, verifier: str, redirect_uri: str) -> str:
        config, document, headers = self.config, self._discovered(), {}
        url = config.token_url or self._issuer.own_endpoint(
            document, "token_endpoint", "--oidc-token-url"
        )
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "code_verifier": verifier,
            "redirect_uri": redirect_uri,
        }
        methods = document.get("token_endpoint_auth_methods_supported") or ["client_secret_basic"]
        if (secret := self._client_secret()) and "client_secret_basic" in methods:
            pair = f"{quote_plus(config.client_id)}:{quote_plus(secret)}"
            headers["Authorization"] = f"Basic {base64.b64encode(pair.encode()).decode()}"
        else:
            form |= {"client_id": config.client_id} | ({"client_secret": secret} if secret else {})
        status, reply = self._issuer.request(url, headers, form)
        if status != 200 or not isinstance(token := reply.get("id_token"), str):
            cause = reply.get("error", f"HTTP status {status}")
            raise Unauthenticated(f"the issuer returned no ID token: {cause!s:.64}")
        return token

    def _discovered(self) -> dict[str, Any]:
        if time.monotonic() >= self._discover_at_s:
            self._document = self._issuer.discover({})
            self._discover_at_s = time.monotonic() + _DISCOVERY_S
        return self._document

    def _client_secret(self) -> str:
        reference = self.config.client_secret
        return reference and load_secret(reference, what="client secret").reveal().decode("latin-1")


def _hash(text: str) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).decode().rstrip("=")
