"""Builds the native node from the configuration."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from holdfast_datanode.config import MIB, DataNodeConfig
from holdfast_datanode.host.machine_limits import ServingLimits
from holdfast_datanode.identity import Identity
from holdfast_kvstore.settings.addresses import split_address
from holdfast_native import Node

if TYPE_CHECKING:
    from holdfast_native import EncryptionKey


def native_node(
    config: DataNodeConfig,
    identity: Identity,
    incarnation: int,
    *,
    limits: ServingLimits,
    flash_failed_file: Path,
    known_spaces: Sequence[int] = (),
    master_keys: Sequence[EncryptionKey] = (),
) -> Node:
    """Builds the native node, which does not serve yet.

    The node creates `flash_failed_file` when its flash fails, and distrusts the flash if that file
    exists. Raises NodeError if memory is short, or the flash is unusable or another node's.
    """
    serving, flash = config.serving, config.flash
    encryption: dict[str, Any] = {"flash_master_keys": master_keys} if master_keys else {}
    node = Node(
        cluster=identity.cluster_id,
        node=identity.node,
        incarnation=incarnation,
        arena_bytes=config.arena_bytes,
        extent_bytes=config.extent_mib * MIB,
        prefault=config.prefault,
        huge_pages=config.huge_pages,
        reactors=limits.reactors,
        spin_us=serving.spin_us,
        connections_max=limits.connections_max,
        grant_bytes_max=serving.grant_mib_max * MIB,
        tenant_bytes_in_flight_max=serving.tenant_mib_in_flight_max * MIB,
        pin_bytes_max=serving.pin_mib_max * MIB,
        idle_deadline_ms=serving.idle_deadline_ms,
        flash_path=flash.path,
        flash_bytes=flash.size_mib * MIB,
        flash_write_bytes_per_s=flash.write_mib_per_s * MIB,
        flash_durable_only=flash.durable_only,
        flash_durable_percent=flash.durable_percent,
        flash_distrusted=flash_failed_file.exists(),
        flash_failed_file=flash_failed_file,
        flash_known_spaces=known_spaces,
        rdma=config.offers_rdma,
        rdma_device=config.rdma.device,
        rdma_traffic_class=config.rdma.traffic_class,
        rdma_service_level=config.rdma.service_level,
        rdma_pairs_max=limits.rdma_pairs_max,
        rails=[split_address(rail) for rail in config.rails],
        fault_injection=config.fault_injection,
        **encryption,
    )
    if (qos := config.qos).model_dump(exclude_defaults=True):
        node.configure_qos(
            network_bytes_per_s=qos.network_mib_per_s * MIB,
            repair_weight=qos.repair_weight,
            short_turn_bytes=qos.short_turn_kib << 10,
            credit_bytes=qos.credit_mib * MIB,
            wait_percent_max=qos.wait_percent_max,
        )
    return node
