"""Requests to an OIDC issuer. They go only to hosts that an operator has named."""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector, ProxyHandler, Request

from holdfast_kvstore.errors import ConfigInvalid, Unavailable
from holdfast_kvstore.runtime.waiting import in_thread
from holdfast_kvstore.settings.addresses import is_loopback
from holdfast_kvstore.version import VERSION

_DEADLINE_S = 10.0
_RESPONSE_BYTES_MAX = 1 << 20


def checked_url(url: str) -> str:
    """Returns a URL that is safe to take keys from. Raises ValueError."""
    parts = urlsplit(url)
    is_safe = parts.scheme == "https" or (parts.scheme == "http" and _is_local(url))
    if not (is_safe and parts.hostname) or "@" in parts.netloc or parts.port == 0:
        raise ValueError("must be an https URL without a user name, or an http URL on loopback")
    return url


def _is_local(url: str) -> bool:
    return is_loopback(urlsplit(url).hostname or "")


def _origin(url: str) -> tuple[str, str | None, int]:
    parts = urlsplit(url)
    return parts.scheme, parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)


@dataclass(frozen=True, slots=True)
class IssuerClient:
    """An HTTP client of one issuer. It works under `on_loop`. Raises Unavailable, ConfigInvalid."""

    url: str
    ca_file: Path | None = None
    """By default, the system's certificate authorities are trusted."""

    def tls_context(self) -> ssl.SSLContext:
        """Reads the CA file, which may have been replaced since the last request."""
        try:
            return ssl.create_default_context(cafile=self.ca_file)
        except OSError as error:
            raise ConfigInvalid(
                f"CA file {self.ca_file} of issuer {self.url} cannot be used: {error}"
            ) from None

    def discover(self, headers: Mapping[str, str]) -> dict[str, Any]:
        document = self.get(f"{self.url.rstrip('/')}/.well-known/openid-configuration", headers)
        if (named := document.get("issuer")) != self.url:
            raise Unavailable(f"issuer {self.url} calls itself {named!r:.200}: use that URL")
        return document

    def own_endpoint(self, document: Mapping[str, Any], name: str, setting: str) -> str:
        """Returns the URL `name` from a discovery document. Raises Unavailable unless it is on the
        issuer's host and port, and then advises the operator to configure it in `setting`."""
        url = str(document.get(name, ""))
        with suppress(ValueError):
            if _origin(checked_url(url)) == _origin(self.url):
                return url
        raise Unavailable(
            f"the {name} of issuer {self.url} is {url!r:.200}, which is not on the issuer's host "
            f"and port: an operator must name it in {setting}"
        )

    def get(self, url: str, headers: Mapping[str, str]) -> dict[str, Any]:
        status, document = self.request(url, headers)
        if status != 200 or not document:
            what = "no JSON object" if status == 200 else f"HTTP status {status}"
            raise Unavailable(f"{url} responded with {what}")
        return document

    def request(
        self, url: str, headers: Mapping[str, str], form: Mapping[str, str] | None = None
    ) -> tuple[int, dict[str, Any]]:
        """Returns the status and the JSON object, if any, of a GET or of the POST of a form."""
        common = {"Accept": "application/json, */*", "User-Agent": f"holdfast/{VERSION}"}
        request = Request(url, urlencode(form).encode() if form else None, {**common, **headers})
        try:
            status, body = in_thread(lambda: self._send(request), _DEADLINE_S)
        except (OSError, HTTPException, UnicodeError) as error:
            raise Unavailable(f"cannot reach {url}: {str(error)[:200] or 'timed out'}") from None
        with suppress(ValueError, RecursionError):
            if isinstance(document := json.loads(body), dict):
                return status, document
        return status, {}

    def _send(self, request: Request) -> tuple[int, bytes]:
        opener = OpenerDirector()  # Unlike the default opener, it follows no redirect.
        opener.add_handler(ProxyHandler({} if _is_local(request.full_url) else None))
        has_tls = request.type == "https"
        opener.add_handler(HTTPSHandler(context=self.tls_context()) if has_tls else HTTPHandler())
        body, end_s = bytearray(), time.monotonic() + _DEADLINE_S
        with opener.open(request, timeout=_DEADLINE_S) as response:
            while piece := response.read1(1 << 16):
                body += piece
                if len(body) > _RESPONSE_BYTES_MAX or time.monotonic() > end_s:
                    raise HTTPException("the response is larger than 1 MiB, or too slow")
            return response.status, bytes(body)
