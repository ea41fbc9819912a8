"""The Prometheus metrics of a data node: their declarations, and the collector that reads them."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Any, Literal

from prometheus_client.metrics_core import Metric as Family
from prometheus_client.registry import Collector

from holdfast_kvstore.runtime.jobs import JobState, JobStatus
from holdfast_kvstore.runtime.metrics import Histogram, Metric, families

PREFIX = "holdfast_datanode_"
_REQUESTS = (
    *("hello", "bind", "exists", "get", "get_offered", "put", "put_offered", "delete", "pin"),
    *("stat", "report", "list", "offer", "withdraw", "ping", "connect", "probe", "confirm"),
    "list_records",
)


def _per_worker(name: str, kind: Literal["counter", "gauge"], help_text: str) -> Metric:
    return Metric(f"worker_{name}", kind, help_text, labels=("worker",))


WORKER_METRICS = {
    "blocks_taken": _per_worker(
        "blocks_copied", "counter", "Blocks copied from previous owners; move includes repair"
    ),
    "bytes_taken": _per_worker(
        "bytes_copied", "counter", "Bytes copied from previous owners; move includes repair"
    ),
    "groups_reported": _per_worker("groups_rebalanced", "counter", "Groups reported as rebalanced"),
    "groups_pending": _per_worker("groups_pending", "gauge", "Groups that wait for rebalancing"),
    "given_up": _per_worker(
        "sources_abandoned", "counter", "Previous owners from which copying was abandoned"
    ),
    "awaited": _per_worker(
        "sources_awaited", "gauge", "Unavailable previous owners that hold durable blocks"
    ),
    "surveys": _per_worker("surveys", "counter", "Completed searches for missing chunks"),
    "chunks_missing": _per_worker(
        "chunks_missing", "gauge", "Missing chunks that the last survey found"
    ),
    "groups_incomplete": _per_worker(
        "groups_incomplete", "gauge", "Groups that the last survey left incomplete"
    ),
    "chunks_rebuilt": _per_worker("chunks_rebuilt", "counter", "Chunks rebuilt"),
    "chunks_failed": _per_worker("chunks_failed", "counter", "Chunks whose rebuild failed"),
    "chunks_without_room": _per_worker(
        "chunks_without_capacity", "counter", "Chunks not rebuilt for lack of capacity"
    ),
    "leftovers_dropped": _per_worker("orphans_dropped", "counter", "Orphaned chunks dropped"),
    "blocks_read": _per_worker("blocks_read", "counter", "Blocks read by the worker"),
    "bytes_read": _per_worker("bytes_read", "counter", "Bytes read by the worker"),
    "blocks_corrupt": _per_worker(
        "blocks_corrupt", "counter", "Corrupt blocks that the scrub dropped"
    ),
    "blocks_expired": _per_worker(
        "blocks_expired", "counter", "Blocks dropped after their time to live"
    ),
    "passes": _per_worker("passes", "counter", "Completed passes over all blocks"),
    "last_pass_s": _per_worker("last_pass_seconds", "gauge", "Duration of the last completed pass"),
}
"""The metrics of background workers, by their key in `Job.status`."""

TENANTS_MAX = 256
"""The most tenants that get their own series. Those with the most requests are chosen."""
_TENANT_COUNTERS = {
    "requests": "Requests of the tenant",
    "read_bytes": "Payload that it read, on any transport",
    "written_bytes": "Payload that it wrote",
    "hits": "Its keys that were found",
    "misses": "Its keys that were not found",
    "busy": "Its keys that were refused because of overload or a limit",
    "throttled": "Its requests that had to wait for its bandwidth or operation limit",
}

METRICS = (
    # Memory
    Metric("capacity_bytes", "gauge", "Memory for blocks"),
    Metric("used_bytes", "gauge", "Memory used by stored blocks and writes in progress"),
    Metric("tenant_used_bytes", "gauge", "Memory used, by tenant number", labels=("tenant",)),
    Metric("index_bytes", "gauge", "Memory used by the index and eviction metadata"),
    Metric("blocks", "gauge", "Blocks in memory"),
    Metric("blocks_in_flight", "gauge", "Blocks that are being written"),
    Metric("extents", "gauge", "Extents of the arena"),
    Metric("extents_free", "gauge", "Extents that belong to no tenant and block size"),
    Metric("pins", "gauge", "Blocks pinned by reads in progress"),
    Metric("timed_pin_bytes", "gauge", "Memory under timed pins"),
    Metric("pins_ended", "counter", "Timed pins ended early because their extent was needed"),
    Metric("extents_moved", "counter", "Extents reassigned to another tenant or block size"),
    Metric("hits", "counter", "Lookups that found their block in memory"),
    Metric("misses", "counter", "Lookups that did not find their block in memory"),
    Metric("stored", "counter", "Blocks stored in memory"),
    Metric("evictions", "counter", "Blocks evicted from memory"),
    Metric("expired", "counter", "Blocks dropped from memory after their time to live"),
    Metric("corrupt", "counter", "Blocks dropped from memory because of a checksum mismatch"),
    Metric("deleted", "counter", "Blocks dropped by a delete, a deleted space or rebalancing"),
    Metric("refused", "counter", "Puts that the memory tier refused"),
    Metric("busy", "counter", "Puts for which the memory tier was busy"),
    Metric("aborted", "counter", "Writes that the writer abandoned"),
    # Flash; only served by a node that has flash
    Metric("flash_capacity_bytes", "gauge", "Flash for blocks"),
    Metric("flash_used_bytes", "gauge", "Flash used by live blocks"),
    Metric("flash_durable_capacity_bytes", "gauge", "Flash that durable blocks may use"),
    Metric("flash_durable_used_bytes", "gauge", "Flash used by durable blocks"),
    Metric("flash_block_bytes_max", "gauge", "Largest block that flash can store"),
    Metric("flash_blocks", "gauge", "Blocks on flash"),
    Metric("flash_tombstones", "gauge", "Tombstones of durable blocks on flash"),
    Metric("flash_index_bytes", "gauge", "Memory used by the flash index"),
    Metric("flash_failed", "gauge", "1 if flash has failed and is no longer written"),
    Metric("flash_unresponsive", "gauge", "1 while flash is unresponsive"),
    Metric("flash_write_queue", "gauge", "Blocks in the write-back queue"),
    Metric("flash_write_queue_bytes", "gauge", "Memory held until it is written to flash"),
    Metric("flash_reads_waiting", "gauge", "Flash reads in progress"),
    Metric("flash_dropped", "counter", "Blocks dropped from the write-back queue unwritten"),
    Metric("flash_hits", "counter", "Requested blocks that were read from flash"),
    Metric("flash_read_bytes", "counter", "Payload read from flash"),
    Metric("flash_admitted_bytes", "counter", "New payload written to flash"),
    Metric("flash_written_bytes", "counter", "All bytes written to flash, including overhead"),
    Metric("flash_evictions", "counter", "Blocks evicted from flash"),
    Metric("flash_expired", "counter", "Blocks dropped from flash after their time to live"),
    Metric("flash_corrupt", "counter", "Flash reads with a checksum mismatch"),
    Metric("flash_read_errors", "counter", "Failed flash reads"),
    Metric("flash_write_errors", "counter", "Failed flash writes"),
    Metric("flash_sync_errors", "counter", "Failed flash syncs"),
    Metric("flash_stalls", "counter", "Times that flash became unresponsive"),
    Metric("flash_disk_writes", "counter", "Writes and syncs that the disk has ended"),
    Metric("flash_disk_write_seconds", "counter", "Time that those writes and syncs took"),
    Metric("flash_waiting_seconds", "gauge", "Age of the oldest disk operation in flight"),
    # Connections
    Metric("connections", "gauge", "Open connections"),
    Metric("connections_max", "gauge", "Limit on connections: serving.connections_max in effect"),
    Metric("granted_bytes", "gauge", "Payload that writers may send and have not sent yet"),
    Metric("queued_bytes", "gauge", "Payload held by queued responses and flash reads"),
    Metric("connections_accepted", "counter", "Connections accepted"),
    Metric("connections_refused", "counter", "Connections refused at the connection limit"),
    Metric(
        "handshakes_dropped", "counter", "Connections dropped because too many awaited a handshake"
    ),
    Metric("hellos_refused", "counter", "Handshakes refused"),
    Metric(
        "slow_readers_disconnected",
        "counter",
        "Connections closed because the peer read responses too slowly",
    ),
    Metric(
        "slow_writers_disconnected",
        "counter",
        "Connections closed because the peer sent payload too slowly",
    ),
    Metric("idle_closed", "counter", "Connections closed because they were idle"),
    Metric("protocol_errors", "counter", "Connections closed because of a protocol error"),
    Metric("panics", "counter", "Connections closed because of a bug in this node"),
    Metric("bytes_received", "counter", "Bytes read from sockets"),
    Metric("bytes_sent", "counter", "Bytes written to sockets"),
    Metric("bytes_copied", "counter", "Bytes copied from clients' shared memory"),
    # RDMA
    Metric("rdma_opened", "counter", "RDMA queue pairs opened"),
    Metric("rdma_failures", "counter", "RDMA queue pairs that failed"),
    Metric("rdma_port_failures", "counter", "Times that an RDMA port or device failed"),
    Metric("rdma_port_down", "gauge", "1 while an RDMA port that failed is down", ("port",)),
    Metric("rdma_work_requests", "counter", "RDMA work requests posted"),
    Metric("rdma_wakes", "counter", "Wakeups by RDMA completion events"),
    Metric("rdma_bytes_written", "counter", "Bytes written to clients' memory by RDMA"),
    Metric("rdma_bytes_read", "counter", "Bytes read from clients' memory by RDMA"),
    # Requests
    *(Metric(f"requests_{kind}", "counter", f"Requests of the type {kind}") for kind in _REQUESTS),
    Metric(
        "request_duration_seconds",
        "histogram",
        "Time from the arrival of a request to the end of its response",
        labels=("request",),
    ),
    Metric("requests_expired", "counter", "Requests whose deadline passed before the response"),
    Metric(
        "requests_partial", "counter", "Requests that got a partial response because flash was slow"
    ),
    Metric("requests_denied", "counter", "Requests denied for lack of permission"),
    Metric("access_denied", "counter", "Refused handshakes and requests sent to the audit log"),
    Metric("keys_hit", "counter", "Keys of get and exists requests that were found"),
    Metric("keys_missed", "counter", "Keys of get and exists requests that were not found"),
    Metric("keys_stored", "counter", "Keys of puts that were stored"),
    Metric("keys_present", "counter", "Keys of puts that were already stored"),
    Metric("keys_busy", "counter", "Keys for which the node was busy"),
    Metric("keys_refused", "counter", "Keys of puts that can never be stored as requested"),
    Metric("keys_full", "counter", "Keys of puts for which durable storage was full"),
    Metric("keys_corrupt_received", "counter", "Blocks that arrived with a checksum mismatch"),
    Metric("keys_corrupt_stored", "counter", "Blocks dropped after a reader reported corruption"),
    Metric("keys_not_owned", "counter", "Keys of placement groups that this node does not own"),
    # Tenants
    *(Metric(f"tenant_{key}", "counter", it, ("tenant",)) for key, it in _TENANT_COUNTERS.items()),
    Metric("tenant_read_seconds", "histogram", "Duration of its reads", ("tenant",)),
    Metric("tenant_write_seconds", "histogram", "Duration of its writes", ("tenant",)),
    # Cluster
    Metric("epoch", "counter", "Epoch of the cluster map by which requests are routed"),
    Metric("map_epoch", "gauge", "Epoch of the newest cluster map that was applied"),
    Metric("heartbeats_failed", "gauge", "Heartbeats that have failed since the start"),
    Metric("certificate_days_left", "gauge", "Days until tls.certificate expires"),
    Metric("chunks_to_rebuild", "gauge", "Chunks known to be missing here that can be rebuilt"),
    # Background workers
    Metric(
        "worker_state", "gauge", "1 for the state that the worker is in", labels=("worker", "state")
    ),
    Metric("worker_errors", "counter", "Steps of the worker that failed", labels=("worker",)),
    Metric(
        "worker_figure",
        "gauge",
        "Every value of a worker's status, untyped",
        labels=("worker", "figure"),
    ),
    *WORKER_METRICS.values(),
)
"""Every metric of a data node."""
_METRIC_OF_STATISTIC = {
    "flash_disk_write_us": "flash_disk_write_seconds",
    "flash_waiting_us": "flash_waiting_seconds",
    "flash_silences": "flash_stalls",
    "flash_silent": "flash_unresponsive",
    "readers_cut": "slow_readers_disconnected",
    "requests_cut_short": "requests_partial",
    "strangers_dropped": "handshakes_dropped",
    "writers_cut": "slow_writers_disconnected",
}


def metric_name(statistic: str) -> str:
    """Returns the name under which a statistic of the native node is served."""
    return _METRIC_OF_STATISTIC.get(statistic, statistic.replace("remote_", "rdma_"))


class DataNodeCollector(Collector):
    """Reads the native node's statistics and the workers' status at each scrape."""

    def __init__(
        self,
        stats: Callable[[], Mapping[str, Any]],
        workers: Callable[[], Sequence[JobStatus]],
        membership: Callable[[], Mapping[str, float]],
        tenant_names: Callable[[], Mapping[int, str]] = dict,
    ) -> None:
        self._tenant_names = tenant_names
        self._stats = stats
        self._workers = workers
        self._membership = membership

    def collect(self) -> Iterable[Family]:
        stats = {
            metric_name(name): value / 1e6 if name.endswith("_us") else value
            for name, value in self._stats().items()
        }
        values = {**stats, **self._membership(), **_worker_values(self._workers())}
        values["tenant_used_bytes"] = {
            (str(tenant),): used_bytes for tenant, used_bytes in stats["tenants"].items()
        }
        values["request_duration_seconds"] = {
            (request,): _buckets(counts)
            for request, counts in stats["latency_us_log2"].items()
            if any(counts)
        }
        values |= _tenant_values(stats.get("tenant_traffic", {}), self._tenant_names())
        return families(PREFIX, METRICS, values)


def _tenant_values(
    traffic: Mapping[int, Mapping[str, Any]], names: Mapping[int, str]
) -> dict[str, dict[tuple[str], Any]]:
    values: dict[str, dict[tuple[str], Any]] = defaultdict(dict)
    named = traffic.keys() & names.keys()
    for number in heapq.nlargest(TENANTS_MAX, named, key=lambda it: traffic[it]["requests"]):
        counters, labels = traffic[number], (names[number],)
        for key in _TENANT_COUNTERS:
            values[f"tenant_{key}"][labels] = counters.get(key, 0)
        for kind in ("read", "write"):
            if any(counts := counters.get(f"{kind}_latency_us_log2", ())):
                values[f"tenant_{kind}_seconds"][labels] = _buckets(counts)
    return values


def _buckets(counts: Sequence[int]) -> Histogram:
    """Converts log2 latency counts to a histogram. Bucket i ends at 2^(i+1) microseconds, and the
    last bucket has no upper bound."""
    bounds = [str(2**exponent / 1e6) for exponent in range(1, len(counts))]
    return Histogram(list(zip([*bounds, "+Inf"], accumulate(counts), strict=True)))


def _worker_values(statuses: Sequence[JobStatus]) -> dict[str, dict[tuple[str, ...], int]]:
    values: dict[str, dict[tuple[str, ...], int]] = defaultdict(dict)
    for status in statuses:
        for state in (it for it in JobState if it is not JobState.STANDBY):
            values["worker_state"][status.name, state.value] = status.state is state
        values["worker_errors"][(status.name,)] = status.errors
        for key, value in status.figures.items():
            values["worker_figure"][status.name, key] = value
            if key in WORKER_METRICS:
                values[WORKER_METRICS[key].name][(status.name,)] = value
    return values
