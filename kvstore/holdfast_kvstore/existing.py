"""Compares the settings that a caller gives with those of a thing that exists."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError

Refusal = Callable[[str, str, str], HoldfastError]
"""Makes the error from a setting's name, its stored value and the requested one."""


def check_same(stored: Mapping[str, Any], asked: Mapping[str, Any], refusal: Refusal) -> None:
    """Raises for the first setting in `asked` that is not None and differs from the stored one."""
    for name, value in asked.items():
        if value is not None and value != (actual := stored.get(name)):
            shown = (repr(it) if isinstance(it, str) else str(it) for it in (actual, value))
            raise refusal(name, *shown)


def differs(what: str, remedy: str) -> Refusal:
    """Returns the usual refusal for the thing `what`. `remedy` says how to get the setting."""
    return lambda name, stored, asked: FailedPrecondition(
        f"{what} has {name} {stored}, not {asked}: leave that setting out, or {remedy}"
    )
