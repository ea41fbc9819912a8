"""The rules for browsers: security headers, the session cookie and the origin check."""

from __future__ import annotations

from importlib.resources import files
from importlib.resources.abc import Traversable
from urllib.parse import quote, urlsplit

from holdfast_kvstore.runtime.http import Exchange

CSRF_HEADER = "x-holdfast-csrf"
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
SECURITY_HEADERS = {
    "Content-Security-Policy": _POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}
"""The headers of every response."""
_TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}


def static_files() -> dict[str, tuple[str, bytes]]:
    """Returns the content type and the bytes of every static file, by its path in a URL."""
    found: dict[str, tuple[str, bytes]] = {}

    def add(folder: Traversable, prefix: str) -> None:
        for entry in folder.iterdir():
            if entry.is_dir():
                add(entry, f"{prefix}{entry.name}/")
            elif kind := _TYPES.get(entry.name.rpartition(".")[2]):
                found[prefix + entry.name] = (kind, entry.read_bytes())

    add(files("holdfast_gateways.console") / "static", "/")
    found["/"] = found.pop("/index.html")
    return found


def is_own_origin(exchange: Exchange) -> bool:
    """Returns False for a request that another origin's page has made.

    A request with neither header does not come from a browser.
    """
    site, origin = exchange.headers.get("sec-fetch-site"), exchange.headers.get("origin")
    if site is not None:
        return site in ("same-origin", "none")
    return origin is None or origin.partition("://")[2] == exchange.headers.get("host")


def session_id(exchange: Exchange) -> str:
    """Returns the value of the session cookie, or an empty string."""
    pairs = (it.strip().partition("=") for it in exchange.headers.get("cookie", "").split(";"))
    name = _cookie_name(exchange)
    return next((value for found, _, value in pairs if found == name), "")


def session_cookie(exchange: Exchange, value: str) -> dict[str, str]:
    """Returns the header that sets the cookie, or with an empty value removes it."""
    cookie = f"{_cookie_name(exchange)}={value}; Path=/; HttpOnly; SameSite=Strict"
    if exchange.is_tls or exchange.headers.get("origin", "").startswith("https:"):
        cookie += "; Secure"
    return {"Set-Cookie": cookie if value else f"{cookie}; Max-Age=0"}


def _cookie_name(exchange: Exchange) -> str:
    """Returns the session cookie's name. The name includes the port, because browsers share cookies
    between all ports of a host."""
    try:
        port = urlsplit(f"//{exchange.headers.get('host', '')}").port
    except ValueError:
        port = None
    return f"holdfast-session-{port or 0}"


def download_headers(path: str, size: int) -> dict[str, str]:
    """Returns headers with which a browser saves a user's file, and never renders it."""
    name = quote(path.rpartition("/")[2], safe="")
    return {
        "Content-Type": "application/octet-stream",
        "Content-Length": str(size),
        "Content-Disposition": f"attachment; filename*=UTF-8''{name}",
        "Content-Security-Policy": "default-src 'none'; sandbox allow-downloads",
    }
