"""The check of `holdfast validate` for this gateway."""

from __future__ import annotations

import json

from holdfast.errors import Unavailable
from holdfast_gateways.runtime.checks import (
    GatewayTarget,
    expect_equal,
    http_call,
)


def check(target: GatewayTarget) -> str:
    """Loads the page, logs in as the tenant, lists its volumes and logs out."""
    http_call(target, "GET", "/", b"", {})
    headers = {"content-type": "application/json"}
    login = json.dumps({"tenant": target.tenant.name, "key": target.tenant.key}).encode()
    body, cookie = http_call(target, "POST", "/api/login", login, headers)
    try:
        headers |= {"cookie": cookie, "x-holdfast-csrf": json.loads(body)["csrf_token"]}
    except (ValueError, KeyError, TypeError):
        raise Unavailable("the response to the login is not that of a console") from None
    volumes, _ = http_call(target, "GET", "/api/volumes", b"", headers)
    http_call(target, "POST", "/api/logout", b"{}", headers)
    if target.volume is not None:
        expect_equal("the list of volumes", f'"{target.volume.name}"'.encode() in volumes, True)
    return "the page, login and the list of volumes work"
