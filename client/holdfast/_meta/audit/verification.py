"""Recomputes the hash chains of the audit log. It runs in the client, on the stored bytes."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime

from google.protobuf.message import DecodeError

from holdfast._meta.audit.values import AuditReport, AuditUsage, value_of
from holdfast.errors import InvalidArgument
from holdfast_kvstore.security.audit import chain_hash
from holdfast_proto import audit_pb2 as pb

_PROBLEMS_PER_LOG_MAX = 100
_CHECKPOINT_FORMAT = "holdfast-audit-checkpoint-1"
_Anchor = tuple[int, bytes]
"""A record's sequence number, and the hash that it must have."""
_Read = Callable[[pb.AuditReadRequest], pb.AuditReadReply]


def parse_checkpoint(text: str) -> dict[str, _Anchor]:
    """Returns a checkpoint's log heads by "tenant number/category". Raises InvalidArgument."""
    try:
        document = json.loads(text.removeprefix("\ufeff"))
        if document["format"] == _CHECKPOINT_FORMAT:
            heads = document["logs"].items()
            return {log: (int(it["sequence"]), bytes.fromhex(it["hash"])) for log, it in heads}
    except (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError):
        pass
    raise InvalidArgument("the checkpoint is not one that an audit verification has returned")


def verify_logs(
    heads: list[pb.AuditLogHead], read: _Read, saved: dict[str, _Anchor]
) -> AuditReport:
    """Checks each log from its oldest record to its head, and against a saved checkpoint."""
    problems: list[str] = []
    warnings: list[str] = []
    checkpoint, records = {}, 0
    for head in heads:
        log = f"{head.tenant_number}/{head.category}"
        name = f"the {head.category} log of " + (
            f"tenant {head.tenant!r}" if head.tenant_number else "the cluster"
        )
        chain = _Chain(head, saved.get(log))
        chain.check(read)
        records += chain.records
        problems += (f"{name}: {problem}" for problem in chain.problems)
        warnings += (f"{name}: {warning}" for warning in chain.warnings())
        checkpoint[log] = {"sequence": head.last_sequence, "hash": head.last_hash.hex()}
    problems += (
        f"log {log!r} of the checkpoint is missing" for log in saved if log not in checkpoint
    )
    document = json.dumps({"format": _CHECKPOINT_FORMAT, "logs": checkpoint}, sort_keys=True)
    usage = [value_of(AuditUsage, head) for head in heads]
    return AuditReport(records, usage, problems, warnings, document)


class _Chain:
    """Walks one log, while the cluster may append to it and drop its oldest records."""

    def __init__(self, head: pb.AuditLogHead, saved: _Anchor | None) -> None:
        self._head = head
        self._anchors = {"the log's head": (head.last_sequence, head.last_hash)}
        if saved is not None:
            self._anchors["the checkpoint"] = saved
        self._sequence, self._hash = 0, b""
        """The sequence number and hash of the last record that was read."""
        self._is_checkpoint_dropped = False
        self.records = 0
        self.problems: list[str] = []

    def check(self, read: _Read) -> None:
        head = self._head
        request = pb.AuditReadRequest(tenant_number=head.tenant_number, category=head.category)
        while len(self.problems) < _PROBLEMS_PER_LOG_MAX:
            page = read(request)
            self._skip_dropped(page.head)
            for entry in page.entries:
                self._check_entry(entry)
                request.after = entry.position
            if not page.more:
                self._check_end(page.head)
                return
            if self._sequence >= max(sequence for sequence, _ in self._anchors.values()):
                return  # Any further records were appended during this check.
        self.problems[_PROBLEMS_PER_LOG_MAX:] = ["the rest was not checked"]

    def warnings(self) -> list[str]:
        """Returns notices about records that could not be checked, although nothing is damaged."""
        found = []
        if self._head.evicted:
            until = datetime.fromtimestamp(self._head.evicted_until_ms // 1000, UTC)
            found.append(
                f"{self._head.evicted} records up to {until:%Y-%m-%d %H:%M:%S} UTC were evicted "
                "before their retention ended, because the log was full"
            )
        if self._head.omitted:
            found.append(f"{self._head.omitted} refusals were not stored, because the log was full")
        if self._is_checkpoint_dropped:
            found.append("the checkpoint's record is no longer kept, so it could not be checked")
        return found

    def _skip_dropped(self, head: pb.AuditLogHead) -> None:
        dropped = head.expired + head.evicted
        if dropped > self._sequence:
            saved, _ = self._anchors.get("the checkpoint", (0, b""))
            self._is_checkpoint_dropped |= self._sequence < saved < dropped
            self._advance(dropped, head.dropped_hash)

    def _check_entry(self, entry: pb.AuditEntry) -> None:
        if entry.damage:
            self.problems.append(entry.damage)
            self._advance(pb.AuditRecord.FromString(entry.record).sequence, entry.hash)
            return
        self.records += 1
        try:
            record = pb.AuditRecord.FromString(entry.record)
        except DecodeError:
            record = pb.AuditRecord()
        sequence = self._sequence + 1
        place = (entry.position, self._head.tenant_number, self._head.category)
        if chain_hash(self._hash, entry.record) != entry.hash:
            if record.sequence > sequence:
                self._report_missing(record.sequence - 1)
            else:
                self.problems.append(f"record {sequence} was changed")
            sequence = max(record.sequence, sequence)
        elif (record.position, record.tenant_number, record.category) != place:
            self.problems.append(f"record {sequence} was moved")
        elif not entry.is_indexed:
            self.problems.append(f"record {sequence} is hidden from operators' listings")
        self._advance(sequence, entry.hash)

    def _advance(self, sequence: int, digest: bytes) -> None:
        self._sequence, self._hash = sequence, digest
        for what, anchor in self._anchors.items():
            if anchor[0] == sequence and anchor[1] != digest:
                self.problems.append(f"the records up to {sequence} do not match {what}")

    def _check_end(self, newest: pb.AuditLogHead) -> None:
        last = max(newest.last_sequence, *(sequence for sequence, _ in self._anchors.values()))
        if self._sequence < last:
            self._report_missing(last)
            self.problems[-1] += " at the end"
        elif self._sequence > newest.last_sequence:
            self.problems.append(f"there are records behind the last one, {newest.last_sequence}")

    def _report_missing(self, last: int) -> None:
        first = self._sequence + 1
        missing = f"record {last} is" if first == last else f"records {first} to {last} are"
        self.problems.append(f"{missing} missing")
