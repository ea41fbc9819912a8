"""Stores when access keys were last used."""

from __future__ import annotations

from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2


@declare("note_key_uses", level=levels.RECOVERY)
def apply(change: Change, command: namespace_pb2.KeyUses) -> records.Result:
    """The command has no fields yet."""
    return records.Result()
