"""Which gateways the metadata nodes miss."""

from __future__ import annotations

from holdfast_metanode.cluster.gateway_roster import GatewayRoster
from holdfast_proto.gateway_pb2 import GatewayAnnouncement, LiveGateway

NOW_MS = 1_800_000_000_000


def announce(roster, name, **fields):
    """The name is the gateway's address, and begins with its protocol."""
    gateway, protocol = LiveGateway(address=name), name.partition("-")[0]
    roster.hear(GatewayAnnouncement(protocol=protocol, gateway=gateway, **fields), NOW_MS)


def dead_after(roster, rounds, *running):
    for _ in range(rounds):
        for name in running:
            announce(roster, name)
        roster.end_round()
    return [it.address for it in roster.dead()]


def started(*names):
    dead_after(roster := GatewayRoster(), 1, *names)
    return roster


def test_a_silent_gateway_is_missed_until_it_returns():
    roster = started("s3-a", "s3-b")
    assert dead_after(roster, 14, "s3-b") == []
    assert dead_after(roster, 1, "s3-b") == ["s3-a"]
    assert dead_after(roster, 5000, "s3-b") == ["s3-a"]
    assert dead_after(roster, 1, "s3-a", "s3-b") == []


def test_one_that_has_left_or_was_retired_is_not_missed_and_is_forgotten():
    roster = started("s3-a", "s3-b")
    announce(roster, "s3-a", is_leaving=True)
    assert dead_after(roster, 20) == ["s3-b"]
    assert roster.retire("s3-b") and roster.retire("s3-b") and not roster.retire("s3-c")
    assert dead_after(roster, 3600) == []
    assert not roster.known


def test_each_new_gateway_replaces_one_dead_one_of_its_protocol():
    roster = started("s3-a", "s3-b")
    dead_after(roster, 1)
    assert dead_after(roster, 30, "kafka-a", "s3-c") == ["s3-b"]
    assert dead_after(roster, 1, "kafka-a", "s3-c", "s3-d") == []


def test_the_restart_of_another_gateway_replaces_none():
    roster = started("s3-a", "s3-b")
    dead_after(roster, 20, "s3-b")
    announce(roster, "s3-b", is_leaving=True)
    dead_after(roster, 20)
    assert dead_after(roster, 20, "s3-b") == ["s3-a"]


def test_a_gateway_that_sends_no_time_has_no_skew():
    roster = started("s3-old")
    announce(roster, "s3-new", unix_ms=NOW_MS - 90_000)
    assert [it.skew_ms for it in roster.running()] == [0, -90_000]


def test_the_roster_is_bounded():
    roster = started("s3-" + "x" * 1000, *(f"s3-{it}" for it in range(2000)))
    assert sum(it.ByteSize() for it in roster.known.values()) < 30 * 1024
