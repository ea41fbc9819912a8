"""Measures what a heartbeat and a file cost a real metadata node."""

from __future__ import annotations

import holdfast
from bench.cpu import cpu_seconds
from holdfast_datanode.cluster.membership_client import MembershipClient
from holdfast_kvstore.security.secret import load_secret
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.members_pb2 import Witness

_HEARTBEATS = 1_000
_FILES = 4_096
_FILE_BYTES = 2_048
"""Too large to be stored in the metadata itself."""
_DEADLINE_MS = 60_000


def leader_costs() -> dict[str, float]:
    """Returns the CPU time of a heartbeat, and the growth of the state for each file."""
    with holdfast.local(arena_mib=64) as local, local.connect() as cluster:
        member, node = local.members[0], local.admin.status().nodes[0]
        client = MembershipClient([local.address], load_secret(f"file:{local.secret_path}"))
        request = meta.HeartbeatRequest(
            id=node.id, witness=Witness(), incarnation=node.incarnation, load=node.load
        )
        before_s = cpu_seconds(member.pid)
        for _ in range(_HEARTBEATS):
            client.heartbeat(request, _DEADLINE_MS)
        heartbeat_s = (cpu_seconds(member.pid) - before_s) / _HEARTBEATS
        client.close()

        def state_bytes() -> int:
            return sum(it.stat().st_size for it in local.directory.rglob("live-*/data.mdb"))

        volume, before_bytes = cluster.volume("files", create=True), state_bytes()
        for first in range(0, _FILES, 128):
            names = (f"file-{number:012}.bin" for number in range(first, first + 128))
            volume.objects.put_many(holdfast.ObjectPut(name, bytes(_FILE_BYTES)) for name in names)
        file_bytes = (state_bytes() - before_bytes) / _FILES
    return {"heartbeat_ms": 1000 * heartbeat_s, "state_bytes_per_file": file_bytes}
