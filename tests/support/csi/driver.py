"""Runs the driver's processes with the chart's arguments, and calls them as Kubernetes would."""

import functools
import os
import signal
import subprocess
import sys
import uuid
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import pytest
import yaml
from google.protobuf.message_factory import GetMessageClass

from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import csi_pb2 as pb
from ops.programs import find
from tests.support.source_files import ROOT

CHART = ROOT / "ops/helm/holdfast/charts/csi"
WAIT_S = 120
MIB = 1 << 20
CONTAINER = ("--pid", "--fork", "--kill-child")
"""Options of `unshare`. As in a container, the first process takes all others with it."""
_METHODS = {
    method.name: method
    for service in pb.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def capability(*options, mode="MULTI_NODE_MULTI_WRITER", group=""):
    mount = {"mount_flags": options, "volume_mount_group": group}
    return {"mount": mount, "access_mode": {"mode": mode}}


@contextmanager
def refused(status, words=""):
    with pytest.raises(grpc.RpcError) as raised:
        yield
    assert raised.value.code().name == status, raised.value.details()
    assert words in raised.value.details()


def fails_with(number):
    return pytest.raises(OSError, match=os.strerror(number))


def children_of(pid):
    """Reads every process's status, because not every kernel lists a process's children."""
    found = []
    for status in Path("/proc").glob("[0-9]*/status"):
        try:
            if f"\nPPid:\t{pid}\n" in status.read_text(errors="replace"):
                found.append(int(status.parent.name))
        except OSError:
            continue
    return found


@functools.cache
def _arguments(address, tenant):
    values = yaml.safe_dump({"enabled": True, "address": address, "tenant": tenant})
    command = [find("helm"), "template", CHART, "--values=-"]
    rendered = subprocess.check_output(command, input=values, text=True, timeout=WAIT_S)
    workloads = [it for it in yaml.safe_load_all(rendered) if it["apiVersion"] == "apps/v1"]
    containers = [it["spec"]["template"]["spec"]["containers"][0] for it in workloads]
    return {it["name"]: it["args"] for it in containers}


class Role:
    """One process. Its attributes are the methods of CSI, which take a request's fields."""

    def __init__(self, name, cluster, folder, *options):
        self.socket = folder / ("mounter.sock" if name == "mounter" else "csi.sock")
        self.log = folder / f"{name}-{uuid.uuid4().hex[:8]}.log"
        (folder / "key").write_text(cluster.key)
        self.command = [sys.executable, "-m", "holdfast"] + [
            it.replace("=/csi/", f"={folder}/")
            .replace("/etc/holdfast/secrets", str(folder))
            .replace("=/tmp/ready", f"={folder}/ready")
            .replace("$(NODE_NAME)", "gpu-1")
            for it in _arguments(cluster.address, cluster.tenant)[name]
            if not it.startswith("--ca-cert")  # Metadata nodes on loopback have no TLS.
        ]
        self.command += options
        self._wrapper = [] if name == "controller" else ["unshare", *CONTAINER]

    def start(self):
        def starts():
            return self.log.read_text().count('"event": "serving"')

        with self.log.open("a") as log:
            before = starts()
            self._child = subprocess.Popen([*self._wrapper, *self.command], stderr=log)
        wait_for("the start", lambda: self._child.poll() is not None or starts() > before, WAIT_S)
        assert self._child.poll() is None, self.log.read_text()
        (self.pid,) = children_of(self._child.pid) if self._wrapper else [self._child.pid]

    def stop(self, number=signal.SIGKILL):
        if self._child.poll() is None:
            # `unshare` outlives its child for a moment, and then reports the child's exit status.
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)
        return self.wait()

    def wait(self):
        return self._child.wait(WAIT_S)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *exc_info):
        self.stop()

    def __getattr__(self, name):
        if name not in _METHODS:
            raise AttributeError(name)
        return functools.partial(self._call, _METHODS[name])

    def _call(self, method, **fields):
        request = GetMessageClass(method.input_type)(**fields).SerializeToString()
        fresh = [("grpc.use_local_subchannel_pool", 1)]
        with grpc.insecure_channel(f"unix:{self.socket}", fresh) as channel:
            call = channel.unary_unary(f"/csi.v1.{method.containing_service.name}/{method.name}")
            return GetMessageClass(method.output_type).FromString(call(request, timeout=WAIT_S))

    def claim(self, size=MIB, **fields):
        usual = {"name": f"pvc-{uuid.uuid4()}", "volume_capabilities": [capability()]}
        usual["capacity_range"] = {"required_bytes": size}
        return self.CreateVolume(**usual | fields).volume.volume_id

    def snapshot(self, volume_id, name=None):
        name = name or f"snapshot-{uuid.uuid4()}"
        return self.CreateSnapshot(name=name, source_volume_id=volume_id).snapshot

    def publish(self, volume_id, path, *options, **fields):
        fields = {"volume_capability": capability(*options)} | fields
        self.NodePublishVolume(volume_id=volume_id, target_path=str(path), **fields)

    def unpublish(self, volume_id, path):
        self.NodeUnpublishVolume(volume_id=volume_id, path=str(path))
