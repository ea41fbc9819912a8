"""Parses sizes such as `4GiB` and durations such as `1h30m`."""

from __future__ import annotations

import re
from fractions import Fraction

_NUMBER = r"[0-9]{1,30}(?:_[0-9]{1,30}){0,9}(?:\.[0-9]{0,30})?|\.[0-9]{1,30}"
_SIZE = re.compile(rf"({_NUMBER})\s*([a-z]*)")
_DURATION_PART = re.compile(rf"({_NUMBER})\s*([a-z]+)\s*")
_BYTES: dict[str, int] = {"b": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgtp", start=1)
    for suffix, base in (("", 1024), ("i", 1024), ("ib", 1024), ("b", 1000))
}
_SECONDS: dict[str, Fraction | int] = {
    "us": Fraction(1, 1_000_000),
    "ms": Fraction(1, 1000),
    **dict.fromkeys(("s", "sec"), 1),
    **dict.fromkeys(("m", "min"), 60),
    "h": 3600,
    "d": 86_400,
    "w": 7 * 86_400,
}


def parse_size(text: str, unit: str = "B") -> int:
    """Returns a size as a whole number of `unit`, which is also the unit of a plain number.

    `KiB`, `Ki` and `K` are powers of 1024, and `KB` is a power of 1000; case does not matter.
    Raises ValueError.
    """
    found = _SIZE.fullmatch(text.strip().lower())
    if found is None or (found[2] and found[2] not in _BYTES):
        raise ValueError(f"{text!r} is not a size: write it like 512KiB, 64MiB or 1.5GiB")
    unit_bytes = _BYTES[unit.lower()]
    count = Fraction(found[1]) * _BYTES.get(found[2], unit_bytes) / unit_bytes
    if count.denominator != 1:
        is_decimal = found[2] in ("kb", "mb", "gb", "tb", "pb")
        hint = f"; did you mean {found[1]}{found[2][0].upper()}iB?" if is_decimal else ""
        name = "bytes" if unit_bytes == 1 else unit
        raise ValueError(f"{text!r} is not a whole number of {name}{hint}")
    return int(count)


def parse_duration(text: str, unit: str = "s") -> Fraction:
    """Returns a duration in `unit`, which is also the unit of a plain number. Raises ValueError."""
    lowered = text.strip().lower()
    if re.fullmatch(_NUMBER, lowered):
        return Fraction(lowered)
    parts = _DURATION_PART.findall(lowered)
    if not parts or _DURATION_PART.sub("", lowered) or any(u not in _SECONDS for _, u in parts):
        raise ValueError(f"{text!r} is not a duration: write it like 500ms, 30s, 1h30m or 7d")
    seconds = sum((Fraction(number) * _SECONDS[name] for number, name in parts), Fraction())
    return seconds / _SECONDS[unit]


def parse_whole_duration(text: str, unit: str = "s") -> int:
    """Like `parse_duration`, but refuses a fraction of `unit` instead of rounding it."""
    count = parse_duration(text, unit)
    if count.denominator != 1:
        raise ValueError(f"{text!r} is not a multiple of 1{unit}")
    return int(count)
