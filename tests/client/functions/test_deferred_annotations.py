"""Handlers whose annotations Python evaluates only on demand."""

from typing import TYPE_CHECKING

import pytest

import holdfast

if TYPE_CHECKING:
    from holdfast import Event


def test_annotations_may_name_what_only_a_type_checker_imports():
    def handle(event: Event, context): ...

    def too_short(event: Event): ...

    assert holdfast.function(volume="raw")(handle) is handle
    with pytest.raises(holdfast.InvalidArgument, match="two arguments"):
        holdfast.function(volume="raw")(too_short)
