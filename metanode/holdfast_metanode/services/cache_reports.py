"""Responds to `ReadCacheReport`: a tenant's hit rates, and the current size of its KV cache."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.usage import usage_loads
from holdfast_metanode.state.prompts import hit_rate_of, recent_prompts
from holdfast_metanode.state.tables import prompts_key
from holdfast_metanode.state.view import StateView
from holdfast_proto import cache_pb2 as pb
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.command_pb2 import TenantRecord

_UINT64_MAX = 2**64 - 1


def read_cache_report(member: MemberContext, tenant: TenantRecord) -> pb.CacheReport:
    """Returns the report of one tenant. Raises NotLeader, and Unavailable for a new leader."""
    member.require_leader()
    now_ms = member.clock.monotonic_ms()
    with member.machine.view() as view:
        if awaited := member.detector.awaited(view.map(), now_ms):
            raise Unavailable(
                f"node {awaited[0].id} has not reported its cache to the leader yet: try again in "
                "a moment"
            )
        loads = list(usage_loads(member, view.map()))
        return CacheReports(member, loads).of(view, tenant)


class CacheReports:
    """Makes reports from one pass over `loads`, the last usage of each serving node."""

    def __init__(self, member: MemberContext, loads: Sequence[meta.NodeLoad]) -> None:
        self._statistics = member.cache
        self._now_s = member.clock.monotonic_ms() / 1000
        self._unix_ms = member.clock.unix_ms()
        self._sampled_s = member.cache.sampled_s(self._now_s)
        self._nodes = len(loads)
        self._free_bytes = sum(max(0, it.capacity_bytes - it.used_bytes) for it in loads)
        self._space_memory, self._space_flash = Counter[int](), Counter[int]()
        self._tenant_flash = Counter[int]()
        for load in loads:
            for space in load.spaces:
                self._space_memory[space.space_number] += space.memory_bytes
                self._space_flash[space.space_number] += space.flash_bytes
            for tenant in load.tenants:
                self._tenant_flash[tenant.tenant_number] += tenant.flash_bytes

    def of(self, view: StateView, tenant: TenantRecord) -> pb.CacheReport:
        specs = (SpaceSpec.decode(record.spec) for record in view.spaces_of(tenant.number))
        spaces = {spec.number: spec.name for spec in specs if not spec.is_durable}
        memory = sum(self._space_memory[number] for number in spaces)
        flash = sum(self._space_flash[number] for number in spaces)
        usable = max(memory, flash) + self._free_bytes
        # A cache on flash shares the quota with the tenant's durable blocks and files.
        durable = self._tenant_flash[tenant.number] - flash if flash else 0
        quota = max(0, tenant.limit_bytes * self._nodes - durable)
        is_quota = tenant.limit_bytes > 0 and quota <= usable
        report = self._statistics.report(tenant.number, quota if is_quota else usable, self._now_s)
        report.tenant, report.is_size_quota = tenant.name, is_quota
        report.sampled_s = self._sampled_s
        self._add_prompts(report.traffic, view, prompts_key(tenant.number))
        for number, name in spaces.items():
            traffic = self._statistics.space_traffic(tenant.number, number, self._now_s)
            self._add_prompts(traffic, view, prompts_key(tenant.number, number))
            report.spaces[name].CopyFrom(traffic)
        return report

    def _add_prompts(self, traffic: pb.CacheTraffic, view: StateView, key: bytes) -> None:
        counts = recent_prompts(view.reader, key, self._unix_ms)
        if (rate := hit_rate_of(counts)) is not None:
            traffic.hit_rate = rate
            traffic.prompt_blocks = min(round(counts.prompt_blocks), _UINT64_MAX)
            traffic.hit_blocks = min(round(counts.hit_blocks), _UINT64_MAX)
