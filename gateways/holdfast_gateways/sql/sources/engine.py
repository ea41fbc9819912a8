"""Sets up DataFusion in a worker process. docs/decisions/0034-tables.md explains the settings."""

from __future__ import annotations

import os

import datafusion
import structlog
from datafusion import RuntimeEnvBuilder, SessionConfig, SessionContext

import holdfast_native
from holdfast_gateways.sql import worker_directories
from holdfast_gateways.sql.protocol import ATTEMPTS, QueryLimits
from holdfast_gateways.sql.sources.input_files import BUCKET, InputFiles
from holdfast_kvstore.runtime import private_directories
from holdfast_kvstore.runtime.lru import LruCache

_SETTINGS = {
    "execution.parquet.coerce_int96": "us",
    "execution.parquet.metadata_size_hint": str(64 << 10),
    "execution.skip_physical_aggregate_schema_check": "true",
    "sql_parser.enable_subquery_sort_elimination": "false",
    "sql_parser.recursion_limit": "10000",
    "optimizer.enable_aggregate_dynamic_filter_pushdown": "false",
    "optimizer.enable_window_limits": "false",
}
_SPILLING_SETTINGS = {
    "optimizer.prefer_hash_join": "false",
    "execution.target_partitions": "2",
    "execution.spill_compression": "lz4_frame",
    "execution.sort_spill_reservation_bytes": str(4 << 20),
    "sql_parser.map_string_types_to_utf8view": "false",
}
"""Settings for a session that spills. Only merge joins spill, and they need several partitions."""
_MERGED_FILES_MAX = 8
"""The most spill files merged at once, so that one sort leaves memory for another."""
_LOG = structlog.get_logger("gateway")


class Engine:
    """Makes sessions that can read only the files that a call has opened. A process has one."""

    def __init__(self, limits: QueryLimits) -> None:
        self.limits, self.can_spill = limits, limits.spill_bytes > 0
        self.chunks: LruCache[object, bytes] = LruCache(0)
        try:
            root = worker_directories.root_on_disk(limits.spill_directory)
            directory = private_directories.claim(root)
        except OSError as error:
            _LOG.warning("statements cannot spill to disk: check --spill-dir", reason=str(error))
            self.can_spill = False
            directory = private_directories.claim(private_directories.IN_MEMORY)
        self.files = InputFiles(directory / "input")
        (spill := directory / "spill").mkdir()
        # Choose the spill directory through TMPDIR. A session's own setting for it is reset when
        # its spill limit is set.
        os.environ["TMPDIR"] = str(spill)
        # A tenant's text index could otherwise make Lance load a dictionary of this host.
        os.environ["LANCE_LANGUAGE_MODEL_HOME"] = os.devnull
        holdfast_native.intercept_engine_files(
            datafusion._internal.__file__, str(directory), self.files.read, limits.spill_bytes
        )

    def begin(self, attempt: int) -> None:
        """Sizes the chunk cache for a call. A retry, which is short of memory, gets a small one."""
        self.chunks.capacity = int(self.limits.memory_bytes * ATTEMPTS[attempt].cache_part)

    def session(self, config: SessionConfig | None = None, attempt: int = 0) -> SessionContext:
        """Returns a session for an attempt. The first attempt runs in memory; retries can spill."""
        config = (config or SessionConfig()).with_batch_size(ATTEMPTS[attempt].batch_rows)
        spills = attempt > 0 and self.can_spill
        for name, value in (_SETTINGS | _SPILLING_SETTINGS if spills else _SETTINGS).items():
            config = config.set(f"datafusion.{name}", value)
        if ATTEMPTS[attempt].sorts_in_place:
            config = config.set("datafusion.execution.sort_in_place_threshold_bytes", str(1 << 30))
        pool_bytes = int(self.limits.memory_bytes * ATTEMPTS[attempt].pool_part)
        runtime = RuntimeEnvBuilder()
        if spills:
            context = SessionContext(config, runtime.with_fair_spill_pool(pool_bytes))
            context.sql(f"SET datafusion.runtime.max_spill_merge_fan_in = {_MERGED_FILES_MAX}")
        else:
            runtime = runtime.with_disk_manager_disabled().with_greedy_memory_pool(pool_bytes)
            context = SessionContext(config, runtime)
        context.deregister_object_store("file://")
        context.register_object_store("s3://", self.files.store, BUCKET)
        return context
