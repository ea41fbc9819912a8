"""The check of `holdfast validate` for this gateway."""

from __future__ import annotations

import os

from holdfast_gateways.runtime.checks import (
    FILE_BYTES,
    GatewayTarget,
    expect_equal,
    http_call,
    signed_headers,
)


def check(target: GatewayTarget) -> str:
    """Lists buckets, and stores, reads and deletes an object, with signed requests."""
    key = target.cluster.keys.create(description="holdfast validate")

    def call(method: str, path: str, body: bytes = b"") -> bytes:
        headers = signed_headers(key, method, target.address, path, body)
        return http_call(target, method, path, body, headers)[0]

    buckets, volume = call("GET", "/"), target.volume
    if volume is None:
        return "authentication works"
    expect_equal("the list of buckets", f"<Name>{volume.name}</Name>".encode() in buckets, True)
    name, content = os.urandom(8).hex(), os.urandom(FILE_BYTES)
    call("PUT", f"/{volume.name}/{name}", content)
    expect_equal("the file in the volume", volume.get(name), content)
    expect_equal("the object", call("GET", f"/{volume.name}/{name}"), content)
    call("DELETE", f"/{volume.name}/{name}")
    return "list, put, get and delete work"
