"""Keeps the import paths of earlier releases working, for modules that have moved since."""

from __future__ import annotations

import importlib
import importlib.util
import sys
from importlib.abc import InspectLoader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType

_GROUPS = {
    "holdfast_kvstore.cluster": "cluster_map map_codec map_delta native_map redundancy survival "
    "spaces sites",
    "holdfast_kvstore.security": "audit bearer master_keys reloading secret tickets tls_files",
    "holdfast_kvstore.settings": "addresses config_faults config_file config_section units",
    "holdfast_kvstore.runtime": "memory_room metrics metrics_server randomness request_metrics",
    "holdfast_kvstore.sql": "flight sql_values",
    "holdfast_cli.commands.running": "up local env init daemons completion",
    "holdfast_cli.commands.cluster": "status top doctor scan validate node drain member backup "
    "clock admin_token",
    "holdfast_cli.commands.tenants": "tenant key audit",
    "holdfast_cli.commands.volumes": "volume volume_sites files copy mount",
    "holdfast_cli.commands.blocks": "kv stored_file space bench bench_gpu",
    "holdfast_cli.commands.streams": "topic trigger function",
    "holdfast_cli.commands.sites": "site policy",
    "holdfast_metanode.services.calls": "admission callers file_audit key_uses refusals",
    "holdfast_metanode.services.tenants": "audit derived_keys gateway namespace new_space "
    "placement_wait streams tenancy triggers",
    "holdfast_metanode.services.operators": "activity admin backups node_checks node_info",
    "holdfast_metanode.services.nodes": "clocks membership raft",
    "holdfast.engines._core": "counters parts settings",
    "holdfast.engines._identity": "fingerprint weights",
    "holdfast.engines.vllm.gpu": "device_memory",
    "holdfast.engines.vllm.scheduler": "groups holds record save_planner scheduler_side",
    "holdfast.engines.vllm.worker": "kv_memory tensors worker_side",
    "holdfast.engines.vllm.model": "layout",
    "holdfast_datanode.cluster": "catch_up load membership",
    "holdfast_datanode.host": "machine_limits readiness",
    "holdfast_metanode.auth": "api_keys",
    "holdfast_metanode.commands.tenants": "delete_tenant",
    "holdfast_metanode.commands.nodes": "join_node remove_node",
    "holdfast_metanode.cluster": "membership recovery",
    "holdfast_metanode.state.topology": "moving",
}
"""The modules that have moved from a package into a folder of it."""
_MERGED = {
    "holdfast.engines.lmcache.batch": "completion_queue",
    "holdfast.engines.lmcache.dispatcher": "call",
    "holdfast.engines.lmcache.shard_shapes": "hash_start",
    "holdfast.engines.lmcache.span": "object_size pool",
    "holdfast.engines.sglang.backend": "hits weight_tracker",
    "holdfast.engines.sglang.patches": "weight_updates",
    "holdfast.engines.sglang.page_store": "host_pages speeds",
    "holdfast.engines.vllm.model.heads": "shard",
    "holdfast.engines.vllm.model.loaded_adapters": "adapter_pins",
    "holdfast.engines.vllm.scheduler.cost_model": "latency_estimator",
    "holdfast.engines.vllm.scheduler.holds": "known_keys",
    "holdfast.engines.vllm.scheduler.record": "lookup",
    "holdfast.engines.vllm.worker.kv_memory": "pages pieces",
    "holdfast.engines.vllm.worker.retried": "deferred",
    "holdfast.engines.vllm_tier.rows": "identity",
    "holdfast.local_cluster.daemon_configs": "durable_flash gateways",
    "holdfast.local_cluster.security": "certificates",
    "holdfast_cli.checks.cluster": "capacity problems redundancy",
    "holdfast_cli.checks.devices": "clock fuse gpu",
    "holdfast_cli.deploy.generate": "kubernetes",
    "holdfast_cli.deploy.hosts": "gateway_options",
    "holdfast_cli.files.store": "urls",
    "holdfast_cli.files.transfer": "failures",
    "holdfast_cli.options": "global_options",
    "holdfast_cli.output.console": "fitting_table streaming",
    "holdfast_cli.output.nodes": "node_health",
    "holdfast_cli.output_file": "key_file",
    "holdfast_cli.validation.measurement": "outliers",
    "holdfast_datanode.cluster.assignment": "backfill_source",
    "holdfast_datanode.cluster.membership_client": "peer_tickets",
    "holdfast_datanode.cluster.traffic": "denials",
    "holdfast_datanode.cluster.view": "left_behind spaces",
    "holdfast_datanode.host.machine_limits": "rdma_report",
    "holdfast_datanode.host.readiness": "reservation",
    "holdfast_gateways.console.api.cluster": "sites",
    "holdfast_gateways.fuse.calls": "resolver",
    "holdfast_gateways.fuse.pins": "retries",
    "holdfast_gateways.fuse.resets": "change_feed",
    "holdfast_gateways.grpc.messages": "call",
    "holdfast_gateways.iceberg.operations": "vending",
    "holdfast_gateways.kafka.batch_order": "failed_batches",
    "holdfast_gateways.kafka.connection": "stream",
    "holdfast_gateways.kafka.daemon": "config",
    "holdfast_gateways.kafka.session": "flusher",
    "holdfast_gateways.sql.sources.source": "inferred",
    "holdfast_gateways.sql.worker.flight": "tickets",
    "holdfast_kvstore.cluster.map_codec": "map_delta",
    "holdfast_kvstore.streams.records": "compression",
    "holdfast_metanode.cluster.notifiers": "append_notifier watch_notifier",
    "holdfast_metanode.commands.audit.logs": "append_audit set_audit_retention",
    "holdfast_metanode.commands.cluster.cluster_record": "bootstrap_cluster raise_level "
    "set_signing_key",
    "holdfast_metanode.commands.cluster.members": "forget_member register_member",
    "holdfast_metanode.commands.files.batch": "audit",
    "holdfast_metanode.commands.files.names": "link mkdir rename",
    "holdfast_metanode.commands.files.write": "set_attributes",
    "holdfast_metanode.commands.nodes.placement": "moves_done set_placement split_groups",
    "holdfast_metanode.commands.nodes.states": "drain_node set_node_state set_weight undrain_node",
    "holdfast_metanode.commands.spaces.manage": "create_space delete_space",
    "holdfast_metanode.commands.tenants.access_keys": "create_access_key revoke_access_key",
    "holdfast_metanode.commands.tenants.manage": "create_tenant revoke_old_keys rotate_key "
    "set_tenant_limit set_tenant_qos set_volume_quota",
    "holdfast_metanode.commands.topics.manage": "merge_segments",
    "holdfast_metanode.commands.triggers.manage_triggers": "publish_events",
    "holdfast_metanode.commands.volumes.manage": "create_volume update_volume",
    "holdfast_metanode.commands.volumes.snapshots": "clone_volume rollback_volume snapshot_volume",
    "holdfast_metanode.controller.placement_plan": "one_by_one",
    "holdfast_metanode.qos.scheduler": "operation_limit",
    "holdfast_metanode.raft.interfaces": "jobs",
    "holdfast_metanode.raft.peers": "peer_addresses",
    "holdfast_metanode.raft.queues": "inbox outbox write_groups",
    "holdfast_metanode.services.operators.node_info": "node_checks",
    "holdfast_metanode.services.sites.calls": "relay",
    "holdfast_metanode.services.sites.tenants": "replica_reads",
    "holdfast_metanode.services.sites.volume_calls": "admission",
    "holdfast_metanode.services.tenants.namespace": "derived_keys",
    "holdfast_metanode.services.tenants.new_space": "placement_wait",
    "holdfast_metanode.state.hot_records": "decoded_rows",
    "holdfast_metanode.state.namespace.catalog": "settings",
    "holdfast_metanode.state.namespace.layer_sweep": "hidden_rows",
    "holdfast_metanode.state.topology.moving": "ownership_history",
    "holdfast_metanode.state.topology.requirements": "durable_requirements shard_requirements",
    "holdfast_metanode.store.interface": "applied savepoint",
}
"""The modules that have become a part of another module of their package."""

