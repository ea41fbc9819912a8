"""The argument that each API handler receives, and the conversion of results to JSON."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields, is_dataclass
from typing import Any

from google.protobuf.message import Message

from holdfast import AdminClient, Cluster
from holdfast.errors import InvalidArgument
from holdfast_gateways.console.sessions import Session, Sessions
from holdfast_gateways.runtime.config import Upstream
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.settings.units import parse_size, parse_whole_duration


class Arguments:
    """The fields of a query or form, all of which are text. A missing field is empty.

    The methods raise InvalidArgument.
    """

    def __init__(self, values: Mapping[str, object]) -> None:
        self._values = values

    def text(self, name: str) -> str:
        value = self._values.get(name, "")
        if not isinstance(value, str):
            raise InvalidArgument(f"{name} must be text")
        check_text(name, value)
        return value

    def lines(self, name: str) -> list[str] | None:
        """Returns the lines of a field that are not blank, or None if there are none."""
        lines = self.text(name).replace("\r", "").split("\n")
        return [line.strip() for line in lines if line.strip()] or None

    def number(self, name: str) -> int:
        """Returns a whole number; 0 for an empty field."""
        return self._parsed(name, _whole_number)

    def size(self, name: str) -> int:
        """Parses a size such as `10 GiB`, or a rate, into bytes. An empty field gives 0."""
        return self._parsed(name, lambda text: parse_size(text.removesuffix("/s")))

    def seconds(self, name: str) -> int:
        """Parses a duration such as `7d` into seconds. An empty field gives 0."""
        return self._parsed(name, parse_whole_duration)

    def _parsed(self, name: str, parse: Callable[[str], int]) -> int:
        text = self.text(name).strip()[:100]
        try:
            return parse(text) if text else 0
        except ValueError as error:
            raise InvalidArgument(str(error)) from None


def _whole_number(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"{text!r} is not a whole number")
    return int(text)


@dataclass(frozen=True, slots=True)
class Call:
    """One request of a session."""

    session: Session
    sessions: Sessions
    arguments: Arguments
    client: AdminClient | Cluster
    upstream: Upstream

    @property
    def admin(self) -> AdminClient:
        assert isinstance(self.client, AdminClient), "the route is for operators"
        return self.client

    @property
    def cluster(self) -> Cluster:
        assert isinstance(self.client, Cluster), "the route is for tenants"
        return self.client


def plain(value: Any) -> Any:
    """Converts messages, dataclasses and containers to JSON values."""
    if isinstance(value, str | int | float | None):
        return value
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Message):
        values = {it.name: plain(getattr(value, it.name)) for it in value.DESCRIPTOR.fields}
        for it in value.DESCRIPTOR.fields:
            if it.type == it.TYPE_DOUBLE and it.has_presence and not value.HasField(it.name):
                values[it.name] = None  # An unknown hit rate, for example, is not 0.
        return values
    if is_dataclass(value):
        return {it.name: plain(getattr(value, it.name)) for it in fields(value)}
    if isinstance(value, Mapping):
        return {str(key): plain(each) for key, each in value.items()}
    return [plain(each) for each in value]
