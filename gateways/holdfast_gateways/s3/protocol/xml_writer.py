"""Writes the XML of responses."""

from __future__ import annotations

import re

from holdfast_kvstore.runtime.http import Response

_NAMESPACE = ' xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'
_SPECIAL = re.compile("[&<>\x00-\x08\x0b-\x1f\ufffe\uffff]")
NOT_IN_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
_ENTITIES = {"&": "&amp;", "<": "&lt;", ">": "&gt;"}
Value = str | int | bool | None


def escaped(text: str) -> str:
    """Escapes text for XML. As in S3, control characters become references that only XML 1.1
    allows. Clients avoid them by asking for `encoding-type=url`."""
    return _SPECIAL.sub(lambda found: _ENTITIES.get(found[0]) or f"&#{ord(found[0])};", text)


def fields(**values: Value) -> str:
    """Returns an element with text for each value that is not None."""
    return "".join(
        [f"<{name}>{_text(value)}</{name}>" for name, value in values.items() if value is not None]
    )


def element(name: str, *children: str) -> str:
    """Returns an element that contains `children`, which must already be XML."""
    return f"<{name}>{''.join(children)}</{name}>"


def document(
    root: str,
    *children: str,
    status: int = 200,
    headers: dict[str, str] | None = None,
    namespace: bool = True,
) -> Response:
    """Returns a response with an XML document."""
    start = f'<?xml version="1.0" encoding="UTF-8"?>\n<{root}{_NAMESPACE if namespace else ""}>'
    body = f"{start}{''.join(children)}</{root}>".encode(errors="replace")
    return Response(status, {"Content-Type": "application/xml", **(headers or {})}, body)


def _text(value: str | int | bool) -> str:
    return escaped(value) if isinstance(value, str) else str(value).lower()
