"""Assembles each of the CSI driver's three processes, and runs it until it gets a signal."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import grpc

from holdfast import Cluster
from holdfast_gateways.csi.claims import Claims
from holdfast_gateways.csi.mount_keys import MountKeys
from holdfast_gateways.csi.mounter import Mounter
from holdfast_gateways.csi.node import Node
from holdfast_gateways.csi.server import (
    Methods,
    capabilities,
    identity_methods,
    lock_socket,
    serve,
    serving,
)
from holdfast_gateways.csi.snapshots import Snapshots
from holdfast_gateways.csi.succession import Succession
from holdfast_kvstore.runtime.jobs import Jobs
from holdfast_kvstore.runtime.logs import configure_logging
from holdfast_proto import csi_pb2 as pb
from holdfast_proto.csi_pb2_grpc import MounterStub

_CONTROLLER_FEATURES = {
    "CREATE_DELETE_VOLUME": 1,
    "CREATE_DELETE_SNAPSHOT": 5,
    "LIST_SNAPSHOTS": 6,
    "CLONE_VOLUME": 7,
    "EXPAND_VOLUME": 9,
}
_NODE_FEATURES = {"GET_VOLUME_STATS": 2, "VOLUME_MOUNT_GROUP": 6}
_REVOKE_INTERVAL_S, _RENEW_INTERVAL_S, _SCAN_INTERVAL_S, _STOP_S = 300.0, 1.0, 0.05, 5.0
_RECONNECT = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 500)]


def run_controller(cluster: Cluster, driver: str, socket: Path) -> None:
    """Serves the sidecars that provision, expand and snapshot claims."""
    configure_logging()
    lock_socket(socket)
    claims, snapshots = Claims(cluster, driver), Snapshots(cluster, driver)
    methods: Methods = {
        "ControllerGetCapabilities": lambda _: capabilities(*_CONTROLLER_FEATURES.values()),
        "CreateVolume": claims.create,
        "DeleteVolume": claims.delete,
        "ControllerExpandVolume": claims.expand,
        "ValidateVolumeCapabilities": claims.validate,
        "CreateSnapshot": snapshots.create,
        "DeleteSnapshot": snapshots.delete,
        "ListSnapshots": snapshots.list,
    }
    serve(socket, {"Identity": identity_methods(driver), "Controller": methods})


def run_node(cluster: Cluster, driver: str, socket: Path, name: str, mounter: Path) -> None:
    """Serves the kubelet of the node `name`. `mounter` is the path of the mounter's socket."""
    configure_logging()
    lock_socket(socket)
    keys, jobs = MountKeys(cluster, name, Path(f"{mounter}.id")), Jobs()
    with grpc.insecure_channel(f"unix:{mounter}", _RECONNECT) as channel:
        node = Node(cluster, keys, MounterStub(channel))
        methods: Methods = {
            "NodeGetCapabilities": lambda _: capabilities(*_NODE_FEATURES.values()),
            "NodeGetInfo": lambda _: pb.Reference(id=name),
            "NodePublishVolume": node.publish,
            "NodeUnpublishVolume": node.unpublish,
            "NodeGetVolumeStats": node.stats,
        }
        jobs.every("revoke-unused-keys", node.revoke_unused_keys, _REVOKE_INTERVAL_S)
        jobs.every("renew-mounts", node.renew_due, _RENEW_INTERVAL_S)
        try:
            serve(socket, {"Identity": identity_methods(driver), "Node": methods})
        finally:
            jobs.stop(_STOP_S)
            node.close()


def run_mounter(
    connection: Sequence[str], socket: Path, handover_s: float = 0.0, ready_file: Path | None = None
) -> None:
    """Runs the mounter, which starts and stops mounts for the node plugin.

    After a signal, a new mounter has `handover_s` to take the mounts over. The remaining mounts
    then commit their changes and exit. See `Succession`.
    """
    configure_logging()
    mounter = Mounter(connection, socket)
    succession = Succession(mounter, socket, handover_s, ready_file)
    methods: Methods = {
        "Mount": mounter.mount,
        "Unmount": mounter.unmount,
        "ListMounts": mounter.list,
    }
    succession.begin()
    while True:
        mounter.load()
        jobs = Jobs()
        jobs.every("scan-containers", mounter.scan_containers, _SCAN_INTERVAL_S)
        try:
            with serving(socket, {"Mounter": methods}):
                succession.wait_while_serving()
        finally:
            jobs.stop(_STOP_S)
        if not succession.stand_by():
            break
    mounter.close()
