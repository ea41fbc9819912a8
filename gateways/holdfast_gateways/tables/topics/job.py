"""A gateway's loop that claims the topics whose tables are due, and writes their new records."""

from __future__ import annotations

from functools import partial

import structlog

from holdfast.errors import FailedPrecondition, HoldfastError, NotFound
from holdfast_gateways.runtime.announcer import DEADLINE_S
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.tables.maintainer import Maintainer
from holdfast_gateways.tables.passes import Outcome, PassRunner, failure
from holdfast_gateways.tables.topics.registry import AllowedRegistries
from holdfast_gateways.tables.topics.writer import write_table
from holdfast_kvstore.objects.access import token_of
from holdfast_kvstore.runtime.jobs import Job
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_kvstore.runtime.request_metrics import OK
from holdfast_kvstore.streams.settings import table_path
from holdfast_proto import streams_pb2 as pb

_POLL_S = 0.5
_PASS_S_MAX = 120.0
_REFUSED_S = 10.0
"""The wait after the cluster has refused the token."""
_KEYS_MAX = 16_384
_SET_AGAIN = "set the topic's table again, with a valid key"
_KEY_ENDED = f"its key was revoked or has expired: {_SET_AGAIN}"
_SECRET_RETIRED = f"its key was made with a cluster secret that has been retired: {_SET_AGAIN}"
_TEXTS = {"problem": "reason", "error_example": "error_example", "activity": "activity"}
_LOG = structlog.get_logger("gateway")


class TopicTables(Job):
    """The job that writes topics' tables. Another gateway repeats a pass that a stop kills."""

    name = "write-topic-tables"

    def __init__(
        self, gateway: Gateway, maintainer: Maintainer, allowed: AllowedRegistries
    ) -> None:
        super().__init__()
        self._allowed = allowed
        self._client = gateway.connect_as_gateway(DEADLINE_S)
        self._metrics, self._maintainer, limits = gateway.metrics, maintainer, maintainer.limits
        write = partial(write_table, limits.memory_bytes)
        self._runner = PassRunner(write, gateway.upstream, limits.memory_bytes, _PASS_S_MAX)
        self._keys: LruCache[str, tuple[str, str]] = LruCache(_KEYS_MAX)
        """The tenant and secret of each key id. They are cached because each lookup is audited."""

    def work(self) -> float:
        """Runs one pass if a table is due. Returns the seconds to wait before the next call."""
        try:
            topic = self._client.claim_table()
        except HoldfastError as error:
            # Log nothing: the announcer already logs problems with the token or the cluster.
            return _POLL_S if error.retryable else _REFUSED_S
        if topic is None:
            return _POLL_S
        key_id = topic.table_progress.access_key
        outcome = self._pass(topic, key_id)
        report = pb.TableReport(topic=topic.id, access_key=key_id)
        if not self.is_stopping:
            self._metrics.observe("write_topic_table", outcome.get("error", OK), None)
            report.offsets.extend(outcome.get("offsets", ()))
            for name, key in _TEXTS.items():
                setattr(report, name, outcome.get(key, "").encode(errors="replace").decode())
            report.reparsed_at_ms = outcome.get("reparsed_at_ms") or 0
            if outcome.get("error_rows") is not None:
                report.error_rows = outcome["error_rows"]
            if report.problem and report.problem != topic.table_progress.problem:
                _LOG.warning(
                    "cannot write a topic's table", topic=topic.name, reason=report.problem
                )
        self._client.report_table(report)
        return 0

    def finish(self) -> None:
        self._runner.close()

    def _pass(self, topic: pb.TopicRecord, key_id: str) -> Outcome:
        try:
            tenant, secret = self._keys.peek(key_id) or self._secret_of(key_id)
        except NotFound:
            return failure("Unauthenticated", _KEY_ENDED)
        except FailedPrecondition:
            return failure("Unauthenticated", _SECRET_RETIRED)
        self._keys.put(key_id, (tenant, secret))
        key = token_of(key_id, secret)
        progress = topic.table_progress
        access = self._allowed.access(tenant, topic.settings.table_schema_registry)
        claim = topic.name, key_id, progress.failures, progress.reparse_at_ms, access
        outcome = self._runner.run(tenant, key, claim, lambda: self.is_stopping)
        if outcome.get("error") == "Unauthenticated":
            self._keys.pop(key_id)  # Later passes then ask about it without an audited refusal.
            return failure("Unauthenticated", _KEY_ENDED)
        if outcome.get("rows") or "error" in outcome:  # A failure can leave orphaned files.
            self._maintainer.note(tenant, key, table_path(topic.settings.table))
        return outcome

    def _secret_of(self, key_id: str) -> tuple[str, str]:
        if not self._client.find_access_keys([key_id]):  # Unlike `secret_of`, this is not audited.
            raise NotFound(_KEY_ENDED)
        return self._client.secret_of(key_id)
