"""Text that users write: decoding the files that editors save, and printing text safely."""

from __future__ import annotations

import codecs
import contextlib
import re

_UNPRINTABLE = re.compile(
    # Control characters, line separators, bidirectional overrides and lone surrogates.
    r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)


def as_utf8(data: bytes) -> bytes:
    """Returns a file's content without a byte order mark; UTF-16 is converted to UTF-8."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        with contextlib.suppress(UnicodeDecodeError):
            return data.decode("utf-16").encode()
    return data.removeprefix(codecs.BOM_UTF8)


def printable(text: str) -> str:
    """Returns `text` as one line in which control characters are backslash escapes."""
    return _UNPRINTABLE.sub(lambda found: found[0].encode("unicode_escape").decode(), text)


def printable_lines(text: str) -> str:
    """Like `printable`, but keeps line breaks."""
    return "\n".join(printable(line) for line in text.split("\n"))


def shortened(text: str, bytes_max: int) -> str:
    """Shortens a message for a gRPC status. It cuts the middle, because the end says what to do."""
    data = text.encode()
    # gRPC percent-encodes a message, which triples the size of non-ASCII text.
    limit = bytes_max if text.isascii() else bytes_max // 3
    if len(data) <= limit:
        return text
    return (data[: limit // 2] + b" ... " + data[-limit // 2 :]).decode(errors="ignore")
