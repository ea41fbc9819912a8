"""An engine's connection: opened, lost and found again while the engine serves."""

from __future__ import annotations

import logging
import time
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import holdfast
from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.settings import EngineSettings
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.errors import ConfigInvalid, InvalidArgument
from holdfast.local_cluster.waiting import wait_for
from tests.support.engines.settings import region_for, settings_for

BLOCK_BYTES = 512
FACTS = Fingerprint({"test": "link"})
LOG = logging.getLogger("tests.engines.link")
WAIT_S = 30.0
SOON_S = 15.0
"""Longest time of what must not wait for the cluster."""


def link_of(settings: dict[str, Any]) -> Connection:
    return Connection(EngineSettings.of(settings), Counters(), LOG)


def wait_for_handle(handle: SpaceHandle) -> None:
    wait_for("opening of the space", lambda: handle.ready, WAIT_S)


def usable(handle: SpaceHandle) -> bool:
    """Whether a block can be stored and is found then."""
    with region_for(handle, np.zeros(BLOCK_BYTES, np.uint8)) as source:
        kept = handle.put([b"probe"], source.blocks()).outcome().good.all()
    return bool(kept and handle.exists([b"probe"]).outcome().good.all())


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"address": "no-port"}, InvalidArgument),
        ({"key": "file:/no/such/file"}, ConfigInvalid),
        ({"key": "env:HOLDFAST_NO_SUCH_VARIABLE"}, ConfigInvalid),
    ],
)
def test_what_can_never_work_is_said_at_the_start(
    nowhere: dict[str, Any], settings: dict[str, Any], error: type[Exception]
) -> None:
    with pytest.raises(error):
        link_of({**nowhere, **settings})


def test_opening_and_closing_do_not_wait_for_a_cluster_that_is_not_there(
    nowhere: dict[str, Any],
) -> None:
    began = time.monotonic()
    connection = link_of(nowhere)
    handle = connection.open("handle", FACTS, BLOCK_BYTES)
    assert not handle.exists([b"any"]).outcome().good.any()
    connection.close()
    connection.close()
    assert time.monotonic() - began < SOON_S


