"""The requests of a group's member, one at a time, over a `Wire`."""

from dataclasses import replace
from datetime import timedelta

from kio.schema.errors import ErrorCode
from kio.schema.heartbeat.v3.request import HeartbeatRequest
from kio.schema.join_group.v5.request import JoinGroupRequest, JoinGroupRequestProtocol
from kio.schema.leave_group.v1.request import LeaveGroupRequest
from kio.schema.offset_commit.v7 import request as commits
from kio.schema.sync_group.v3.request import SyncGroupRequest, SyncGroupRequestAssignment

from tests.support.kafka.clients import WAIT_S, until_served


def subscription(topics):
    names = b"".join(len(name).to_bytes(2) + name.encode() for name in topics)
    return bytes(2) + len(topics).to_bytes(4) + names if topics else b""


def join(wire, group, instance=None, session_s=600, protocol="range", topics=()):
    request = JoinGroupRequest(
        group_id=group,
        session_timeout=timedelta(seconds=session_s),
        rebalance_timeout=timedelta(seconds=WAIT_S),
        member_id="",
        group_instance_id=instance,
        protocol_type="consumer",
        protocols=(JoinGroupRequestProtocol(name=protocol, metadata=subscription(topics)),),
    )

    def attempt():
        joined = wire.call(request)
        if joined.error_code == ErrorCode.member_id_required:
            return wire.call(replace(request, member_id=joined.member_id))
        return joined

    return until_served(attempt)


def sync(wire, group, joined, assignment=None):
    member = {"member_id": joined.member_id}
    assignments = (
        (SyncGroupRequestAssignment(**member, assignment=assignment),) if assignment else ()
    )
    request = SyncGroupRequest(
        group_id=group, generation_id=joined.generation_id, **member, assignments=assignments
    )
    return until_served(lambda: wire.call(request)).assignment


def heartbeat(wire, group, joined, instance=None):
    request = HeartbeatRequest(
        group_id=group,
        generation_id=joined.generation_id,
        member_id=joined.member_id,
        group_instance_id=instance,
    )
    return until_served(lambda: wire.call(request)).error_code


def commit(wire, group, joined):
    """Commits an offset of the topic that has the group's name."""
    partition = commits.OffsetCommitRequestPartition(
        partition_index=0, committed_offset=0, committed_metadata=None
    )
    request = commits.OffsetCommitRequest(
        group_id=group,
        generation_id_or_member_epoch=joined.generation_id,
        member_id=joined.member_id,
        topics=(commits.OffsetCommitRequestTopic(name=group, partitions=(partition,)),),
    )
    return until_served(lambda: wire.call(request).topics[0].partitions[0]).error_code


def leave(wire, group, joined):
    request = LeaveGroupRequest(group_id=group, member_id=joined.member_id)
    return until_served(lambda: wire.call(request)).error_code
