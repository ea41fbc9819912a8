"""Credentials for calls to the metadata cluster."""

from __future__ import annotations

import re
import time
from collections.abc import Callable

from holdfast._meta.audit.origin import CLIENT_ADDRESS
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.cluster.spaces import check_name
from holdfast_kvstore.metadata.calls import Headers
from holdfast_kvstore.metadata.connection import new_signature
from holdfast_kvstore.objects.access import ANY_TENANT
from holdfast_kvstore.security.audit import (
    CLIENT_ADDRESS_HEADER,
    GATEWAY_HEADER,
    PROTOCOL_HEADER,
    PROTOCOL_PATTERN,
)
from holdfast_kvstore.security.bearer import AUTHORIZATION
from holdfast_kvstore.security.secret import SIGNATURE_HEADER, Secret, load_api_key

_REFERENCES = ("file:", "env:")


def checked_key(key: str) -> str:
    """Resolves and validates a key, and strips white space. Errors never include the key."""
    if not isinstance(key, str):
        raise InvalidArgument(
            f"key is of type {type(key).__name__}, it must be text: the API key, "
            '"file:PATH" or "env:NAME"'
        )
    text = (load_api_key(key) if key.startswith(_REFERENCES) else key).strip()
    if not text:
        raise InvalidArgument("key is empty: pass the tenant's API key, file:PATH or env:NAME")
    for place, character in enumerate(text, start=1):
        if not "!" <= character <= "~":
            what = "white space" if character.isspace() else "a character that is not ASCII"
            if character < " " and not character.isspace():
                what = "a control character"
            raise InvalidArgument(
                f"key has {what} at position {place} of {len(text)}: an API key is one word, as "
                "`holdfast tenant create` prints it"
            )
    return text


def _client_address(gateway_token: Callable[[], str] | None = None) -> Headers:
    address = CLIENT_ADDRESS.get()
    claim: Headers = ((CLIENT_ADDRESS_HEADER, address),) if address else ()
    return claim if gateway_token is None else (*claim, (GATEWAY_HEADER, gateway_token()))


def _protocol(name: str) -> Headers:
    check_text("protocol", name)
    if not re.fullmatch(PROTOCOL_PATTERN, name):
        raise InvalidArgument("protocol must be 1 to 16 lower-case letters, digits or '-'")
    return () if name == "native" else ((PROTOCOL_HEADER, name),)


class TenantCredential:
    """A tenant's name and API key.

    `key` is the key itself, "file:PATH" or "env:NAME", or None until a token has been exchanged for
    a key. White space around it is dropped. Raises InvalidArgument for a malformed key or name, and
    ConfigInvalid for a file or variable that cannot be read.
    """

    def __init__(
        self,
        tenant: str,
        key: str | None,
        protocol: str = "native",
        gateway_token: Callable[[], str] | None = None,
    ) -> None:
        check_text("tenant", tenant)
        if tenant == ANY_TENANT:
            tenant = ""
        else:
            check_name("tenant", tenant)
        self.tenant = tenant
        self._gateway_token = gateway_token
        self._protocol = _protocol(protocol)
        self.use_key("" if key is None else checked_key(key))

    def use_key(self, key: str) -> None:
        self._headers = (("holdfast-tenant", self.tenant), ("holdfast-key", key), *self._protocol)
        self.key = key

    def headers(self, signature: str = "") -> Headers:
        return self._headers + _client_address(self._gateway_token)

    def client_headers(self) -> Headers:
        """Returns the headers with the address of a gateway's client, and the gateway token."""
        return _client_address(self._gateway_token)

    def __repr__(self) -> str:
        return f"TenantCredential({self._headers[0][1]!r}, ***)"


class TokenCredential:
    """An operator's token from `holdfast admin-token`."""

    def __init__(self, token: str, protocol: str, gateway_token: Callable[[], str] | None) -> None:
        self._gateway_token = gateway_token
        self._headers = ((AUTHORIZATION, f"Bearer {checked_key(token)}"), *_protocol(protocol))

    def headers(self, signature: str = "") -> Headers:
        return self._headers + _client_address(self._gateway_token)


class ClusterCredential:
    """Signs each call of an operator with the cluster secret."""

    def __init__(self, secret: Secret) -> None:
        self._secret = secret

    def headers(self, signature: str = "") -> Headers:
        """Returns a new signature, so that the member checks the secret and the time again."""
        text = new_signature(self._secret, int(time.time()))
        return ((SIGNATURE_HEADER, text), *_client_address())


class BearerCredential:
    """Authenticates each call with the bearer token that the function `token` returns."""

    def __init__(self, token: Callable[[], str]) -> None:
        self._token = token

    def headers(self, signature: str = "") -> Headers:
        return ((AUTHORIZATION, f"Bearer {self._token()}"), *_client_address())