def test_the_log_says_which_space_is_open(
    reach: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    connection = link_of(reach)
    line = (
        f"Holdfast is connected: space {connection.open('handle', FACTS, BLOCK_BYTES).name} is open"
    )
    wait_for("the line", lambda: line in caplog.messages, WAIT_S)
    connection.close()
    assert caplog.messages.count(line) == 1


def test_closing_does_not_wait_when_nothing_is_under_way(reach: dict[str, Any]) -> None:
    for _ in range(20):
        connection = link_of(reach)
        handle = connection.open("handle", FACTS, BLOCK_BYTES)
        wait_for_handle(handle)
        began = time.monotonic()
        connection.close()
        assert time.monotonic() - began < SOON_S
        assert handle.exists([b"any"]).outcome().reasons == {"closed": 1}


def test_a_link_that_is_closed_at_once_leaves_no_thread_waiting(reach: dict[str, Any]) -> None:
    for _ in range(50):
        connection = link_of(reach)
        connection.open("handle", FACTS, BLOCK_BYTES)
        began = time.monotonic()
        connection.close()
        assert time.monotonic() - began < SOON_S


@pytest.mark.process
def test_a_cluster_that_comes_later_is_found(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with holdfast.local(directory=tmp_path / "cluster", arena_mib=32) as earlier:
        settings = settings_for(earlier)
    connection = link_of(settings)
    handle = connection.open("handle", FACTS, BLOCK_BYTES)
    wait_for("the outage", lambda: connection.breaker.failing, WAIT_S)
    assert handle.exists([b"any"]).outcome().reasons == {"not_open": 1}
    with holdfast.local(directory=tmp_path / "cluster", arena_mib=32):
        wait_for_handle(handle)
        assert sum("is not responding" in line for line in caplog.messages) == 1
        assert sum("reachable again" in line for line in caplog.messages) == 1
        # The space can open before the data node is up, and the client learns of that by its watch.
        wait_for("a stored block", lambda: usable(handle), WAIT_S)
        connection.close()


def wait_for_pause(handle: SpaceHandle) -> None:
    def paused() -> bool:
        return "outage" in handle.exists([b"probe"]).outcome().reasons

    wait_for("a pause", paused, WAIT_S)


def test_a_data_node_that_goes_and_comes_costs_misses_and_one_warning(
    one_node: holdfast.LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    connection = link_of({**settings_for(one_node), "lookup_deadline_ms": 2_000})
    handle = connection.open("handle", FACTS, BLOCK_BYTES)
    wait_for_handle(handle)
    assert usable(handle)
    one_node.data_nodes[0].kill()
    wait_for_pause(handle)
    began = time.monotonic()
    for _ in range(1000):
        if not connection.breaker.failing:
            break
        handle.exists([b"probe"]).outcome()
    assert time.monotonic() - began < SOON_S
    one_node.data_nodes[0].start()
    wait_for("the node's return", lambda: usable(handle), WAIT_S)
    assert sum("is not responding" in line for line in caplog.messages) == 1
    assert not connection.breaker.failing
    connection.close()


def test_members_that_go_and_come_leave_an_open_space_alone(
    one_node: holdfast.LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    connection = link_of(settings_for(one_node))
    handle = connection.open("handle", FACTS, BLOCK_BYTES)
    wait_for_handle(handle)
    one_node.members[0].kill()
    other = connection.open("other", FACTS, BLOCK_BYTES)
    wait_for("an attempt to open the other", lambda: connection.breaker.failing, WAIT_S)
    assert usable(handle)
    one_node.members[0].start()
    wait_for_handle(other)
    assert usable(handle) and usable(other)
    connection.close()
    assert not [line for line in caplog.messages if "responding" in line or "reachable" in line]
    assert connection.counters.total("outages") == 0


def test_members_that_answer_are_no_end_of_an_outage_of_data_nodes(
    one_node: holdfast.LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    connection = link_of({**settings_for(one_node), "lookup_deadline_ms": 200})
    handle = connection.open("handle", FACTS, BLOCK_BYTES)
    wait_for_handle(handle)
    one_node.data_nodes[0].pause()
    wait_for_pause(handle)
    assert handle.name in connection.space_names()
    wait_for_handle(connection.open("other", FACTS, BLOCK_BYTES))
    assert connection.breaker.failing
    assert not [line for line in caplog.messages if "reachable again" in line]
    one_node.data_nodes[0].resume()
    wait_for("the node's return", lambda: usable(handle), WAIT_S)
    assert sum("is not responding" in line for line in caplog.messages) == 1
    assert sum("reachable again" in line for line in caplog.messages) == 1
    connection.close()


def test_a_wrong_key_is_said_once_and_costs_misses(
    engine_cluster: holdfast.LocalCluster,
    reach: dict[str, Any],
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
) -> None:
    path = tmp_path / "engine.key"
    path.write_text(wrong_key(engine_cluster.key))
    connection = link_of({**reach, "key": f"file:{path}"})
    handle = connection.open("handle", FACTS, BLOCK_BYTES)
    wait_for(
        "refusal", lambda: connection.counters.total("spaces_refused/unauthenticated") > 1, WAIT_S
    )
    assert handle.refused is not None
    assert handle.exists([b"any"]).outcome().reasons == {"refused": 1}
    errors = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert len(errors) == 1
    assert not connection.breaker.failing
    connection.close()


def wrong_key(key: str) -> str:
    """A key of the same form that nobody has."""
    last = "A" if key[-1] != "A" else "B"
    return key[:-1] + last


def test_a_space_of_another_size_is_refused(
    reach: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    fields = Fingerprint({"test": "link", "size": "other"})
    connection = link_of(reach)
    first = connection.open("handle", fields, BLOCK_BYTES)
    wait_for_handle(first)
    second = connection.open("handle", fields, 2 * BLOCK_BYTES)
    wait_for("refusal", lambda: second.refused is not None, WAIT_S)
    assert "block_bytes" in str(second.refused)
    assert not second.ready
    assert usable(first)
    assert "cannot be used" in caplog.text
    connection.close()


@pytest.mark.process
def test_a_key_that_was_replaced_is_read_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    layout = holdfast.LocalLayout(arena_mib=32, ticket_life_s=5)
    path = tmp_path / "engine.key"
    with holdfast.LocalCluster(layout) as own:
        path.write_text(own.key)
        connection = link_of({**settings_for(own), "key": f"file:{path}"})
        handle = connection.open("handle", FACTS, BLOCK_BYTES)
        wait_for_handle(handle)
        assert usable(handle)
        new = own.admin.rotate_key(own.tenant).api_key
        own.admin.revoke_old_keys(own.tenant)

        def refused() -> bool:
            return not usable(handle) and handle.refused is not None

        wait_for("refusal", refused, WAIT_S)
        assert "cannot be used" in caplog.text
        path.write_text(new)
        wait_for("opening with the new key", lambda: usable(handle), WAIT_S)
        assert handle.refused is None
        connection.close()
