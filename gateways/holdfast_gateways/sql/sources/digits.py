"""Chooses the type that holds a column of written numbers without rounding one."""

from __future__ import annotations

import math
from collections.abc import Iterable
from decimal import Decimal
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

_DECIMAL_DIGITS = 38
DOUBLE_DIGITS = 15
"""A double holds every number with this many digits, and some with 16 or 17."""
_EXPONENT_DIGITS_MAX = 9
_AMOUNT_SCALE_MAX = 9


def is_shortest(numbers: pa.Array) -> Any:
    """Returns a NumPy mask of the texts that are the shortest form of a double."""
    printed = numbers.cast(pa.float64()).cast(pa.string())
    return pc.equal(printed, numbers).to_numpy(zero_copy_only=False, writable=True)


def representatives(texts: pa.Array, has_fractions: bool = True) -> pa.Array:
    """Returns the texts that decide a column's type, which is most often a few.

    Of the plain numbers that a double holds, such as 0, -12 and 0.25, it keeps a negative one and
    those with the most digits before and after the point. It keeps all other texts.
    """
    texts = pa.concat_arrays([texts])  # The offsets of a copy begin at 0.
    offsets = np.frombuffer(texts.buffers()[1], np.int32, len(texts) + 1)
    if not offsets[-1]:
        return texts
    data = np.frombuffer(texts.buffers()[2], np.uint8, offsets[-1])
    starts, lengths = offsets[:-1].astype(np.intp), np.diff(offsets)
    is_negative = (data.take(starts, mode="clip") == ord("-")) & (lengths > 0)
    is_other, whole = data - np.uint8(ord("0")) > ord("9") - ord("0"), lengths - is_negative
    is_other[starts[is_negative]] = False
    scale = np.full_like(whole, -1)
    if has_fractions:
        points = pc.find_substring(texts, ".").to_numpy()
        is_other[(starts + points)[points >= 0]] = False
        scale = np.where(points >= 0, lengths - points - 1, scale)
        whole -= scale + 1
    is_zero = data.take(starts + is_negative, mode="clip") == ord("0")
    is_plain = (whole > 0) & (whole <= DOUBLE_DIGITS) & (scale != 0)
    is_plain &= ~is_zero | ((whole == 1) & (~is_negative | (scale > 0)))
    is_plain[np.searchsorted(offsets[1:], np.flatnonzero(is_other), "right")] = False
    if (is_long := is_plain & (lengths > DOUBLE_DIGITS)).any():
        is_plain[is_long] = is_shortest(texts.filter(is_long))
    is_plain[[np.argmax(it * is_plain) for it in (whole - is_zero + 1, scale + 1, is_negative)]] = (
        False
    )
    return texts.filter(~is_plain)


class Digits(NamedTuple):
    """The precision that the numbers seen so far in a column need."""

    whole: int = 0
    """The most digits before the decimal point."""
    scale: int = 0
    """The most digits after the decimal point."""
    is_double: bool = True
    """Whether each number is the same after a conversion to a double and back."""
    is_printed: bool = True
    """Whether each number could be the printed form of a double, even with excess digits
    (`%.18e`)."""
    is_floating: bool = False
    """Whether some number was evidently written from a double, as 1e-1 or 0.10000000000000001."""

    @classmethod
    def of(cls, numbers: Iterable[str]) -> Digits:
        """Returns the precision that `numbers` need. They have the syntax of Python's `float`."""
        whole = scale = 0
        found = cls()
        for text in numbers:
            before, _, after = text.partition(".")
            is_plain = (after or before.removeprefix("-")).isdigit()
            if is_plain and (len(text) <= DOUBLE_DIGITS or found._allows(text, len(after))):
                whole, scale = max(whole, len(before.lstrip("-0"))), max(scale, len(after))
            else:
                found = found.merged(cls._of_unusual(text))
        return found.merged(cls(whole, scale))

    def _allows(self, text: str, scale: int) -> bool:
        """Returns true only if a number without an exponent changes none of the flags."""
        shortest = repr(double := float(text))
        if shortest == text or self.is_double:
            return shortest == text
        is_long = len(shortest.partition("e")[0].strip("-0.")) > DOUBLE_DIGITS + 1
        return (is_long or self.is_floating) and f"{double:.{scale}f}" == text

    @classmethod
    def _of_unusual(cls, text: str) -> Digits:
        written_exponent = text.lower().partition("e")[2]
        if len(written_exponent) > _EXPONENT_DIGITS_MAX:
            return cls(_DECIMAL_DIGITS + 1, 0, False, False)
        number, double = Decimal(text), float(text)
        _, digits, exponent = number.as_tuple()
        if isinstance(exponent, str):  # NaN and infinity, which no decimal holds.
            return cls(_DECIMAL_DIGITS + 1)
        is_double = Decimal(repr(double)) == number
        is_printed = is_double or (
            math.isfinite(double) and Decimal(f"{double:.{len(digits) - 1}e}") == number
        )
        whole, scale = max(len(digits) + exponent, 0), max(-exponent, 0)
        is_short = float(f"{double:.{DOUBLE_DIGITS}g}") == double
        has_noise = is_short and not is_double and scale > _AMOUNT_SCALE_MAX
        return cls(whole, scale, is_double, is_printed, bool(written_exponent) or has_noise)

    def merged(self, other: Digits) -> Digits:
        return Digits(
            max(self.whole, other.whole),
            max(self.scale, other.scale),
            self.is_double and other.is_double,
            self.is_printed and other.is_printed,
            self.is_floating or other.is_floating,
        )

    @property
    def type(self) -> pa.DataType:
        """The first of double, decimal and text that holds all the numbers without loss."""
        fits_decimal = self.whole + self.scale <= _DECIMAL_DIGITS
        if self.is_double or (self.is_printed and (self.is_floating or not fits_decimal)):
            return pa.float64()
        return pa.decimal128(_DECIMAL_DIGITS, self.scale) if fits_decimal else pa.string()
