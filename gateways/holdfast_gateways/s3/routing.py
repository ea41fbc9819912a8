"""Declares operations, and finds the one that a request asks for.

`protocol.options` handles the parameters and headers that an operation does not declare.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from holdfast_gateways.s3.auth import public_access
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.payload import body, checksums
from holdfast_gateways.s3.protocol import options
from holdfast_gateways.s3.protocol.errors import S3Error, not_implemented
from holdfast_gateways.s3.protocol.request import Request
from holdfast_kvstore.runtime.http import Response

Handler = Callable[[Call], Awaitable[Response]]
METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE")
_VALUES = {
    "x-amz-acl": (*public_access.PRIVATE, *public_access.PUBLIC),
    "x-amz-bucket-object-lock-enabled": ("false",),
    "x-amz-object-ownership": ("BucketOwnerEnforced",),
    "x-amz-storage-class": ("STANDARD",),
}
"""Headers that are supported only with these values."""


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation of S3's API."""

    name: str
    route: str
    selectors: frozenset[str]
    parameters: frozenset[str]
    headers: frozenset[str]
    handler: Handler

    def check(self, request: Request) -> None:
        """Raises NotImplemented for a parameter or header that is neither read nor ignorable."""
        for name in request.query.keys() - self.parameters:
            options.check_parameter(request.method, name, request.query[name])
        for name, value in request.headers.items():
            if name not in self.headers:
                options.check_header(self.name, request.method, name, value)
            elif name in _VALUES and value.lower() not in map(str.lower, _VALUES[name]):
                supported = ", ".join(_VALUES[name])
                raise not_implemented(f"{name}: {value}, only {supported}", Header=name)


def operation(
    name: str, route: str, parameters: Iterable[str] = (), headers: Iterable[str] = ()
) -> Callable[[Handler], Operation]:
    """Declares the handler of an operation.

    Args:
        name: As in S3's API reference.
        route: The method; "/", "/bucket" or "/bucket/key"; and the query parameters and headers
            that tell the operation from others there. An example is "GET /bucket/key uploadId".
        parameters: Further query parameters that it reads.
        headers: Further headers that it reads. PUT and POST read those of a body.
    """
    method, target, *selectors = route.split()
    # The AWS SDK for Java sends the checksum of a GET's empty body.
    of_body = body.HEADERS if method in ("PUT", "POST") else checksums.BY_HEADER
    return lambda handler: Operation(
        name,
        f"{method} {target}",
        frozenset(selectors),
        frozenset([*selectors, *parameters]),
        frozenset([*selectors, *headers, *of_body]),
        handler,
    )


class Router:
    """Finds a request's operation. If several match, it picks the one whose route requires the most
    query parameters and headers."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._routes: dict[str, list[Operation]] = defaultdict(list)
        for each in sorted(operations, key=lambda each: -len(each.selectors)):
            self._routes[each.route].append(each)

    def find(self, request: Request) -> Operation:
        """Returns the request's operation. Raises NotImplemented and MethodNotAllowed."""
        if request.method not in METHODS:
            raise S3Error("MethodNotAllowed", f"S3 has no operation with {request.method}")
        has_key = request.key and request.form is None
        target = "/bucket/key" if has_key else "/bucket" if request.bucket else "/"
        given = set(request.query)
        if "x-amz-copy-source" in request.headers:
            given.add("x-amz-copy-source")
        for each in self._routes.get(f"{request.method} {target}", ()):
            if each.selectors <= given:
                return each
        raise not_implemented(f"{request.method} {target}?{'&'.join(request.query)}".rstrip("?"))