MOVED = {
    "holdfast.cli": "holdfast_cli",
    "holdfast.gateways": "holdfast_gateways",
    "holdfast_cli.output.help_text": "holdfast_cli.command_table",
    "holdfast_cli.output.findings": "holdfast_cli.checks.finding",
    "holdfast_cli.context_file": "holdfast_cli.commands.running.up",
    "holdfast_kvstore.config_aliases": "holdfast_kvstore.settings.config_section",
    "holdfast_kvstore.config_size": "holdfast_kvstore.settings.config_file",
    "holdfast_kvstore.port_choice": "holdfast_kvstore.settings.config_section",
    "holdfast_kvstore.reconnect": "holdfast_kvstore.metadata.channels",
    "holdfast_kvstore.refusal_lines": "holdfast_kvstore.runtime.logs",
    "holdfast_datanode.workers.worker": "holdfast_kvstore.runtime.jobs",
    "holdfast_datanode.workers.worker_thread": "holdfast_kvstore.runtime.jobs",
    "holdfast_datanode.log": "holdfast_kvstore.runtime.logs",
    "holdfast_metanode.controller.lease_expiry": "holdfast_metanode.controller.sites",
    "holdfast_metanode.controller.merger": "holdfast_metanode.controller.topics.merger",
    "holdfast_metanode.controller.site_heartbeat": "holdfast_metanode.controller.sites",
    "holdfast_metanode.logs": "holdfast_kvstore.runtime.logs",
    "holdfast_gateways._server": "holdfast_gateways.runtime",
    "holdfast_gateways.runtime.http": "holdfast_kvstore.runtime.http",
    "holdfast_gateways.runtime.sockets": "holdfast_kvstore.runtime.sockets",
    "holdfast_gateways.runtime.tables": "holdfast_gateways.tables",
    "holdfast_gateways.sql.announcer": "holdfast_gateways.runtime.announcer",
    "holdfast_metanode.services.node_versions": "holdfast_metanode.services.tenants.new_space",
    "holdfast_cli.bench": "holdfast_cli.commands.blocks.bench",
    "holdfast_cli.completion": "holdfast_cli.commands.running.completion",
    "holdfast_cli.daemons": "holdfast_cli.commands.running.daemons",
    "holdfast_cli.doctor": "holdfast_cli.commands.cluster.doctor",
    "holdfast_cli.drain": "holdfast_cli.commands.cluster.drain",
    "holdfast_cli.fitting_table": "holdfast_cli.output.console",
    "holdfast_cli.help_text": "holdfast_cli.command_table",
    "holdfast_cli.kv": "holdfast_cli.commands.blocks.kv",
    "holdfast_cli.member": "holdfast_cli.commands.cluster.member",
    "holdfast_cli.node": "holdfast_cli.commands.cluster.node",
    "holdfast_cli.space": "holdfast_cli.commands.blocks.space",
    "holdfast_cli.stored_file": "holdfast_cli.commands.blocks.stored_file",
    "holdfast_cli.up": "holdfast_cli.commands.running.up",
    "holdfast_cli.validation.sigv4": "holdfast_gateways.runtime.checks",
    "holdfast.engines.checkpoint_settings": "holdfast.engines._core.settings",
    "holdfast.engines.host_cache_settings": "holdfast.engines._core.settings",
    "holdfast.engines.on_request": "holdfast.engines._core.versions",
    "holdfast.engines.vllm.adapters": "holdfast.engines.vllm.model.lora",
    "holdfast.engines.vllm.cuda_device": "holdfast._gpu.cuda_device",
    "holdfast.engines.vllm.gpu.crc_tables": "holdfast._gpu.crc_tables",
    "holdfast.engines.vllm.gpu.cuda_device": "holdfast._gpu.cuda_device",
    "holdfast.engines.vllm.gpu.staging": "holdfast._gpu.staging",
    "holdfast.engines.vllm.gpu.tiles": "holdfast._gpu.tiles",
    "holdfast.engines.vllm.known_keys": "holdfast.engines.vllm.scheduler.holds",
    "holdfast.engines.vllm.lookup": "holdfast.engines.vllm.scheduler.record",
    "holdfast.engines.vllm.model.adapter_loads": "holdfast.engines.vllm.patches",
    "holdfast.engines.vllm.model.weight_changes": "holdfast.engines.vllm.patches",
    "holdfast.engines.vllm.weight_changes": "holdfast.engines.vllm.patches",
    "holdfast.engines.vllm_tier.weight_orders": "holdfast.engines.vllm.patches",
    "holdfast.engines.vllm.pieces": "holdfast.engines.vllm.worker.kv_memory",
    "holdfast.engines.vllm.shard": "holdfast.engines.vllm.model.heads",
    "holdfast.engines.vllm.staging": "holdfast._gpu.staging",
    "holdfast.engines.vllm.sum_tables": "holdfast._gpu.crc_tables",
    "holdfast.engines.vllm.tiles": "holdfast._gpu.tiles",
    "holdfast_gateways.kafka.budget": "holdfast_gateways.runtime.call_slots",
    "holdfast_gateways.sql.syntax.casts": "holdfast_gateways.sql.rewriting.conversions",
    "holdfast_gateways.sql.syntax.corrections": "holdfast_gateways.sql.rewriting.conditions",
    "holdfast_gateways.sql.syntax.numbers": "holdfast_gateways.sql.rewriting.numbers",
    "holdfast_gateways.sql.worker.rewriting": "holdfast_gateways.sql.rewriting.statement",
    "holdfast_gateways.sql.worker.statements": "holdfast_gateways.sql.syntax.statements",
    "holdfast_datanode.left_behind": "holdfast_datanode.cluster.view",
    "holdfast_datanode.native_factory": "holdfast_datanode.native.factory",
    "holdfast_datanode.peer_tickets": "holdfast_datanode.cluster.membership_client",
    "holdfast_datanode.rdma_report": "holdfast_datanode.host.machine_limits",
    "holdfast_datanode.reservation": "holdfast_datanode.host.readiness",
    "holdfast_datanode.succession": "holdfast_datanode.cluster.assignment",
    "holdfast_metanode.controller.chunks": "holdfast_metanode.cluster.chunks",
    "holdfast_metanode.services.member_context": "holdfast_metanode.cluster.context",
    "holdfast_metanode.state.machine": "holdfast_metanode.commands.machine",
    "holdfast_metanode.store.seam": "holdfast_metanode.store.interface",
    "holdfast_metanode.commands.files.operations": "holdfast_kvstore.namespace.operations",
    "holdfast_metanode.commands.files.translation": "holdfast_kvstore.namespace.translation",
    "holdfast_metanode.state.namespace.entries": "holdfast_kvstore.namespace.entries",
    "holdfast_metanode.state.namespace.links": "holdfast_kvstore.namespace.links",
    "holdfast_metanode.state.namespace.objects": "holdfast_kvstore.namespace.objects",
    "holdfast_metanode.state.namespace.tree": "holdfast_kvstore.namespace.tree",
} | {
    f"{group.rpartition('.')[0]}.{name}": f"{group}.{name}"
    for group, names in _GROUPS.items()
    for name in names.split()
}
"""Maps each old module name to its new one. An entry for a package also covers its modules."""
MOVED |= {
    f"{module.rpartition('.')[0]}.{name}": module
    for module, names in _MERGED.items()
    for name in names.split()
}


def current_name(name: str) -> str:
    """Returns the name that a module has in this release."""
    package, _, last = name.rpartition(".")
    name = f"{current_name(package)}.{last}" if package else name
    return current_name(MOVED[name]) if name in MOVED else name


class _Aliases(MetaPathFinder, InspectLoader):
    """Makes an old name refer to the same module object as the new name."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if not name.startswith("holdfast") or (current := current_name(name)) == name:
            return None
        if (spec := importlib.util.find_spec(current)) is None:
            return None
        return ModuleSpec(name, self, is_package=spec.submodule_search_locations is not None)

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(current_name(module.__name__))

    def get_source(self, name: str) -> str:
        """Returns the program that `python -m` runs for an old name."""
        return f"import runpy; runpy.run_module({current_name(name)!r}, run_name='__main__')"


# This finder must be first, or the path finder would load a moved package's modules a second time.
sys.meta_path.insert(0, _Aliases())
