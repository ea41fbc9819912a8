"""Facts that are found while an engine starts, and the spaces that wait for them."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from threading import Event
from typing import Any

import pytest

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.settings import EngineSettings
from holdfast.engines._identity.fingerprint import Fields, Fingerprint
from holdfast.engines._identity.lazy_fields import LazyFields, Opening
from holdfast.errors import ConfigInvalid, NotFound

WAIT_S = 20.0


@pytest.fixture
def connection(nowhere: dict[str, Any]) -> Iterator[Connection]:
    """A link to no cluster."""
    made = Connection(
        EngineSettings.of(nowhere), Counters(), logging.getLogger("tests.engines.slow")
    )
    yield made
    made.close()


def heard_of(fields: LazyFields) -> list[Fields | None]:
    """What a listener is told, once it is."""
    told: list[Fields | None] = []
    heard = Event()

    def hear(found: Fields | None) -> None:
        told.append(found)
        heard.set()

    fields.when_known(hear)
    assert heard.wait(WAIT_S)
    return told


def test_a_space_is_named_by_all_facts_once_they_are_known(connection: Connection) -> None:
    found = Event()

    def find() -> Fields:
        assert found.wait(WAIT_S)
        return {"weights": "w"}

    slow = LazyFields(connection, find)
    early = Opening(connection, "early", {"pool": "kv"}, slow, 8)
    assert early.handle() is None
    found.set()
    assert heard_of(slow) == [{"weights": "w"}]
    late = Opening(connection, "late", {"pool": "kv"}, slow, 8)
    for opening in (early, late):
        handle = opening.handle()
        assert handle is not None
        assert handle.fingerprint == Fingerprint({"pool": "kv", "weights": "w"})


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (NotFound("no weight file in /models/lost"), "/models/lost; set weights"),
        (OSError("unreadable"), "unreadable; set weights to the checkpoint's folder"),
        (ValueError("no JSON"), "weights_id"),
        (ConfigInvalid("set this"), "set this"),
        (AttributeError("the engine has no such part"), "no such part"),
    ],
)
def test_facts_that_cannot_be_found_are_said_and_nobody_waits_for_them(
    connection: Connection, caplog: pytest.LogCaptureFixture, error: Exception, said: str
) -> None:
    def missing() -> Fields:
        raise error

    slow = LazyFields(connection, missing)
    early = Opening(connection, "early", {}, slow, 8)
    early.wait(WAIT_S)
    late = Opening(connection, "late", {}, slow, 8)
    late.wait(WAIT_S)
    assert early.handle() is late.handle() is None
    assert heard_of(slow) == [None]
    assert connection.counters.total("facts_missing") == 1
    (line,) = caplog.messages
    assert said in line
