"""Parses the XML of requests, with limits and without entities."""

from __future__ import annotations

from dataclasses import dataclass, field
from xml.parsers import expat

from holdfast_gateways.s3.protocol.errors import S3Error, not_implemented

XML_BYTES_MAX = 4 << 20
"""The largest document. It is enough to complete an upload of 10,000 parts with checksums."""
_DEPTH_MAX = 8
_ELEMENTS_MAX = 60_000


def malformed(reason: str) -> S3Error:
    """Returns the error for a document that is not well-formed, or does not follow S3's schema."""
    return S3Error("MalformedXML", f"the request's XML is not valid: {reason}")


@dataclass(slots=True)
class Node:
    """An element, named without its namespace. Methods raise MalformedXML."""

    name: str
    text: str = ""
    children: list[Node] = field(default_factory=list)

    def allow(self, *names: str) -> Node:
        """Returns this node. Raises NotImplemented if it has a child with another name."""
        for child in self.children:
            if child.name not in names:
                raise not_implemented(f"the element {child.name} in {self.name}")
        return self

    def all(self, name: str) -> list[Node]:
        return [child for child in self.children if child.name == name]

    def find(self, name: str) -> Node | None:
        """Returns the only child of that name, or None."""
        found = self.all(name)
        if len(found) > 1:
            raise malformed(f"{self.name} has more than one {name}")
        return found[0] if found else None

    def child(self, name: str) -> Node:
        """Returns the only child of that name."""
        if (found := self.find(name)) is None:
            raise malformed(f"{self.name} has no {name}")
        return found

    def text_of(self, name: str) -> str | None:
        return None if (found := self.find(name)) is None else found.allow().text

    def integer_of(self, name: str) -> int | None:
        if (text := self.text_of(name)) is None:
            return None
        digits = text.strip().removeprefix("-")
        if not (digits.isascii() and digits.isdigit() and len(digits) <= 18):
            raise malformed(f"{name} is not a whole number")
        return int(text)

    def is_true(self, name: str) -> bool:
        text = (self.text_of(name) or "false").strip().lower()
        if text not in ("true", "false"):
            raise malformed(f"{name} is neither true nor false")
        return text == "true"


class _Builder:
    def __init__(self) -> None:
        self.stack = [Node("")]
        self._count = 0

    def start(self, name: str, attributes: dict[str, str]) -> None:
        self._count += 1
        if len(self.stack) > _DEPTH_MAX or self._count > _ELEMENTS_MAX:
            raise malformed(f"it has more than {_DEPTH_MAX} levels or {_ELEMENTS_MAX} elements")
        node = Node(name.rpartition(":")[2])
        self.stack[-1].children.append(node)
        self.stack.append(node)

    def end(self, name: str) -> None:
        self.stack.pop()

    def text(self, text: str) -> None:
        if not self.stack[-1].children:
            self.stack[-1].text += text

    def doctype(self, *_: object) -> None:
        raise malformed("document types and entities are not allowed")


def parse(data: bytes, root: str) -> Node:
    """Returns the document's root element, which must be named `root`. Raises MalformedXML."""
    builder, parser = _Builder(), expat.ParserCreate()
    parser.buffer_text = True
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.text
    parser.StartDoctypeDeclHandler = builder.doctype
    try:
        parser.Parse(data, True)
    # A bad encoding raises ValueError or LookupError.
    except (expat.ExpatError, ValueError, LookupError) as error:
        raise malformed(str(error)) from None
    (found,) = builder.stack[0].children
    if found.name != root:
        raise malformed(f"the root element is {found.name} instead of {root}")
    return found
