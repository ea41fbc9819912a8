"""What a data node reports about itself."""

from types import SimpleNamespace

import pytest

from holdfast_datanode.cluster.vitals import Vitals


def rates(folder, samples):
    """Returns the rate in each heartbeat, given its time and the bytes received until then."""
    now = SimpleNamespace(s=0.0)
    vitals = Vitals(SimpleNamespace(probes={}), folder, lambda: now.s)
    found = []
    for now.s, received in samples:
        found.append(vitals.measure({"bytes_received": received}, is_behind=False))
    return [it.moved_bytes_per_s for it in found]


def test_a_burst_between_two_close_heartbeats_does_not_make_a_node_look_busy(tmp_path):
    samples = [
        (1.3 * cycle + 0.01 * is_second, 300_000 * (cycle + is_second))
        for cycle in range(10)
        for is_second in (0, 1)
    ]
    assert max(rates(tmp_path, samples)) < 300_000


def test_a_steady_load_is_reported_as_it_is(tmp_path):
    samples = [(0.5 * beat, 50_000_000 * beat) for beat in range(20)]
    assert rates(tmp_path, samples)[-1] == pytest.approx(100_000_000)
