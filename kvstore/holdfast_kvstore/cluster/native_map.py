"""Hands a cluster map, and the CA of its data nodes, to a native block client."""

from __future__ import annotations

import contextlib

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_native import Client


def install_map(client: Client, cluster_map: ClusterMap) -> None:
    """Makes `client` route by `cluster_map`, unless it has a newer one."""
    client.set_map(
        epoch=cluster_map.epoch,
        group_count=cluster_map.group_count,
        width=cluster_map.width,
        owners=cluster_map.owners.data,
        previous=cluster_map.previous.data,
        nodes=[
            (n.id, n.incarnation, n.tcp_address, n.unix_path, n.boot_id, n.is_asked)
            for n in cluster_map.nodes
        ],
    )


def install_node_ca(client: Client, pem: bytes) -> None:
    """Makes `client` verify the data nodes that require TLS with these certificates, if any."""
    if pem:
        # The native client may refuse a CA that gRPC accepts. That matters only if a data node
        # requires TLS, so the error is reported when such a node is contacted.
        with contextlib.suppress(ValueError):
            client.set_node_ca(pem)
