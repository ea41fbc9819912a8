"""Replays the Raft log of an archive, and describes each command's result and the final state.

    OLD_CHECKOUT/.venv/bin/python -m tests.upgrade.replay ARCHIVE > tests/golden/replays/NAME.txt

The release that wrote an archive records what its log must give. So this runs on every release.
"""

import hashlib
import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path

from google.protobuf.message import Message

from holdfast_metanode.commands.machine import Applied, StateMachine
from holdfast_metanode.raft.start import recover
from holdfast_metanode.state import tables
from holdfast_metanode.store import LmdbStore
from holdfast_native import RaftConfig, RaftCore, RaftLog
from holdfast_proto.command_pb2 import Command, Result


def replay(archive):
    """Yields a line for each command that the first member knows to be committed."""
    with tempfile.TemporaryDirectory() as scratch:
        with tarfile.open(archive) as packed:
            packed.extraction_filter = getattr(tarfile, "data_filter", None)  # From Python 3.11.4.
            members = [it for it in packed if "meta-1/" in it.name and "encrypted" not in it.name]
            packed.extractall(scratch, members)
        (folder,) = Path(scratch).glob("**/raft")
        with (
            closing(RaftLog.open(str(folder))) as log,
            closing(LmdbStore(Path(scratch, "replayed"), 1 << 30)) as store,
        ):
            machine = StateMachine(store)
            core = RaftCore(RaftConfig(1), recover(log, machine, store, ()), applied=1, seed=1)
            while (effects := core.ready()) is not None:
                core.advance(effects.number)
                for entry in effects.committed:
                    (result,) = machine.apply([Applied(entry.index, entry.term, entry.data)])
                    yield from _describe(entry.index, entry.data, result)
                    core.advance_apply(entry.index)
            with store.read() as reader:
                yield from _describe_tables(reader)


def _describe_tables(reader):
    """Stored results are left out, because they hold the texts of errors."""
    prefixes = {it for it in vars(tables).values() if isinstance(it, bytes)}
    for prefix in sorted(prefixes - {tables.SESSION_RESULTS}):
        if rows := list(reader.scan(prefix)):
            yield f"table {prefix.hex()} {len(rows)} {_digest(repr(rows).encode())}"


def _describe(index, data, result):
    command, result = Command.FromString(data), Result.FromString(result)
    name = command.WhichOneof("operation")
    if name == "write_group":
        for part in zip(command.write_group.parts, result.group.parts, strict=True):
            yield from _describe(index, *part)
    elif name:
        _clear_messages(result)
        yield f"{index} {name} {_digest(result.SerializeToString(deterministic=True))}"


def _clear_messages(message):
    """The wording of an error may change between releases."""
    for field, value in message.ListFields():
        if field.name == "message":
            message.ClearField("message")
        elif field.message_type and not field.message_type.GetOptions().map_entry:
            for inner in [value] if isinstance(value, Message) else value:
                _clear_messages(inner)


def _digest(data):
    return hashlib.sha256(data).hexdigest()[:8]


if __name__ == "__main__":
    print(*replay(sys.argv[1]), sep="\n")
