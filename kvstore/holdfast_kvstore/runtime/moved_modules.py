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
}
"""The modules that have moved from a package into a folder of it."""

MOVED = {
    "holdfast.cli": "holdfast_cli",
    "holdfast.gateways": "holdfast_gateways",
    "holdfast_kvstore.config_aliases": "holdfast_kvstore.settings.config_section",
    "holdfast_kvstore.config_size": "holdfast_kvstore.settings.config_file",
    "holdfast_kvstore.port_choice": "holdfast_kvstore.settings.config_section",
    "holdfast_kvstore.reconnect": "holdfast_kvstore.metadata.channels",
    "holdfast_kvstore.data_health": "holdfast_kvstore.cluster.survival",
    "holdfast_kvstore.refusal_lines": "holdfast_kvstore.runtime.logs",
    "holdfast_datanode.workers.worker": "holdfast_kvstore.runtime.jobs",
    "holdfast_datanode.workers.worker_thread": "holdfast_kvstore.runtime.jobs",
    "holdfast_datanode.log": "holdfast_kvstore.runtime.logs",
    "holdfast_metanode.controller.lease_expiry": "holdfast_metanode.controller.sites",
    "holdfast_metanode.controller.site_heartbeat": "holdfast_metanode.controller.sites",
    "holdfast_metanode.controller.two_homes": "holdfast_metanode.controller.sites",
    "holdfast_metanode.logs": "holdfast_kvstore.runtime.logs",
    "holdfast_gateways._server": "holdfast_gateways.runtime",
    "holdfast_gateways.runtime.http": "holdfast_kvstore.runtime.http",
    "holdfast_gateways.runtime.sockets": "holdfast_kvstore.runtime.sockets",
    "holdfast_gateways.runtime.tables": "holdfast_gateways.tables",
    "holdfast_gateways.runtime.maintainer": "holdfast_gateways.tables.maintainer",
    "holdfast_gateways.sql.announcer": "holdfast_gateways.runtime.announcer",
} | {
    f"{group.rpartition('.')[0]}.{name}": f"{group}.{name}"
    for group, names in _GROUPS.items()
    for name in names.split()
}
"""The new name for each old one. The modules of a package move with it."""


def current_name(name: str) -> str:
    """Returns the name that a module has in this release."""
    package, _, last = name.rpartition(".")
    name = f"{current_name(package)}.{last}" if package else name
    return MOVED.get(name, name)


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


# It comes first, or the path finder would load a moved package's modules a second time.
sys.meta_path.insert(0, _Aliases())
