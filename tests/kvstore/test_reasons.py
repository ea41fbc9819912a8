"""Typed reasons travel as the details that released programs know."""

import copy

import pytest

from holdfast_kvstore.errors import NotFound, from_wire, to_wire
from holdfast_kvstore.reasons import Reason


@pytest.mark.parametrize(
    ("reason", "details"),
    [
        (Reason.NO_UPLOAD, {"reason": "no_upload"}),
        (Reason.SOURCE_CHANGED, {"reason": "source"}),
        (Reason.VOLUME_GONE, {"gone": "volume"}),
        (Reason.STALE, {"stale": "true"}),
        (Reason.READ_ONLY, {"read_only": "true"}),
        (Reason.MOVED, {"route": "moved"}),
        (Reason.WAIT, {"route": "wait"}),
        (Reason.ADOPT, {"route": "adopt"}),
    ],
)
def test_a_reason_has_its_released_details(reason, details):
    assert NotFound("text", reason=reason, etag="1").details == details | {"etag": "1"}
    assert from_wire("not_found", "text", details).reason is reason


def test_every_reason_survives_the_wire_as_plain_text():
    for reason in Reason:
        error = NotFound("text", reason=reason)
        assert {type(value) for value in error.details.values()} == {str}
        assert from_wire(*to_wire(error)).reason is reason
        assert copy.copy(error).reason is reason


def test_a_reason_of_a_newer_release_stays_in_the_details():
    error = from_wire("not_found", "text", {"reason": "unheard_of"})
    assert (error.reason, error.details) == (None, {"reason": "unheard_of"})
