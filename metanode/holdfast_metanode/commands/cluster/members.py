"""The operations on the records of the metadata members."""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records


@declare("register_member")
def register_member(change: Change, operation: records.RegisterMember) -> records.Result:
    """Records a metadata member's address and the highest feature level that it supports. Raises
    InvalidArgument, or FailedPrecondition if the member was removed or its build is too old."""
    cluster = change.cluster()
    if operation.id == 0 or not operation.address:
        raise InvalidArgument(
            "cannot register the member: it needs an id of at least 1 and an address"
        )
    if change.is_former_member(operation.id):
        raise FailedPrecondition(
            f"member {operation.id} was removed: join under an id that was never used, with an "
            "empty data folder"
        )
    if operation.level_max < cluster.level:
        raise FailedPrecondition(
            f"member {operation.id} supports cluster level {operation.level_max}, the cluster is "
            f"at {cluster.level}: upgrade it"
        )
    change.put_member(operation)
    return records.Result(map=records.MapResult(epoch=change.epoch()))


@declare("forget_member")
def forget_member(change: Change, operation: records.ForgetMember) -> records.Result:
    """Deletes the record of a removed metadata member, if it exists. Its id is never reused."""
    change.cluster()
    change.retire_member(operation.id)
    return records.Result(map=records.MapResult(epoch=change.epoch()))
