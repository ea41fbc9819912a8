"""The declaration of an operation of the state machine: its name and handler."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from holdfast_kvstore.errors import HoldfastError, to_wire
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records

_Arguments = TypeVar("_Arguments")
_Handler = Callable[[Change, _Arguments], records.Result]


@dataclass(frozen=True, slots=True)
class Operation(Generic[_Arguments]):
    """One kind of command in the Raft log."""

    name: str
    """The name of the field of `Command.operation` that holds the operation's arguments."""
    handler: _Handler[_Arguments]


def declare(name: str) -> Callable[[_Handler[_Arguments]], Operation[_Arguments]]:
    """Turns the decorated handler into an `Operation`. `upgrade.rules.level_of` has its level."""
    return lambda handler: Operation(name, handler)


def failure_of(error: HoldfastError) -> records.Result:
    """Returns the result of a command that was refused."""
    code, message, details = to_wire(error)
    return records.Result(failure=records.Failure(code=code, message=message, details=details))
