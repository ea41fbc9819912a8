"""What a joining node is told about the corruption that other nodes have met."""

from contextlib import closing

import pytest

from holdfast_metanode.state import flash_marks, recovery, tables
from holdfast_metanode.store import LmdbStore
from holdfast_proto.meta_pb2 import JoinReply
from holdfast_proto.recovery_pb2 import FlashMark, RecoveryRecord


@pytest.mark.parametrize(
    ("corrupt_node", "restores", "is_warned"), [(1, 0, False), (2, 0, True), (1, 1, True)]
)
def test_it_is_warned_of_others_and_after_a_restore(tmp_path, corrupt_node, restores, is_warned):
    reply, mark = JoinReply(id=1), FlashMark(node=corrupt_node, had_corruption=True)
    with closing(LmdbStore(tmp_path, 1 << 24)) as store, store.write() as writer:
        writer.put(tables.u64_key(tables.FLASH_MARKS, mark.node), mark.SerializeToString())
        recovery.put_recovery(writer, RecoveryRecord(generation=restores))
        flash_marks.describe_flash(writer, 7, reply)
    assert reply.others_had_corruption == is_warned
