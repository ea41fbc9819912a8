"""The Prometheus metrics of a metadata node: their declarations, and their collector."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice

from prometheus_client.metrics_core import Metric as Family
from prometheus_client.registry import Collector

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.runtime.metrics import Metric, families
from holdfast_kvstore.runtime.metrics_server import is_private
from holdfast_kvstore.runtime.request_metrics import RequestMetrics
from holdfast_kvstore.security.reloading import Reloading
from holdfast_kvstore.security.tls_files import expiry_s
from holdfast_metanode import cache_metrics, usage_metrics
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.raft.channels import TlsFiles
from holdfast_metanode.services.cache_reports import CacheReports
from holdfast_metanode.services.hit_rates import hit_rates
from holdfast_metanode.services.operators.node_info import member_statuses
from holdfast_metanode.services.survivals import Survivals
from holdfast_metanode.state.namespace.slice_copies import find_reencoding, queued_owners
from holdfast_metanode.state.namespace.slices import due_slices
from holdfast_metanode.state.topology.moving import groups_to_move
from holdfast_metanode.state.view import StateView
from holdfast_proto import meta_pb2 as meta

PREFIX = "holdfast_metanode_"
METRICS = (
    Metric("leader_known", "gauge", "1 while this member knows a leader"),
    Metric("is_leader", "gauge", "1 while this member is the leader"),
    Metric("term", "gauge", "The current Raft term"),
    Metric("committed_index", "gauge", "Newest log entry that is known to be committed"),
    Metric("applied_index", "gauge", "Newest log entry that this member has applied"),
    Metric(
        "member_reachable",
        "gauge",
        "1 if the member responded to the leader recently",
        labels=("id",),
    ),
    Metric(
        "member_lag_entries", "gauge", "Committed entries that the member lacks", labels=("id",)
    ),
    Metric("disk_free_bytes", "gauge", "Free space on the file system of member.data"),
    Metric("state_bytes", "gauge", "Size of the metadata state"),
    Metric("state_bytes_max", "gauge", "The configured raft.state_bytes_max"),
    Metric("data_nodes", "gauge", "Data nodes by state", labels=("state",)),
    Metric("certificate_days_left", "gauge", "Days until tls.certificate expires"),
    Metric(
        "entries_applied",
        "counter",
        "Log entries whose commands this member has `run`, or whose rows it has `copied`",
        labels=("way",),
    ),
    Metric("rows_refused", "counter", "Times that the leader's rows did not fit this state"),
    Metric("log_syncs", "counter", "Syncs of the Raft log"),
    Metric("problem", "gauge", "1 while `status` shows a problem of this check", labels=("check",)),
    Metric(
        "ailment",
        "gauge",
        "1 for each node, gateway or site that a check finds ailing, up to 100 for each check",
        labels=("check", "subject", "cause"),
    ),
    # Requests
    Metric(
        "requests",
        "counter",
        "Finished unary calls, with the code `ok` or that of the error",
        labels=("method", "code"),
    ),
    Metric("request_duration_seconds", "histogram", "Their duration", labels=("method",)),
    # Fault tolerance
    Metric(
        "host_failures_promised",
        "gauge",
        "Host failures that the redundancy promises to survive",
        labels=("redundancy",),
    ),
    Metric(
        "host_failures_tolerated",
        "gauge",
        "Further hosts that may fail now",
        labels=("redundancy",),
    ),
    Metric(
        "groups_unreadable",
        "gauge",
        "Groups with too few owners up to read",
        labels=("redundancy",),
    ),
    Metric("groups_to_move", "gauge", "Groups that wait for rebalancing, counted on each node"),
    Metric(
        "cache_hit_ratio", "gauge", "The hit rate of all tenants in about the last hour, or NaN"
    ),
    # Garbage collection
    Metric("gc_steps", "counter", "Raft commands that the garbage collector proposed"),
    Metric("gc_failures", "counter", "Steps that failed and will be repeated"),
    Metric("gc_slices_deleted", "counter", "Unreferenced slices whose chunks were deleted"),
    Metric("gc_slices_postponed", "counter", "Slices put off because a data node did not respond"),
    Metric("gc_slices_due", "gauge", "Slices past their grace period, counted up to 100,000"),
    Metric("reencoded_bytes", "counter", "Bytes that were copied to another redundancy"),
    Metric("reencodings", "gauge", "Volumes and topics whose redundancy is being changed"),
    Metric("reencodings_stalled", "gauge", "Those of them whose last attempt left data behind"),
    Metric("reencoding_pending_bytes", "gauge", "Bytes that they are known to have left to copy"),
    Metric(
        "topic_merges", "counter", "Runs of small segments of topics that were rewritten as one"
    ),
    Metric("topic_records_compacted", "counter", "Records that compaction has removed"),
    Metric("topic_compactions_postponed", "counter", "Passes of compaction that were cut short"),
    # Triggers
    Metric("trigger_events", "counter", "Events that this member has published as the leader"),
    Metric("trigger_failures", "counter", "Steps of triggers that failed, also of stopped ones"),
    *usage_metrics.METRICS,
    *cache_metrics.METRICS,
)
"""Every metric of a metadata node."""
_DAY_MS = 86_400_000
_DUE_COUNTED_MAX = 100_000


class MemberCollector(Collector):
    """Reads the member's status on the thread of the scrape, so that metrics are still served
    while the Raft host or the services hang."""

    def __init__(
        self,
        member: MemberContext,
        tls: Reloading[TlsFiles] | None,
        requests: RequestMetrics,
        garbage: Mapping[str, int],
    ) -> None:
        self._member = member
        self._requests = requests
        self._garbage = garbage
        self._survivals = Survivals()
        self._tls = tls

    def collect(self) -> Iterable[Family]:
        member = self._member
        role_status, commit = member.host.role_status, member.host.status.commit
        # Only the leader tracks the other members.
        peers = member_statuses(member) if role_status.leads else []
        disk = os.statvfs(member.config.member.data)
        with member.machine.view() as view:
            states = Counter(
                node.state for node in (view.map().nodes if view.bootstrapped() else ())
            )
            is_leading = role_status.leads and view.bootstrapped()
            of_leader = self._leader_values(view) if is_leading else {}
        values: dict[str, object] = {
            **of_leader,
            **self._garbage,
            **self._requests.values(),
            "entries_applied": {(way,): it for way, it in member.host.applier.counts.items()},
            "rows_refused": member.host.applier.refused_deltas,
            "log_syncs": member.host.log_syncs,
            "problem": {(check,): it for check, it in member.problems.by_check().items()},
            "ailment": {
                (check, it.subject, it.cause): 1 for check, it in member.problems.ailments()
            },
            "leader_known": role_status.leader is not None,
            "is_leader": role_status.leads,
            "term": role_status.term,
            "committed_index": commit,
            "applied_index": role_status.applied,
            "member_reachable": {(str(peer.id),): peer.reachable for peer in peers},
            "member_lag_entries": {
                (str(peer.id),): max(0, commit - peer.match_index) for peer in peers
            },
            "disk_free_bytes": disk.f_bavail * disk.f_frsize,
            "state_bytes": member.store.used_bytes,
            "state_bytes_max": member.config.raft.state_bytes_max,
            "data_nodes": {(state.name.lower(),): states[state] for state in NodeState},
        }
        if self._tls is not None:
            left_ms = expiry_s(self._tls.current().certificate) * 1000 - member.clock.unix_ms()
            values["certificate_days_left"] = left_ms / _DAY_MS
        return families(PREFIX, METRICS, values)

    def _leader_values(self, view: StateView) -> dict[str, object]:
        member, cluster_map = self._member, view.map()
        heard = {
            node.id: last
            for node in cluster_map.nodes
            if node.is_asked and (last := member.detector.heard_from(node.id))
        }
        nodes = [meta.NodeInfo(id=node_id, load=each.load) for node_id, each in heard.items()]
        schemes = {(each.redundancy,): each for each in self._survivals.of(view, nodes)}
        due = due_slices(view.reader, member.clock.unix_ms())
        changes = (find_reencoding(view.reader, *name) for name in queued_owners(view.reader))
        running = [change for change in changes if change is not None]
        values: dict[str, object] = {
            "reencodings": len(running),
            "reencodings_stalled": sum(bool(change.problem) for change in running),
            "reencoding_pending_bytes": sum(change.pending_bytes for change in running),
            "host_failures_promised": {key: it.failures for key, it in schemes.items()},
            "host_failures_tolerated": {key: it.hosts_now for key, it in schemes.items()},
            "groups_unreadable": {key: it.groups_lost for key, it in schemes.items()},
            "groups_to_move": int(groups_to_move(cluster_map).sum()),
            "gc_slices_due": sum(1 for _ in islice(due, _DUE_COUNTED_MAX)),
            "cache_hit_ratio": hit_rates(member, view).get(None, float("nan")),
        }
        settings = member.config.metrics
        if settings.listen is not None and is_private(settings.listen, settings.token):
            usages = [each.usage for each in heard.values() if each.usage is not None]
            now_ms = member.clock.unix_ms()
            usage = usage_metrics.usage_values(view, usages, member.share_bytes(), now_ms)
            reports = CacheReports(member, usages)
            tenants, spaces = usage["tenant_memory_bytes"], usage["space_memory_bytes"]
            values |= usage | cache_metrics.cache_values(view, reports, tenants, spaces)
        return values
