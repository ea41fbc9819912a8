"""The chart of Holdfast beside its peers."""

from bench.peers.chart import ROWS, draw, speeds


def test_a_longer_time_is_drawn_as_a_lower_speed(tmp_path):
    rows = speeds({name: {"median": 2.0, "quartiles": [1.25, 4.0]} for name in ROWS})
    assert rows[ROWS["kafka_produce_vs_peer"]] == [1.25, 2.0, 4.0]
    assert rows[ROWS["kafka_latency_vs_peer"]] == [0.25, 0.5, 0.8]
    draw(rows, tmp_path / "peers.png")
    assert (tmp_path / "peers.png").read_bytes().startswith(b"\x89PNG")
