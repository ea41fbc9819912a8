"""The operators' calls on backups, on recovery mode, and on the scan for lost chunks."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from holdfast._meta import metadata_methods as methods
from holdfast._meta.audit.log import Call
from holdfast_kvstore import backup_file
from holdfast_kvstore.errors import AlreadyExists, DeadlineExceeded, HoldfastError, InvalidArgument
from holdfast_proto import recovery_pb2 as pb

KEEP_S = 7 * 86_400


class BackupAdmin:
    """The type of `AdminClient.backups`. `AdminClient.status().backups` lists the kept backups."""

    def __init__(self, call: Call) -> None:
        self._call = call

    def create(self, path: str | os.PathLike[str], keep_s: int = KEEP_S) -> pb.BackupManifest:
        """Writes a backup of the running cluster's metadata to a new file.

            admin.backups.create("monday.hfb")

        Args:
            path: The file. It appears only when it is complete, and only its owner may read it.
            keep_s: Seconds for which the cluster keeps all data that the backup refers to.
        """
        target = Path(path)
        if target.exists():
            raise AlreadyExists(f"{target} exists: choose another name, or remove it")
        if not 0 < keep_s < 2**63:
            raise InvalidArgument("a backup can be kept for one second to ten years")
        if not target.parent.is_dir():
            raise InvalidArgument(f"cannot write {target}: {target.parent} is not a directory")
        request = pb.CreateBackupRequest(keep_s=keep_s, disks=backup_file.disks_of(target.parent))
        backup = self._call(methods.CREATE_BACKUP, request)
        try:
            with backup_file.created(target, target.parent) as file:
                return self._download(backup.id, file)
        except BaseException as error:
            with suppress(HoldfastError):
                self.release(backup.id)
            if isinstance(error, OSError):
                raise InvalidArgument(f"cannot write {target}: {error.strerror}") from error
            raise

    def release(self, backup_id: int) -> pb.BackupRecord:
        """Lets the cluster delete the data that only this backup refers to."""
        return self._call(methods.RELEASE_BACKUP, pb.ReleaseBackupRequest(id=backup_id))

    def finish_recovery(self, *, keep_keys: bool = False) -> pb.RecoveryRecord:
        """Ends recovery mode. If recovery is still waiting for data nodes, ends only that wait.

        Raises FailedPrecondition unless `keep_keys` is set or `keep_restored_keys` was called.
        """
        return self._call(methods.FINISH_RECOVERY, pb.FinishRecoveryRequest(keep_keys=keep_keys))

    def keep_restored_keys(self) -> pb.RecoveryRecord:
        """Vouches for the keys that a cluster in recovery mode has now, which lets it serve."""
        return self._call(methods.KEEP_RESTORED_KEYS, pb.KeepRestoredKeysRequest())

    def revoke_restored_keys(self) -> pb.RecoveryRecord:
        """Revokes every access key that the last restore brought back. API keys stay."""
        return self._call(methods.REVOKE_RESTORED_KEYS, pb.RevokeRestoredKeysRequest())

    def _download(self, backup_id: int, file: BinaryIO) -> pb.BackupManifest:
        """Downloads a backup in pieces, each with its own deadline. The loop needs no overall
        deadline, because it fails once the backup expires."""
        request = pb.ReadBackupRequest(id=backup_id)
        while True:
            piece = self._call(methods.READ_BACKUP, request)
            if not piece.HasField("manifest"):
                continue
            if not piece.content:
                return piece.manifest
            if not request.offset:
                file.write(backup_file.header_of(piece.manifest))
            request.offset += file.write(piece.content)


@dataclass(frozen=True, slots=True)
class ScanReport:
    """What `AdminClient.scan` returns."""

    summary: pb.ScanSummary
    lost: list[pb.LostFile]
    """Up to 1,048,576 lost files. `summary.lost_files` has the full count."""


def scan(call: Call, timeout_s: float, *, accepts_last: bool) -> ScanReport:
    """Waits for a scan, and reads its findings. Raises DeadlineExceeded or FailedPrecondition."""
    request, end_s = pb.ScanRequest(accepts_last=accepts_last), time.monotonic() + timeout_s
    lost: list[pb.LostFile] = []
    while True:
        reply = call(methods.SCAN, request)
        if (reply.term, reply.number) != (request.term, request.number):
            lost.clear()
        lost += reply.lost
        if reply.HasField("summary") and not reply.has_more:
            return ScanReport(reply.summary, lost)
        if time.monotonic() >= end_s:
            raise DeadlineExceeded(
                f"the scan did not end within {timeout_s:g} s; it goes on, and "
                "`holdfast scan --last` will show its result"
            )
        request.term, request.number, request.offset = reply.term, reply.number, len(lost)
