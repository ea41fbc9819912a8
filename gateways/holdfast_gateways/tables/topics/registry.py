"""Fetches schemas from a registry with Confluent's API, if the operator allows its address."""

from __future__ import annotations

import json
import re
import time
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote_to_bytes, urlsplit

from holdfast.errors import ConfigInvalid, FailedPrecondition, Unavailable
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_kvstore.runtime.waiting import in_thread

_ENTRY = re.compile(r"(?:([^=/]+)=)?(https?://)(?:(\S+)@)?(\S+)", re.IGNORECASE)
_URL = re.compile(r"(?ai)(https?)://([\w.-]+|\[[\da-f:]+\])(?::(\d{1,5}))?(/[\w.~%:/-]*)?")
_REQUEST_S, _PASS_S, _MISSES_S = 10.0, 40.0, 10.0
"""The time for one request, for all requests of a pass, and for those that find no schema."""
_RESPONSE_BYTES_MAX, _REFERENCES_MAX = 4 << 20, 100
_NOT_FOUND = (40401, 40402, 40403)
"""The registry's own error codes. Any other 404 means that the URL is not that of a registry."""
_CACHE_S = 600
_CACHE: LruCache[tuple[object, ...], bytes] = LruCache(16 << 20)


def _normalized(url: str) -> str | None:
    if not (match := _URL.fullmatch(url)) or int(match[3] or 0) > 65_535:
        return None
    port = int(match[3] or (443 if match[1].lower() == "https" else 80))
    return f"{match[1]}://{match[2]}:{port}".lower() + (match[4] or "").rstrip("/")


class AllowedRegistries:
    """The entries of the option --schema-registry. Raises ConfigInvalid, which never quotes one."""

    def __init__(self, options: Sequence[str] = ()) -> None:
        self._headers: dict[tuple[str | None, str | None], dict[str, str]] = {}
        for option in options:
            is_file = option.startswith("file:")
            try:
                entries = Path(option[5:]).read_text().split() if is_file else [option]
            except (OSError, UnicodeError):
                raise ConfigInvalid(f"--schema-registry {option} cannot be read") from None
            for match in map(_ENTRY.fullmatch, entries):
                url = match and _normalized(match[2] + match[4])
                if not match or not url or (match[3] and not is_file):
                    raise ConfigInvalid(
                        "--schema-registry takes [TENANT=]URL, or file:PATH with one on each line. "
                        "Only in a file may the URL have USER:PASSWORD@"
                    )
                basic = f"Basic {b64encode(unquote_to_bytes(match[3] or '')).decode()}"
                self._headers[match[1], url] = {"Authorization": basic} if match[3] else {}

    def access(self, tenant: str, url: str) -> Any:
        """Returns what `registry_of` needs, as JSON with secrets, or None if `url` is refused."""
        normal = _normalized(url)
        headers = self._headers.get((tenant, normal), self._headers.get((None, normal)))
        return None if headers is None else [tenant, normal, headers]


def registry_of(url: str, access: Any) -> Registry | None:
    """Returns a topic's registry for one pass. Raises FailedPrecondition if it is not allowed."""
    if url and (not access or access[1] != _normalized(url)):
        raise FailedPrecondition(
            "its schema registry is not allowed: an operator must pass that URL as "
            "--schema-registry to the SQL gateways and the Iceberg catalogs"
        )
    return Registry(*access) if url else None


class Registry:
    """A client for one pass. It follows no redirect, and uses no proxy."""

    def __init__(self, tenant: str, url: str, headers: dict[str, str]) -> None:
        self._tenant, self._url, self._headers = tenant, url, headers
        self._spent_s = self._missed_s = 0.0

    def schemas(self, schema_id: int) -> list[tuple[str, str]]:
        """Returns the format and text of a schema, after those that it refers to.

        Raises ValueError if there is no such schema, and Unavailable if the registry fails.
        """
        found, seen = [], set()

        def visit(path: str) -> None:
            seen.add(path)
            if len(seen) > _REFERENCES_MAX:
                raise ValueError(f"it has more than {_REFERENCES_MAX} references")
            document = json.loads(self._body(path))
            kind = document.get("schemaType") or "AVRO"
            for it in (kind == "AVRO" and document.get("references")) or ():
                version = f"{quote(it['subject'], safe='')}/versions/{int(it['version'])}"
                if (other := f"subjects/{version}?deleted=true") not in seen:
                    visit(other)
            found.append((kind, document["schema"]))

        visit(f"schemas/ids/{schema_id}")
        return found

    def _body(self, path: str) -> bytes:
        # Entries expire, because a registry that is set up again gives its ids to other schemas.
        key = self._tenant, self._url, path, (started_s := time.monotonic()) // _CACHE_S
        if cached := _CACHE.get(key):
            return cached
        if self._missed_s > _MISSES_S:
            raise ValueError("it was not looked up, because too many other ids were unknown")
        if self._spent_s > _PASS_S:
            raise Unavailable(f"the schema registry {self._url} responds too slowly")
        try:
            status, body = in_thread(lambda: self._get(path), _REQUEST_S)
        except (OSError, HTTPException, UnicodeError) as error:
            why = getattr(error, "strerror", None) or type(error).__name__
            raise Unavailable(f"cannot reach the schema registry {self._url}: {why}") from None
        self._spent_s += (took_s := time.monotonic() - started_s)
        document: dict[str, Any] = {}
        with suppress(ValueError, TypeError, RecursionError):
            document = dict(json.loads(body))
        if status == 200 and "schema" in document:
            _CACHE.put(key, body, len(body) + 500)
            return body
        self._missed_s += max(took_s, _MISSES_S / 100)
        if status == 200 and len(body) == _RESPONSE_BYTES_MAX:
            raise ValueError("it is larger than 4 MiB")
        if status == 404 and document.get("error_code") in _NOT_FOUND:
            raise ValueError(f"the registry does not have {path}")
        raise Unavailable(
            f"the schema registry {self._url} did not send {path} (HTTP status {status})"
        )

    def _get(self, path: str) -> tuple[int, bytes]:
        url = urlsplit(self._url)
        connect = HTTPSConnection if url.scheme == "https" else HTTPConnection
        with closing(connect(url.netloc, timeout=_REQUEST_S)) as connection:
            connection.request("GET", f"{url.path}/{path}", headers=self._headers)
            with connection.getresponse() as response:
                return response.status, response.read(_RESPONSE_BYTES_MAX)
