"""A command that is logged several times takes effect once, and has one result."""

from __future__ import annotations

from holdfast_metanode.commands.machine import Applied
from holdfast_proto import command_pb2 as records


class AtMostOnce:
    def __init__(self) -> None:
        self.results: dict[tuple[bytes, int], bytes] = {}
        self.repeated = 0
        self.groups = 0
        self._seen: set[int] = set()

    def see(self, entry: Applied, result: bytes) -> None:
        if not entry.data or entry.index in self._seen:
            return
        self._seen.add(entry.index)
        self._see_command(entry.data, result)

    def _see_command(self, data: bytes, result: bytes) -> None:
        command = records.Command.FromString(data)
        if parts := command.write_group.parts:
            self.groups += 1
            for each in zip(parts, records.Result.FromString(result).group.parts, strict=True):
                self._see_command(*each)
        if not command.client_id:
            return
        key = (command.client_id, command.sequence)
        self.repeated += key in self.results
        first = self.results.setdefault(key, result)
        assert first == result, f"command {key} was answered in two ways"
