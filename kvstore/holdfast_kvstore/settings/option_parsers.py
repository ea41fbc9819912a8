"""Command-line options whose values are sizes or durations."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import typer

from holdfast_kvstore.settings.units import parse_duration, parse_size, parse_whole_duration

_Number = TypeVar("_Number", int, float)


def size_option(
    text: str,
    unit: str = "B",
    least: int = 0,
    most: int | None = None,
    names: Sequence[str] = (),
    **more: Any,
) -> Any:
    """Returns a `typer.Option` with the help `text`, whose value `size` parses."""
    return typer.Option(*names, help=text, parser=size(unit, least, most), metavar="SIZE", **more)


def time_option(
    text: str, least_s: float | None = None, names: Sequence[str] = (), **more: Any
) -> Any:
    """Returns a `typer.Option` for a duration. Without `least_s`, it takes whole seconds only."""
    parser = _bounded(parse_whole_duration, "s", 0, None) if least_s is None else duration(least_s)
    return typer.Option(*names, help=text, parser=parser, metavar="TIME", **more)


def size(unit: str = "B", least: int = 0, most: int | None = None) -> Callable[[str], int]:
    """Returns a parser of sizes such as `4GiB`. Its result, and a plain number, are in `unit`."""
    return _bounded(lambda text: parse_size(text, unit), unit, least, most)


def duration(least_s: float) -> Callable[[str], float]:
    """Returns a parser of durations such as `1h`. Its result, and a plain number, are seconds."""
    return _bounded(_seconds, "s", least_s, None)


def _seconds(text: str) -> float:
    try:
        return float(text)  # Also reads forms such as 1e3.
    except ValueError:
        return float(parse_duration(text))


def _bounded(
    parse: Callable[[str], _Number], unit: str, least: _Number, most: _Number | None
) -> Callable[[str], _Number]:
    def parser(text: str) -> _Number:
        try:
            value = parse(str(text))  # Typer also passes the default, which is a number.
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
        if not value >= least:
            raise typer.BadParameter(f"{text} is less than the minimum of {least} {unit}")
        if most is not None and value > most:
            raise typer.BadParameter(f"{text} is more than the maximum of {most} {unit}")
        return value

    return parser
