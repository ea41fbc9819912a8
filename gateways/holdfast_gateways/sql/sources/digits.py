"""Chooses the type that holds a column of written numbers without rounding one."""

from __future__ import annotations

import math
from collections.abc import Iterable
from decimal import Decimal
from typing import NamedTuple

import pyarrow as pa

_DECIMAL_DIGITS = 38
_DOUBLE_DIGITS = 15
"""A double holds every number with this many digits, and some with 16 or 17."""
_EXPONENT_DIGITS_MAX = 9
_AMOUNT_SCALE_MAX = 9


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
            is_plain = (after or before).isdigit()
            if is_plain and (len(text) <= _DOUBLE_DIGITS or repr(float(text)) == text):
                whole, scale = max(whole, len(before)), max(scale, len(after))
            else:
                found = found.merged(cls._of_unusual(text))
        return found.merged(cls(whole, scale))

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
        is_short = float(f"{double:.{_DOUBLE_DIGITS}g}") == double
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
