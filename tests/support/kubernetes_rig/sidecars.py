"""Stand-ins for the CSI sidecars: `sidecars.py NAME ARGUMENTS`, in an image with Holdfast.

They run in the chart's pods with its arguments and its service account. They poll instead of
watching, and elect no leader. The snapshotter also does the work of Kubernetes' snapshot
controller, and keeps the handle in the VolumeSnapshot's status.
"""

import argparse
import re
import signal
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPSConnection
from pathlib import Path

import grpc
from api import TIMEOUT_S, Api
from google.protobuf.message_factory import GetMessageClass

from holdfast_proto import csi_pb2 as pb

_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_VOLUMES, _CLAIMS = "/api/v1/persistentvolumes", "/api/v1/persistentvolumeclaims"
_SNAPSHOTS = "/apis/snapshot.storage.k8s.io/v1"
_MODES = {
    "ReadWriteOnce": "SINGLE_NODE_WRITER",
    "ReadOnlyMany": "MULTI_NODE_READER_ONLY",
    "ReadWriteMany": "MULTI_NODE_MULTI_WRITER",
}
_UNITS = ("", "Ki", "Mi", "Gi", "Ti")


def _bytes(quantity: str) -> int:
    number, unit = re.fullmatch(r"(\d+)(\D*)", quantity).groups()
    return int(number) << 10 * _UNITS.index(unit)


def _claim_path(namespace: str, name: str) -> str:
    return f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"


def _call(channel: grpc.Channel, service: str, name: str, /, **fields):
    method = pb.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    request = GetMessageClass(method.input_type)(**fields).SerializeToString()
    call = channel.unary_unary(f"/csi.v1.{service}/{name}")
    reply = call(request, TIMEOUT_S, wait_for_ready=True)
    return GetMessageClass(method.output_type).FromString(reply)


