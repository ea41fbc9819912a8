from __future__ import annotations

import urllib.request
from pathlib import Path

from holdfast_datanode.metrics import METRICS, DataNodeCollector, metric_name
from holdfast_kvstore.runtime.jobs import JobState, JobStatus
from holdfast_kvstore.runtime.metrics_server import MetricsServer
from holdfast_native import Node

STATS = {
    "used_bytes": 4096,
    "hits": 7,
    "remote_opened": 2,
    "tenants": {3: 1024},
    "latency_us_log2": {"get": [1, 0, 2, 4], "put": [0, 0, 0, 0]},
}
MOVE = JobStatus("move", JobState.PAUSED, 5, 2, "", {"blocks_taken": 9})


def collector() -> DataNodeCollector:
    return DataNodeCollector(lambda: STATS, lambda: [MOVE], lambda: {"map_epoch": 12})


def test_metrics_are_served_as_prometheus_text() -> None:
    server = MetricsServer("127.0.0.1:0", collector())
    try:
        with urllib.request.urlopen(f"http://{server.address}/metrics", timeout=5) as answer:
            lines = set(answer.read().decode().splitlines())
    finally:
        server.close()
    assert lines >= {
        "holdfast_datanode_used_bytes 4096.0",
        "holdfast_datanode_hits_total 7.0",
        'holdfast_datanode_tenant_used_bytes{tenant="3"} 1024.0',
        "holdfast_datanode_map_epoch 12.0",
        'holdfast_datanode_worker_state{state="paused",worker="move"} 1.0',
        'holdfast_datanode_worker_state{state="working",worker="move"} 0.0',
        'holdfast_datanode_worker_errors_total{worker="move"} 2.0',
        'holdfast_datanode_worker_figure{figure="blocks_taken",worker="move"} 9.0',
        'holdfast_datanode_worker_blocks_copied_total{worker="move"} 9.0',
        "holdfast_datanode_rdma_opened_total 2.0",
        "# HELP holdfast_datanode_rdma_opened_total RDMA queue pairs opened",
    }
    histogram = "holdfast_datanode_request_duration_seconds"
    assert {line for line in lines if line.startswith(histogram)} == {
        f'{histogram}_bucket{{le="{bound}",request="get"}} {count}'
        for bound, count in [("2e-06", 1.0), ("4e-06", 1.0), ("8e-06", 3.0), ("+Inf", 7.0)]
    }


def test_tenants_are_served_by_name_and_only_where_names_may_be_shown() -> None:
    counters = dict.fromkeys(("read_bytes", "written_bytes", "hits", "misses", "busy"), 0)
    stats = STATS | {"tenant_traffic": {n: counters | {"requests": n} for n in range(1, 1001)}}

    def served(names):
        families = DataNodeCollector(lambda: stats, list, dict, lambda: names).collect()
        return {
            sample.labels["tenant"]
            for family in families
            for sample in family.samples
            if sample.name == "holdfast_datanode_tenant_requests_total"
        }

    assert served({n: f"t{n}" for n in range(1, 1001)}) == {f"t{n}" for n in range(745, 1001)}
    assert served({}) == set()


def test_no_name_is_declared_twice() -> None:
    names = [metric.name for metric in METRICS]
    assert len(names) == len(set(names))


def test_the_declarations_match_the_statistics_of_the_native_node(tmp_path: Path) -> None:
    node = Node(
        cluster=bytes(16),
        node=1,
        incarnation=1,
        arena_bytes=16 << 20,
        prefault=False,
        huge_pages=False,
        flash_path=tmp_path / "flash",
        flash_bytes=64 << 20,
    )
    try:
        node.start("127.0.0.1:0", None)
        statistics = node.stats().keys() - {
            "tenants",
            "spaces",
            "latency_us_log2",
            "tenant_traffic",
            "tenant_reuse",
            "space_traffic",
        }
    finally:
        node.stop(0)
    declared = {metric.name for metric in METRICS if not metric.labels}
    of_daemon = {"connections_max", "map_epoch", "heartbeats_failed", "certificate_days_left"}
    of_daemon.add("rdma_port_failures")
    assert declared - of_daemon == set(map(metric_name, statistics))
