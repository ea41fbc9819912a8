"""What operators set so that RDMA fits their network."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import tempfile

import pytest

import holdfast
from holdfast._rdma.queue_pair import Endpoint
from holdfast._rdma.searches import Searches
from holdfast_cli.checks import Level, check_rdma
from holdfast_cli.exit_codes import ExitCode
from holdfast_native import rdma_ports
from ops.soft_roce.cluster import PATIENT, ClusterAccess, serving_cluster
from ops.soft_roce.device import TRAFFIC_CLASS, RdmaDevice
from ops.soft_roce.waiting import wait_for
from tests.rdma.blocks_over_rdma import LIMIT_S, over_rdma, store_and_read
from tests.rdma.registration import locking_at_most

BLOCK_BYTES = 4096
COUNT = 4
EVERY_PROTOCOL, IPV4 = 0x0003, 0x0800
ROCE_PORT = (4791).to_bytes(2, "big")


def scenario_rdma_named_ports(device: RdmaDevice) -> None:
    """Streams run over a network without RDMA, the loopback here, and both sides name a device."""
    port = f"{device.name}:{device.port}"
    with serving_cluster("127.0.0.1", device=device.name) as cluster:
        for number, choice in enumerate((device.name, port, f"{port}:{device.gid_index}")):
            with cluster.access.connect("rdma", 1, choice) as connected:
                store_and_read(connected, f"named-{number}", BLOCK_BYTES, COUNT)
                assert connected.stats()["rdma_requests"] > 0
        for choice, words in (("", "name its device"), (f"{port}:200", "no active RDMA port")):
            with (
                cluster.access.connect("rdma", 1, choice) as connected,
                pytest.raises(AssertionError, match=words),
            ):
                store_and_read(connected, "misnamed", BLOCK_BYTES, COUNT)

        def has_used_rdma() -> bool:
            said = bench(cluster.access, "--rdma-device", port).stderr
            return bool(re.search(r"[1-9]\d* requests went by RDMA", said))

        # It gives a connection one second, which a guest may not manage every time.
        wait_for("a measurement by RDMA", has_used_rdma, LIMIT_S)
        unnamed = bench(cluster.access)
        assert unnamed.returncode == ExitCode.UNAVAILABLE and "data node" in unnamed.stderr, unnamed


def bench(access: ClusterAccess, *options: str) -> subprocess.CompletedProcess[str]:
    """`holdfast bench kv` by RDMA, as docs/operations/rdma.md has operators run it."""
    with tempfile.NamedTemporaryFile("w") as authority:
        authority.write(access.authority)
        authority.flush()
        command = (
            *(sys.executable, "-m", "holdfast", "--address", access.address, "--deadline", "60"),
            *("--tenant", access.tenant, "--key", "env:KEY", "--ca-cert", authority.name),
            *("bench", "kv", "--transport", "rdma", "--size", "1", "--block-kib", "4"),
            *("--duration", "0.1", *options),
        )
        environment = {**os.environ, "KEY": access.key}
        return subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=LIMIT_S
        )


def scenario_rdma_local_cluster(device: RdmaDevice) -> None:
    """What `holdfast up --rdma-device` starts."""
    layout = holdfast.LocalLayout(arena_mib=16, rdma_device=device.name)
    with (
        holdfast.LocalCluster(layout) as local,
        local.connect(transport="rdma", timeouts=PATIENT) as connected,
    ):
        store_and_read(connected, "local", BLOCK_BYTES, COUNT)
        assert connected.stats()["rdma_requests"] > 0


def scenario_rdma_doctor(device: RdmaDevice) -> None:
    said = " ".join(it.found for it in check_rdma() if it.level is Level.FINE)
    assert f"{device.name}:{device.port}:{device.gid_index} is {device.address}" in said
    assert "pyverbs is installed" in said
    with locking_at_most(64 << 10):
        assert "cannot create a queue pair" in check_rdma()[-1].found


def scenario_rdma_port_that_leads_nowhere(device: RdmaDevice) -> None:
    """A caller goes on while the kernel looks for a node's port in vain."""
    (port,) = rdma_ports(device.name, device.address)
    nobody = port[3][:-1] + bytes([port[3][-1] ^ 0x20])
    searches = Searches()
    try:
        searches.begin(1, port, Endpoint(0, 0, nobody, 0, 5, 1, 1, 0, 0))
        ((_, _, why),) = wait_for("the end of the search", searches.take, LIMIT_S)
    finally:
        searches.close()
    assert "does not reach" in why


def scenario_two_guests_traffic_class(device: RdmaDevice, remote_cluster: ClusterAccess) -> None:
    """Packets both ways have the class that the nodes were given."""
    classes: dict[bytes, set[int]] = {}
    with over_rdma(remote_cluster) as connected:
        store_and_read(connected, "class-opening", BLOCK_BYTES, COUNT)
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as wire:
            wire.bind((device.interface, EVERY_PROTOCOL))
            wire.settimeout(LIMIT_S)
            store_and_read(connected, "class", BLOCK_BYTES, COUNT)
            while len(classes) < 2:
                packet, (_, protocol, *_) = wire.recvfrom(64)
                if (protocol, packet[9], packet[22:24]) == (IPV4, socket.IPPROTO_UDP, ROCE_PORT):
                    classes.setdefault(packet[12:16], set()).add(packet[1])
    assert list(classes.values()) == [{TRAFFIC_CLASS}] * 2, classes