class Controller:
    """Each sidecar is a method that makes one pass over its objects."""

    def __init__(self, channel: grpc.Channel, driver: str):
        tls = ssl.create_default_context(cafile=_ACCOUNT / "ca.crt")
        self._api = Api(
            lambda: HTTPSConnection("kubernetes.default.svc", timeout=TIMEOUT_S, context=tls),
            (_ACCOUNT / "token").read_text(),
        )
        self._csi, self._driver = partial(_call, channel, "Controller"), driver

    def provisioner(self) -> None:
        volumes = {it["metadata"]["name"]: it for it in self._api.items(_VOLUMES)}
        for claim in self._api.items(_CLAIMS):
            notes = claim["metadata"].get("annotations", {})
            name = f"pvc-{claim['metadata']['uid']}"
            is_ours = notes.get("volume.kubernetes.io/storage-provisioner") == self._driver
            if is_ours and name not in volumes and "volumeName" not in claim["spec"]:
                self._provision(name, claim)
        for name, volume in volumes.items():
            spec, is_released = volume["spec"], volume["status"]["phase"] == "Released"
            if is_released and spec["persistentVolumeReclaimPolicy"] == "Delete":
                self._csi("DeleteVolume", id=spec["csi"]["volumeHandle"])
                self._api.request(f"{_VOLUMES}/{name}", "DELETE")

    def resizer(self) -> None:
        for claim in self._api.items(_CLAIMS):
            size = claim["spec"]["resources"]["requests"]["storage"]
            if _bytes(size) > _bytes(claim["status"].get("capacity", {}).get("storage", size)):
                path = _claim_path(claim["metadata"]["namespace"], claim["metadata"]["name"])
                granted = self._csi(
                    "ControllerExpandVolume",
                    volume_id=self._handle(path),
                    capacity_range={"required_bytes": _bytes(size)},
                ).capacity_bytes
                grown = {"capacity": {"storage": str(granted)}}
                volume = f"{_VOLUMES}/{claim['spec']['volumeName']}"
                self._api.request(volume, "PATCH", {"spec": grown})
                self._api.request(f"{path}/status", "PATCH", {"status": grown})

    def snapshotter(self) -> None:
        for it in self._api.items(f"{_SNAPSHOTS}/volumesnapshots"):
            if "status" not in it:
                namespace, name, uid = map(it["metadata"].get, ("namespace", "name", "uid"))
                claim = _claim_path(namespace, it["spec"]["source"]["persistentVolumeClaimName"])
                made = self._csi(
                    "CreateSnapshot", name=f"snapshot-{uid}", source_volume_id=self._handle(claim)
                ).snapshot
                status = {"readyToUse": made.ready_to_use, "snapshotHandle": made.snapshot_id}
                path = f"{_SNAPSHOTS}/namespaces/{namespace}/volumesnapshots/{name}"
                self._api.request(path, "PATCH", {"status": status})

    def _provision(self, name: str, claim: dict) -> None:
        metadata, spec = claim["metadata"], claim["spec"]
        classes = "/apis/storage.k8s.io/v1/storageclasses"
        kind = self._api.request(f"{classes}/{spec['storageClassName']}")
        options = kind.get("mountOptions", [])
        made = self._csi(
            "CreateVolume",
            name=name,
            capacity_range={"required_bytes": _bytes(spec["resources"]["requests"]["storage"])},
            volume_capabilities=[
                {"mount": {"mount_flags": options}, "access_mode": {"mode": _MODES[it]}}
                for it in spec["accessModes"]
            ],
            parameters=kind.get("parameters"),
            volume_content_source=self._source(metadata["namespace"], spec.get("dataSource")),
        ).volume
        volume = {
            "accessModes": spec["accessModes"],
            "capacity": {"storage": str(made.capacity_bytes)},
            "claimRef": {it: metadata[it] for it in ("namespace", "name", "uid")},
            "csi": {"driver": self._driver, "volumeHandle": made.volume_id},
            "mountOptions": options,
            "persistentVolumeReclaimPolicy": kind["reclaimPolicy"],
            "storageClassName": spec["storageClassName"],
        }
        notes = {"pv.kubernetes.io/provisioned-by": self._driver}
        body = {"metadata": {"name": name, "annotations": notes}, "spec": volume}
        self._api.request(_VOLUMES, "POST", body)

    def _source(self, namespace: str, source: dict | None) -> dict | None:
        if source is None:
            return None
        if source["kind"] == "PersistentVolumeClaim":
            return {"volume": {"id": self._handle(_claim_path(namespace, source["name"]))}}
        path = f"{_SNAPSHOTS}/namespaces/{namespace}/volumesnapshots/{source['name']}"
        return {"snapshot": {"id": self._api.request(path)["status"]["snapshotHandle"]}}

    def _handle(self, claim_path: str) -> str:
        name = self._api.request(claim_path)["spec"]["volumeName"]
        return self._api.request(f"{_VOLUMES}/{name}")["spec"]["csi"]["volumeHandle"]


def register(driver: str, endpoint: str) -> None:
    """Serves the two calls of the kubelet's pluginregistration.Registration."""
    fields = enumerate(("CSIPlugin", driver, endpoint, "1.0.0"), 1)  # Each is below 128 bytes.
    info = b"".join(bytes([number << 3 | 2, len(it)]) + it.encode() for number, it in fields)
    methods = {
        "GetInfo": grpc.unary_unary_rpc_method_handler(lambda *_: info),
        "NotifyRegistrationStatus": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
    }
    service = grpc.method_handlers_generic_handler("pluginregistration.Registration", methods)
    server = grpc.server(ThreadPoolExecutor(1), [service])
    server.add_insecure_port(f"unix:/registration/{driver}-reg.sock")
    server.start()
    try:
        server.wait_for_termination()
    finally:
        server.stop(None).wait(TIMEOUT_S)  # This removes the socket.


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    parser = argparse.ArgumentParser()
    parser.add_argument("name")
    parser.add_argument("--csi-address")
    parser.add_argument("--kubelet-registration-path")
    options, _ = parser.parse_known_args()
    channel = grpc.insecure_channel(f"unix:{options.csi_address}")
    driver = _call(channel, "Identity", "GetPluginInfo").name
    if options.name == "registrar":
        register(driver, options.kubelet_registration_path)
        return
    make_pass = getattr(Controller(channel, driver), options.name)
    while not threading.Event().wait(1):
        try:
            make_pass()
        except (OSError, KeyError, grpc.RpcError) as error:  # A source may not be ready yet.
            print(repr(error), flush=True)


if __name__ == "__main__":
    main()
