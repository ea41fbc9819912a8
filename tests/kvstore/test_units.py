"""Sizes and durations with units."""

from fractions import Fraction

import pytest

from holdfast_kvstore.settings.units import parse_duration, parse_size, parse_whole_duration


@pytest.mark.parametrize(
    ("text", "unit", "count"),
    [
        ("4096", "B", 4096),
        ("65_536", "B", 65_536),
        ("64", "MiB", 64),
        ("4GiB", "MiB", 4096),
        ("4 gib", "MiB", 4096),
        ("4G", "MiB", 4096),
        ("1.5Gi", "MiB", 1536),
        ("2MB", "B", 2_000_000),
        ("1048576B", "MiB", 1),
    ],
)
def test_sizes(text: str, unit: str, count: int) -> None:
    assert parse_size(text, unit) == count


@pytest.mark.parametrize("text", ["", "GiB", "-1", "1,5GiB", "4 parsecs", "1h", "nan", "1GiB1MiB"])
def test_other_text_is_not_a_size(text: str) -> None:
    with pytest.raises(ValueError, match="is not a size"):
        parse_size(text)


def test_nothing_is_rounded() -> None:
    with pytest.raises(ValueError, match="not a whole number of MiB; did you mean 4GiB"):
        parse_size("4GB", "MiB")
    with pytest.raises(ValueError, match="not a multiple of 1s"):
        parse_whole_duration("500ms")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 90), ("0.25", Fraction(1, 4)), ("1h30m", 5400), ("1H 5 min", 3900), ("7d", 604_800)],
)
def test_durations(text: str, seconds: Fraction) -> None:
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", ["", "h", "-1s", "1h30", "1y", "inf", "4GiB", "1,5h"])
def test_other_text_is_not_a_duration(text: str) -> None:
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration(text)
