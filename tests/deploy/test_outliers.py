"""Which measurements make a node an outlier."""

from holdfast_cli.validation.measurement import find_outliers

TYPICAL = {
    "put_bytes_per_s": 1 << 30,
    "get_bytes_per_s": 1 << 30,
    "get_p50_ms": 0.05,
    "durable_put_p50_ms": None,
}


def test_slow_nodes_are_named_with_what_is_slow():
    nodes = dict.fromkeys(range(1, 6), TYPICAL)
    nodes[2] = TYPICAL | {"get_bytes_per_s": 100 << 20}
    nodes[4] = TYPICAL | {"get_p50_ms": 2.0}
    assert find_outliers(nodes, 3) == {
        2: ["get throughput 100.0 MiB/s (others: 1.0 GiB/s)"],
        4: ["get latency 2.00 ms (others: 0.05 ms)"],
    }


def test_a_fast_node_and_scheduling_noise_make_no_outlier():
    nodes = dict.fromkeys(range(1, 5), TYPICAL)
    nodes[1] = TYPICAL | {"put_bytes_per_s": 10 << 30}
    nodes[2] = TYPICAL | {"get_p50_ms": 0.2}
    assert find_outliers(nodes, 3) == {}


def test_two_nodes_can_be_compared_and_one_cannot():
    slow = TYPICAL | {"put_bytes_per_s": 1 << 20}
    assert list(find_outliers({1: TYPICAL, 2: slow}, 3)) == [2]
    assert find_outliers({2: slow}, 3) == {}
