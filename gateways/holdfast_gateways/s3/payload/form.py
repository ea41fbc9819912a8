"""The body of a browser's upload: `multipart/form-data` with some fields, and then one file."""

from __future__ import annotations

import re

from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_kvstore.objects.limits import FILE_BYTES_MAX
from holdfast_kvstore.runtime.http import Exchange

_FIELDS_BYTES_MAX = 64 << 10
"""The most bytes of a form before its file, and separately after it."""
_BOUNDARY = re.compile(r"[ -~]{1,70}")
_DISPOSITION = re.compile(r"^content-disposition:([^\r\n]*)", re.IGNORECASE | re.MULTILINE)
_PARAMETER = re.compile(r';\s*(\w+)=(?:"([^"]*)"|([^;\s]*))')


def is_form(exchange: Exchange) -> bool:
    """Returns whether a request's body is a form."""
    return exchange.headers.get("content-type", "").lower().startswith("multipart/form-data")


class Form:
    """A streaming form parser. Call `read_fields`, and then `read`. Methods raise S3Error."""

    def __init__(self, exchange: Exchange) -> None:
        boundary = _parameters(exchange.headers["content-type"]).get("boundary", "")
        if not _BOUNDARY.fullmatch(boundary):
            raise _malformed("its Content-Type has no valid boundary")
        self.fields: dict[str, str] = {}
        """The fields that precede the file, by lower-case name."""
        self.file_name = ""
        self.size_min, self.size_max = 0, FILE_BYTES_MAX
        """The range of file sizes that the signed policy permits."""
        self._exchange = exchange
        self._delimiter = f"\r\n--{boundary}".encode()
        self._buffer = bytearray(b"\r\n")
        self._fields_bytes = self._size = 0
        self._has_ended = False

    async def read_fields(self) -> None:
        """Reads up to the start of the file. As in S3, fields behind the file are ignored."""
        await self._until(self._delimiter)
        while not (await self._until(b"\r\n")).startswith("--"):
            if (found := _DISPOSITION.search(await self._until(b"\r\n\r\n"))) is None:
                raise _malformed("a field has no Content-Disposition")
            parameters = _parameters(found[1])
            if (name := parameters.get("name", "").lower()) == "file":
                self.file_name = re.split(r"[/\\]", parameters.get("filename", ""))[-1]
                return
            if name in self.fields:
                raise S3Error("InvalidArgument", f"the form has the field {name!r} twice")
            self.fields[name] = await self._until(self._delimiter)
        raise S3Error("InvalidArgument", "the form has no field named file")

    async def read(self) -> list[bytes]:
        """Returns the next pieces of the file, or an empty list at its end."""
        while not self._has_ended:
            end = self._buffer.find(self._delimiter)
            # The last bytes may be the start of the delimiter.
            piece = self._take(end if end >= 0 else len(self._buffer) - len(self._delimiter))
            self._size += len(piece)
            if self._size > self.size_max:
                message = f"the file may have at most {self.size_max} bytes"
                raise S3Error("EntityTooLarge", message, MaxSizeAllowed=self.size_max)
            if end >= 0:
                await self._finish()
            elif not piece:
                await self._receive()
            if piece:
                return [piece]
        return []

    async def _finish(self) -> None:
        self._has_ended, nbytes = True, 0
        if self._size < self.size_min:
            message = f"the file must have at least {self.size_min} bytes"
            raise S3Error("EntityTooSmall", message, MinSizeAllowed=self.size_min)
        while pieces := await self._exchange.read():
            if (nbytes := nbytes + sum(map(len, pieces))) > _FIELDS_BYTES_MAX:
                raise _malformed(f"more than {_FIELDS_BYTES_MAX} bytes follow the file")

    async def _until(self, marker: bytes) -> str:
        room = _FIELDS_BYTES_MAX - self._fields_bytes
        while (end := self._buffer.find(marker, 0, room)) < 0:
            if len(self._buffer) >= room:
                raise S3Error(
                    "MaxPostPreDataLengthExceededError",
                    f"the fields before the file exceed {_FIELDS_BYTES_MAX} bytes",
                )
            await self._receive()
        self._fields_bytes += end + len(marker)
        try:
            return self._take(end + len(marker))[:end].decode()
        except UnicodeError:
            raise _malformed("a field is not UTF-8") from None

    def _take(self, nbytes: int) -> bytes:
        taken = bytes(self._buffer[: max(0, nbytes)])
        del self._buffer[: len(taken)]
        return taken

    async def _receive(self) -> None:
        if not (pieces := await self._exchange.read()):
            raise _malformed("it ends before its last boundary")
        for piece in pieces:
            self._buffer += piece


def _parameters(header: str) -> dict[str, str]:
    """Parses a header's parameters. Browsers percent-encode quotes, and use no backslashes."""
    return {name.lower(): quoted or bare for name, quoted, bare in _PARAMETER.findall(header)}


def _malformed(reason: str) -> S3Error:
    return S3Error("MalformedPOSTRequest", f"the form is not valid multipart/form-data: {reason}")
