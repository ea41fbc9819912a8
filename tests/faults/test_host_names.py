"""Data nodes whose name has several addresses, of which they listen on the last."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.local_cluster import LocalCluster
from tests.support.datanode.process_rig import Blocks, ProcessRig, layout
from tests.support.datanode.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.privileges import require_namespaces

pytestmark = pytest.mark.process
NAME = "data.test"
ADDRESSES = ("::1", "127.0.0.1", "127.0.0.9")
UNSHARE = ("unshare", "--map-root-user", "--mount")
BLOCKS = 64


def test_clients_and_nodes_try_every_address_of_a_name(tmp_path: Path) -> None:
    require_namespaces(*UNSHARE[1:])
    hosts = tmp_path / "hosts"
    hosts.write_text("".join(f"{address} {NAME}\n" for address in ADDRESSES))
    script = 'mount --bind "$0" /etc/hosts && exec "$1" -m tests.faults.test_host_names'
    ended = subprocess.run(
        [*UNSHARE, "sh", "-c", script, hosts, sys.executable],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "RESOLV_MULTI": "on"},
        capture_output=True,
        text=True,
    )
    assert ended.returncode == 0, ended.stderr


def main() -> None:
    assert socket.getaddrinfo(NAME, 1)[0][4][0] != ADDRESSES[-1]
    with LocalCluster(layout(data_nodes=1)) as local:
        rig = ProcessRig(local)
        (port,) = free_ports(1)
        advertise = f'advertise = "{NAME}:{port}"\n'
        named = rig.node_id(rig.add_node("named", advertise, listen=f"{ADDRESSES[-1]}:{port}"))
        wait_for(lambda: rig.node(named).groups > 0)
        rig.wait_until_settled()
        with local.connect(transport="tcp", timeouts=PATIENT) as cluster:
            # A client's first call loses no block.
            assert Blocks(cluster, BLOCKS).put() == BLOCKS, cluster.node_errors()
        with local.connect(transport="tcp", timeouts=PATIENT) as cluster:
            blocks = Blocks(cluster, BLOCKS)
            assert blocks.found() == BLOCKS, cluster.node_errors()
            # The other node fetches the blocks by that name.
            wait_for(lambda: rig.node(named).load.blocks > 0)
            local.admin.drain_node(named)
            wait_for(lambda: rig.node(named).load.blocks == 0)
            assert blocks.found() == BLOCKS


if __name__ == "__main__":
    main()
