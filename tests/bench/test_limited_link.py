"""The limited link, and the verdict of the figure that is measured behind it."""

import json
import subprocess
import sys

import pytest

from bench.limited_link import limited_link
from bench.peers.folders import ROOT
from bench.peers.gateways.store import HOLDFAST
from bench.peers.ranks.group import Load
from bench.peers.ranks.prompts import compare
from tests.support.privileges import require_namespaces

RATE, SENT = 20e6, 4 << 20
STREAM = f"""
from bench.peers.isolation import enter_private_namespaces
enter_private_namespaces()
from bench.limited_link import limited_link
with limited_link({RATE}) as link:
    print([link.measure_limit({SENT}), link.bytes_to_host(), link.bytes_from_host()])
"""


@pytest.mark.process
def test_a_stream_is_limited_and_counted_in_its_direction() -> None:
    require_namespaces("--net", "--mount")
    printed = subprocess.check_output([sys.executable, "-c", STREAM], cwd=ROOT, timeout=60)
    rate, to_host, from_host = json.loads(printed)
    assert rate < 1.1 * RATE  # A full bucket lets the first 6 % pass at once.
    assert SENT < to_host < 1.1 * SENT
    assert from_host < 0.1 * SENT


def test_no_link_is_made_in_the_network_of_the_machine() -> None:
    with pytest.raises(RuntimeError, match="private network"), limited_link(RATE):
        pass


@pytest.mark.parametrize(
    ("ours", "peer", "verdict"),
    [(91, 88, "must"), (89, 50, "SHORT"), (50, 24, "must"), (50, 26, "SHORT"), (96, 12, "aim")],
)
def test_ranks_must_be_twice_as_fast_or_near_the_limit(ours: int, peer: int, verdict: str) -> None:
    loads = {HOLDFAST: [Load(ours, 1)], "slow": [Load(1, 8)], "best": [Load(peer, 1)]}
    assert compare(loads, limit=100).verdict == verdict
