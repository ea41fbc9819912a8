"""The KV hints that a request may carry, and what becomes of malformed ones."""

import logging
import math
from types import SimpleNamespace

import pytest

from holdfast.engines._core.counters import Counters
from holdfast.engines._core.hints import HintReader, Hints
from tests.support.engines.advice import hints
from tests.support.engines.standing_clock import Clock

LOG = logging.getLogger("tests.engines.hints")
RETAIN = {"action_type": "holdfast.retain"}
AS_OBJECTS = SimpleNamespace(
    protocol_version="0.1",
    actions=[SimpleNamespace(**RETAIN, action_version="1.2", payload={"ttl_s": 9})],
)


@pytest.mark.parametrize(
    ("envelope", "expected"),
    [
        (None, Hints({"session": 60})),
        (hints("retain"), Hints({"session": 300})),
        (hints("retain", lease_id="tool", ttl_s=7.5), Hints({"tool": 7.5})),
        (hints("retain", ttl_s=10**400), Hints({"session": 3600})),
        (hints("retain", ttl_s=1e-9), Hints({"session": 1})),
        (hints("release"), Hints({"session": 0})),
        (hints("retain", "release"), Hints({"session": 0})),
        (hints("release", "retain"), Hints({"session": 300})),
        (hints("prefetch"), Hints({"session": 60}, prefetch=True)),
        ({"actions": [{"action_type": "cpu.retain", "payload": 1}]}, Hints({"session": 60})),
        (AS_OBJECTS, Hints({"session": 9})),
    ],
)
def test_actions_override_the_default_of_a_session(envelope, expected):
    assert HintReader(3600, Counters(), LOG, Clock()).read(envelope, "session", 60) == expected


def test_the_operator_limits_retention_or_turns_it_off():
    assert HintReader(10, Counters(), LOG, Clock()).read(hints("retain"), "s").leases == {"s": 10}
    assert HintReader(0, Counters(), LOG, Clock()).read(hints("retain"), "s") == Hints()
    assert HintReader(10, Counters(), LOG, Clock()).read(None, "s", 0) == Hints()


@pytest.mark.parametrize(
    ("envelope", "session", "named"),
    [
        ("retain", "s", '"actions"'),
        ({"actions": {"a": 1}}, "s", '"actions"'),
        ({"actions": [None]}, "s", '"action_type"'),
        (hints("retian\n" * 1000), "s", "holdfast.retian"),
        ({**hints("retain"), "protocol_version": "2"}, "s", "protocol_version"),
        ({"actions": [{**RETAIN, "action_version": 1}]}, "s", "action_version"),
        ({"actions": [{**RETAIN, "payload": []}]}, "s", "payload"),
        (hints(*["retain"] * 9), "s", "at most 8"),
        (hints("release"), None, "lease_id"),
        *((hints("retain", lease_id=it), "s", "lease_id") for it in ("", 7, "x" * 257, "\ud800")),
        *((hints("retain", ttl_s=it), "s", "ttl_s") for it in (0, -1, "9", True, math.nan)),
        (None, ["s"], "session_id"),
    ],
)
def test_malformed_hints_are_ignored_and_logged_once_a_minute(envelope, session, named, caplog):
    counters, clock = Counters(), Clock()
    reader = HintReader(3600, counters, LOG, clock)
    for pause_s in (0, 59, 1):
        clock.now += pause_s
        assert reader.read(envelope, session, 60) == Hints()
    assert counters.total("hints_malformed") == 3
    assert len(caplog.messages) == 2
    assert named in caplog.messages[0]
    assert caplog.messages[0].isprintable()
    assert len(caplog.messages[0]) < 300
