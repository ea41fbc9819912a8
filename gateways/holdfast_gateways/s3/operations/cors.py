"""Cross-origin resource sharing: a bucket's rules, preflight requests, and actual requests.

Bucket names are per tenant, and a preflight request is not signed. Unless its URL is presigned, the
rules cannot be found, so the preflight succeeds and the actual request is checked instead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

from holdfast.errors import NotFound
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.protocol import xml_reader
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.request import Request
from holdfast_gateways.s3.protocol.xml_writer import document, element, fields
from holdfast_gateways.s3.routing import METHODS, operation
from holdfast_kvstore.runtime.http import Response

_PROPERTY = "s3.cors"
_ROOT = "CORSConfiguration"
_RULES_MAX = 100
_TEXT_CHARACTERS_MAX = 256
_LISTS = ("AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader")
_PATTERN = re.compile(r"[!-)+-~]*\*?[!-)+-~]*")
_VARY = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"


@dataclass(frozen=True, slots=True)
class _Rule:
    id: str | None
    max_age_s: int | None
    origins: list[str]
    methods: list[str]
    headers: list[str]
    exposed: list[str]

    def allows(self, origin: str, method: str, headers: Iterable[str] = ()) -> bool:
        return (
            method in self.methods
            and _matches(self.origins, origin)
            and all(_matches(self.headers, header) for header in headers)
        )

    def response_headers(self, origin: str, method: str) -> dict[str, str]:
        headers = _permission("*" if "*" in self.origins else origin, method)
        if "*" not in self.origins:
            headers["Access-Control-Allow-Credentials"] = "true"
        if self.exposed:
            headers["Access-Control-Expose-Headers"] = ", ".join(self.exposed)
        if self.max_age_s is not None:
            headers["Access-Control-Max-Age"] = str(self.max_age_s)
        return headers

    def xml(self) -> str:
        lists = zip(_LISTS, (self.origins, self.methods, self.headers, self.exposed), strict=True)
        items = [fields(**{name: value}) for name, values in lists for value in values]
        return element("CORSRule", fields(ID=self.id, MaxAgeSeconds=self.max_age_s), *items)


@operation("PutBucketCors", "PUT /bucket cors")
async def put_bucket_cors(call: Call) -> Response:
    """Replaces the bucket's CORS rules."""
    text = element(_ROOT, *(rule.xml() for rule in _rules_of(await call.xml(_ROOT))))
    await call.set_property(_PROPERTY, text)
    return Response()


@operation("GetBucketCors", "GET /bucket cors")
async def get_bucket_cors(call: Call) -> Response:
    """Returns the bucket's CORS rules."""
    if not (rules := _stored_rules(await call.get_property(_PROPERTY))):
        raise S3Error("NoSuchCORSConfiguration", "the bucket has no CORS rules")
    return document(_ROOT, *(rule.xml() for rule in rules))


@operation("DeleteBucketCors", "DELETE /bucket cors")
async def delete_bucket_cors(call: Call) -> Response:
    """Removes the bucket's CORS rules."""
    await call.set_property(_PROPERTY, "")
    return Response(204)


@dataclass(frozen=True, slots=True)
class Preflight:
    """A preflight request, with which a browser asks whether a page may send a request."""

    origin: str
    method: str
    headers: list[str]

    @classmethod
    def of(cls, request: Request) -> Preflight:
        """Parses an OPTIONS request. Raises BadRequest if it is not a preflight request."""
        origin = request.headers.get("origin")
        method = request.headers.get("access-control-request-method", "")
        names = request.headers.get("access-control-request-headers", "")
        if not origin or method not in METHODS:
            raise S3Error("BadRequest", "OPTIONS needs Origin and Access-Control-Request-Method")
        return cls(origin, method, names.lower().replace(",", " ").split())

    async def decided(self, call: Call) -> Response:
        """Answers the preflight according to the bucket's rules. Raises AccessForbidden."""
        for rule in await _rules_for(call):
            if rule.allows(self.origin, self.method, self.headers):
                return self._response(rule.response_headers(self.origin, self.method))
        raise _forbidden()

    def deferred(self) -> Response:
        """Allows the preflight. The actual request still needs a signature and a rule."""
        return self._response(_permission(self.origin, self.method))

    def _response(self, headers: dict[str, str]) -> Response:
        if self.headers:
            headers["Access-Control-Allow-Headers"] = ", ".join(self.headers)
        return Response(200, headers)


async def enforce(call: Call) -> dict[str, str]:
    """Returns the CORS headers for a request that has an Origin.

    If no rule matches, a read is still served, and the browser hides the response from the page. A
    write raises AccessForbidden, as its preflight request would have. A signed form needs no rule,
    because browsers let any page submit a form.
    """
    origin, method = call.headers["origin"], call.request.method
    for rule in await _rules_for(call):
        if rule.allows(origin, method):
            return rule.response_headers(origin, method)
    is_signed_form = call.request.form is not None and not call.is_anonymous
    is_same_origin = origin.partition("://")[2] == call.headers.get("host")
    if is_signed_form or is_same_origin or method in ("GET", "HEAD"):
        return {"Vary": _VARY}
    raise _forbidden()


async def _rules_for(call: Call) -> list[_Rule]:
    try:
        return _stored_rules(await call.get_property(_PROPERTY)) if call.bucket else []
    except NotFound:
        return []


@lru_cache(maxsize=64)
def _stored_rules(text: str) -> list[_Rule]:
    try:
        return _rules_of(xml_reader.parse(text.encode(), _ROOT))
    except S3Error:
        # The property is missing, or was set to something else through another protocol.
        return []


def _rules_of(root: xml_reader.Node) -> list[_Rule]:
    rules = []
    for node in root.allow("CORSRule").children:
        node.allow("ID", "MaxAgeSeconds", *_LISTS)
        lists = [[each.text.strip() for each in node.all(name)] for name in _LISTS]
        rule = _Rule(node.text_of("ID"), node.integer_of("MaxAgeSeconds"), *lists)
        if not (rule.origins and rule.methods):
            raise xml_reader.malformed("a CORSRule needs an AllowedOrigin and an AllowedMethod")
        if not set(rule.methods) <= set(METHODS):
            raise S3Error("InvalidRequest", f"an AllowedMethod must be one of {', '.join(METHODS)}")
        for text in (*rule.origins, *rule.headers, *rule.exposed):
            if len(text) > _TEXT_CHARACTERS_MAX or not _PATTERN.fullmatch(text):
                raise S3Error("InvalidRequest", f"{text!r} is not a word with at most one *")
        rules.append(rule)
    if not 0 < len(rules) <= _RULES_MAX:
        raise xml_reader.malformed(f"it must have 1 to {_RULES_MAX} rules")
    return rules


def _matches(patterns: Iterable[str], text: str) -> bool:
    text = text.lower()
    for pattern in patterns:
        start, star, end = pattern.lower().partition("*")
        if text.startswith(start) and (text[len(start) :].endswith(end) if star else text == start):
            return True
    return False


def _permission(origin: str, method: str) -> dict[str, str]:
    return {
        "Access-Control-Allow-Origin": origin,
        "Access-Control-Allow-Methods": method,
        "Vary": _VARY,
    }


def _forbidden() -> S3Error:
    return S3Error("AccessForbidden", "no CORS rule of the bucket allows this origin and request")
