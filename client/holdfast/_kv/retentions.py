"""A space's retentions, which are put together from the part that each data node has."""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from holdfast._meta.space_binding import SpaceBinding
from holdfast.errors import InvalidArgument, PermissionDenied, Unavailable

_HOLDER_BYTES_MAX = 2048
_ENTRY = struct.Struct("<IIII?")
_SAME_TIME_MS = 100
"""The nodes do not respond at the same instant, so idle times that are this close are equal."""


@dataclass(frozen=True, slots=True)
class Retention:
    """The blocks that one holder retains in one space. Only the nodes that respond are counted."""

    space: str
    """The name of the space."""
    holder: str
    """The text that was given to `Space.retain`, such as a session id."""
    blocks: int
    """The number of blocks: the replicas or chunks in memory, divided by those of one block."""
    memory_bytes: int
    """The size of those replicas or chunks. Other holders may retain the same ones."""
    expires_in_s: float
    """Seconds until the retention of the last block ends."""
    idle_s: float
    """Seconds since the holder last retained or released blocks."""


class Part(NamedTuple):
    """One node's part of a retention."""

    name: bytes
    chunks: int
    left_ms: int
    idle_ms: int
    is_released: bool


class Page(NamedTuple):
    """The responses of all nodes to one call."""

    parts: dict[bytes, list[Part]]
    """The parts by the name of their holder."""
    last: bytes | None
    """The last name whose parts are complete, if some node has more."""


def holder_name(holder: str) -> bytes:
    """Returns the name under which the nodes know a holder. A very long one ends with its hash."""
    if not isinstance(holder, str):
        raise InvalidArgument(f"holder is a {type(holder).__name__}, it must be a str")
    name = holder.encode(errors="surrogatepass")
    if len(name) < _HOLDER_BYTES_MAX:
        return name
    return (holder[:64] + hashlib.sha256(name).hexdigest()).encode(errors="surrogatepass")


def page_of(_statuses: bytes, reasons: Mapping[str, int], bodies: Sequence[bytes] = ()) -> Page:
    """Decodes the outcome of a native call on retentions. Raises if no node has served it."""
    if not bodies and "refused" in reasons:
        raise PermissionDenied(
            "the data nodes refused the call: listing retentions needs the right to read the "
            "space, and releasing one the right to write it"
        )
    if not bodies:
        why = "their release has no named retentions" if "absent" in reasons else ", ".join(reasons)
        raise Unavailable(f"no data node has reported its retentions: {why or 'there is none'}")
    parts: dict[bytes, list[Part]] = {}
    ends = []
    for body in bodies:
        own = list(_decoded(body))
        for part in own:
            parts.setdefault(part.name, []).append(part)
        if body[0]:
            ends.append(own[-1].name)
    last = min(ends, default=None)
    return Page({name: it for name, it in parts.items() if last is None or name <= last}, last)


def _decoded(body: bytes) -> Iterator[Part]:
    at = 1
    while at < len(body):
        chunks, left_ms, idle_ms, name_bytes, is_released = _ENTRY.unpack_from(body, at)
        at += _ENTRY.size + name_bytes
        yield Part(body[at - name_bytes : at], chunks, left_ms, idle_ms, is_released)


def listed(binding: SpaceBinding, read_from: Callable[[bytes], Page]) -> Iterator[Retention]:
    """Yields all retentions in order of name. `read_from` returns the page from a name on."""
    first: bytes | None = b""
    while first is not None:
        page = read_from(first)
        yield from filter(None, (joined(binding, page.parts[it]) for it in sorted(page.parts)))
        first = None if page.last is None else page.last + b"\0"


def joined(binding: SpaceBinding, parts: Sequence[Part]) -> Retention | None:
    """Returns the retention that one holder's parts add up to, or None if it has no blocks.

    A part that is older than a release on another node is left out: its node was down then.
    """
    releases = [it.idle_ms + _SAME_TIME_MS for it in parts if it.is_released]
    held = [it for it in parts if it.chunks and all(it.idle_ms < ms for ms in releases)]
    if not held:
        return None
    chunks = sum(it.chunks for it in held)
    return Retention(
        space=binding.name,
        holder=_text(held[0].name),
        blocks=-(-chunks // binding.redundancy.owners),
        memory_bytes=chunks * binding.redundancy.chunk_bytes(binding.block_bytes),
        expires_in_s=max(it.left_ms for it in held) / 1000,
        idle_s=min(it.idle_ms for it in held) / 1000,
    )


def _text(name: bytes) -> str:
    try:
        return name.decode(errors="surrogatepass")
    except UnicodeDecodeError:  # Another client than this library may send any bytes.
        return name.decode(errors="backslashreplace")
