"""What depends on the kernel, apart from RDMA. `make rig-oldest` runs it on Linux 5.10."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from ops.soft_roce.cluster import RigCluster, serving_cluster
from ops.soft_roce.device import RdmaDevice
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import LIMIT_S, contents, store_and_read

STORED = contents(41, 1, (2 << 20) + 5000).tobytes()


def scenario_flash_and_mount(device: RdmaDevice) -> None:
    """Shared memory, TCP, a mount, and flash that is read again after its nodes were killed."""
    with serving_cluster(device.address, flash_mib=128) as cluster:
        for transport in ("shm", "tcp"):
            with cluster.connect(transport) as connected:
                store_and_read(connected, transport, 1 << 20, 4)
                connected.volume("files", create=True).put(transport, STORED)
        copy_through_mount(cluster)
        for node in cluster.data_nodes:
            node.kill()
            ready = node.config_path.with_name(node.name) / "ready.json"
            ready.unlink()
            node.start()
            wait_for("the node's restart", ready.exists, LIMIT_S)
            assert json.loads(ready.read_text())["process"] == node.pid
        cluster.wait_until_serving()
        with cluster.connect() as connected:
            for name in ("shm", "tcp", "copy"):
                assert connected.volume("files").get(name) == STORED


def copy_through_mount(cluster: RigCluster) -> None:
    access = cluster.access
    with tempfile.TemporaryDirectory() as folder:
        point, authority = Path(folder, "mount"), Path(folder, "authority.pem")
        point.mkdir()
        authority.write_text(access.authority)
        settings = (
            *(f"HOLDFAST_ADDRESS={access.address}", f"HOLDFAST_TENANT={access.tenant}"),
            *(f"KEY={access.key}", "HOLDFAST_KEY=env:KEY", f"HOLDFAST_CA_CERT={authority}"),
        )
        command = ("env", *settings, sys.executable, "-m", "holdfast")
        with subprocess.Popen(
            (*command, "mount", "--foreground", "holdfast://files", point)
        ) as mount:
            try:
                wait_for("the mount", lambda: point.is_mount() or mount.poll() is not None, LIMIT_S)
                (point / "new").write_bytes((point / "tcp").read_bytes())
                (point / "new").rename(point / "copy")
                assert sorted(it.name for it in point.iterdir()) == ["copy", "shm", "tcp"]
                subprocess.run((*command, "umount", point), check=True, timeout=LIMIT_S)
                assert mount.wait(LIMIT_S) == 0
            finally:
                mount.kill()
