"""Checks of callers' arguments. Each raises InvalidArgument and names the argument."""

from __future__ import annotations

import operator
from typing import SupportsIndex

from holdfast_kvstore.cluster.spaces import check_name_length
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.policies import LIMITS

_LIFETIME_S_MAX = 100 * 365 * 86_400


def check_deadline(what: str, seconds: float) -> None:
    """Raises InvalidArgument unless `seconds` is a deadline that the block protocol can carry."""
    longest = LIMITS.deadline_ms_max / 1000
    try:
        possible = 0 < seconds <= longest
    except (TypeError, ValueError):
        raise InvalidArgument(f"{what} is {seconds!r}, it must be a number of seconds") from None
    if not possible:
        raise InvalidArgument(f"{what} is {seconds} s, it must be above 0 and up to {longest} s")


def checked_ms(what: str, seconds: float, most_ms: int) -> int:
    """Returns a duration in milliseconds. Raises InvalidArgument unless it is 0 to `most_ms`."""
    try:
        if 0 <= seconds * 1000 <= most_ms:
            return round(seconds * 1000)
    except (TypeError, ValueError):
        pass
    raise InvalidArgument(f"{what} is {seconds!r}, it must be 0 to {most_ms // 1000} seconds")


def lifetime_ms(what: str, seconds: object) -> int:
    """Converts seconds to milliseconds. Raises InvalidArgument, naming the argument `what`."""
    if not isinstance(seconds, int | float) or not 0 < seconds <= _LIFETIME_S_MAX:
        raise InvalidArgument(f"{what} is {seconds!r}, it must be above 0 s, up to 100 years")
    return max(1, round(seconds * 1000))


def check_integer(what: str, value: SupportsIndex, least: int, most: int) -> None:
    """Raises InvalidArgument unless `value` is an integer from `least` to `most`."""
    try:
        number = operator.index(value)
    except TypeError:
        raise InvalidArgument(f"{what} is {value!r}, it must be an integer") from None
    if not least <= number <= most:
        raise InvalidArgument(f"{what} is {number}, it must be {least} to {most}")


def check_integers(most: int, **arguments: int | None) -> None:
    """Raises InvalidArgument unless each argument is None or an integer from 0 to `most`."""
    for what, value in arguments.items():
        if value is not None:
            check_integer(what, value, 0, most)


def check_lookup_name(what: str, name: str) -> None:
    """Raises InvalidArgument unless `name` is text that is short enough to be a name."""
    check_text(what, name)
    check_name_length(what, name)


def check_text(what: str, value: str) -> None:
    """Raises InvalidArgument unless `value` is text that UTF-8 can carry."""
    if not isinstance(value, str):
        raise InvalidArgument(f"{what} is {value!r}, it must be text")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(
            f"{what} {value!r} contains a surrogate code point, which UTF-8 cannot encode"
        ) from None
