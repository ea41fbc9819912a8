"""Takes backups of the running leader's state, ends recovery mode, and reports on scans."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import suppress
from typing import Any

from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, NotFound
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.disk_room import check_backup_fits, is_beside_metadata
from holdfast_metanode.cluster.restore import export_state
from holdfast_metanode.services.operators.weak_data import find_weak_data
from holdfast_metanode.state.backups import kept_backups
from holdfast_metanode.state.recovery import KEY_CHOICE, awaits_operator, recovery_of
from holdfast_metanode.store.interface import EXPORTED
from holdfast_proto import command_pb2 as records
from holdfast_proto import recovery_pb2 as pb
from holdfast_proto.recovery_pb2_grpc import BackupsServicer
from holdfast_proto.reencoding_pb2 import WeakData, WeakDataRequest

_PIECE_BYTES = 1 << 20
_KEEP_S_MAX = 3660 * 86_400
_POLL_S = 0.5
_LOST_PER_REPLY = 500


class BackupsService(BackupsServicer):
    """Serves backups. One export at a time is kept in `member.data`, until it has been read."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._folder = member.config.member.data / "backup.partial"
        self._copy: tuple[int, asyncio.Task[pb.BackupManifest]] | None = None
        """The id of the current backup, and the task that exports the state for it."""
        self._beginning = asyncio.Lock()
        shutil.rmtree(self._folder, ignore_errors=True)

    @audited()
    async def CreateBackup(self, request: pb.CreateBackupRequest, context: Any) -> pb.BackupRecord:
        self._member.require_leader()
        if not 0 < request.keep_s <= _KEEP_S_MAX:
            raise InvalidArgument("a backup can be kept for one second to ten years")
        async with self._beginning:
            if self._copy is not None and not self._copy[1].done():
                raise FailedPrecondition(f"backup {self._copy[0]} is being taken: try again later")
            check_backup_fits(self._member, self._folder.parent, copies=1)
            begin = pb.RecoveryCommand(begin_backup_keep_ms=request.keep_s * 1000)
            begin.is_beside_metadata = is_beside_metadata(self._member, request.disks)
            backup = (await self._propose(begin, request)).backup
            if self._copy is None or self._copy[0] != backup.id:
                copying = asyncio.to_thread(export_state, self._member, backup, self._folder)
                self._copy = backup.id, asyncio.create_task(copying)
        return backup

    @not_audited
    async def ReadBackup(self, request: pb.ReadBackupRequest, context: Any) -> pb.BackupPiece:
        self._member.require_leader()
        with self._member.machine.view() as view:
            backup = next((it for it in kept_backups(view.reader) if it.id == request.id), None)
        if backup is None or self._copy is None or self._copy[0] != request.id:
            raise NotFound(
                f"the leader has no copy for backup {request.id}, because the leader changed, the "
                "backup ended or another one began: take the backup again"
            )
        copying = self._copy[1]
        await asyncio.wait([copying], timeout=_POLL_S)
        if not copying.done():
            return pb.BackupPiece()
        manifest = copying.result()
        if not backup.sealed and request.offset >= manifest.content_bytes:
            seal = records.Command(recovery=pb.RecoveryCommand(seal_backup=backup.id))
            await self._member.proposer.propose(seal)
        async with self._beginning:  # The next backup replaces the folder.
            if self._copy[0] != request.id:
                return pb.BackupPiece()
            content = await asyncio.to_thread(self._read, request.offset, manifest.content_bytes)
        return pb.BackupPiece(manifest=manifest, content=content)

    def _read(self, offset: int, end: int) -> bytes:
        if offset >= end:
            shutil.rmtree(self._folder, ignore_errors=True)
            return b""
        try:
            with (self._folder / EXPORTED).open("rb") as file:
                file.seek(offset)
                return file.read(_PIECE_BYTES)
        except FileNotFoundError:
            raise NotFound("the backup was already read to its end: take it again") from None

    @audited("id")
    async def ReleaseBackup(
        self, request: pb.ReleaseBackupRequest, context: Any
    ) -> pb.BackupRecord:
        return (await self._propose(pb.RecoveryCommand(release_backup=request.id), request)).backup

    @audited("keep_keys")
    async def FinishRecovery(
        self, request: pb.FinishRecoveryRequest, context: Any
    ) -> pb.RecoveryRecord:
        member = self._member
        member.require_leader()
        # If the cluster still waits for data nodes, only end that wait. Ending recovery mode takes
        # a second call, so that nothing is deleted before the operator has checked the files.
        if (record := self._recovery()).awaits_nodes:
            await self._propose(pb.RecoveryCommand(resume=member.reports.highest), request)
        elif awaits_operator(record) and not request.keep_keys:
            raise FailedPrecondition(f"the metadata may have keys that were revoked: {KEY_CHOICE}")
        else:
            await self._propose(pb.RecoveryCommand(finish=True), request)
        return self._recovery()

    @audited()
    async def KeepRestoredKeys(
        self, request: pb.KeepRestoredKeysRequest, context: Any
    ) -> pb.RecoveryRecord:
        await self._propose(pb.RecoveryCommand(accept=True), request)
        return self._recovery()

    @audited()
    async def RevokeRestoredKeys(
        self, request: pb.RevokeRestoredKeysRequest, context: Any
    ) -> pb.RecoveryRecord:
        await self._propose(pb.RecoveryCommand(revoke_keys=True), request)
        return self._recovery()

    @audited()
    async def ApproveOrphans(
        self, request: pb.ApproveOrphansRequest, context: Any
    ) -> pb.RecoveryRecord:
        await self._propose(pb.RecoveryCommand(approve_orphans=True), request)
        return self._recovery()

    @not_audited
    async def Scan(self, request: pb.ScanRequest, context: Any) -> pb.ScanReply:
        member, scans = self._member, self._member.scans
        member.require_leader()
        if self._recovery().awaits_nodes:
            raise FailedPrecondition("the restored cluster still waits for its data nodes")
        reply = pb.ScanReply(term=member.host.role_status.term, number=request.number)
        if reply.term != request.term:
            reply.number = (
                scans.last.number if request.accepts_last and scans.last else scans.request()
            )
        if scans.last is None or scans.last.number < reply.number:
            with suppress(TimeoutError):
                await asyncio.wait_for(scans.ended.wait(), _POLL_S)
        if (last := scans.last) is None or last.number < reply.number:
            if scans.failure[0] >= reply.number:
                raise FailedPrecondition(f"the scan failed: {scans.failure[1]}")
            return reply
        first = request.offset if (reply.term, last.number) == (request.term, request.number) else 0
        reply.number, reply.has_more = last.number, first + _LOST_PER_REPLY < len(last.lost)
        reply.summary.CopyFrom(last.summary)
        reply.lost.extend(last.lost[first : first + _LOST_PER_REPLY])
        return reply

    @not_audited
    async def FindWeakData(self, request: WeakDataRequest, context: Any) -> WeakData:
        def find() -> WeakData:
            with self._member.machine.view() as view:
                return find_weak_data(view)

        self._member.require_leader()
        return await asyncio.to_thread(find)

    def _recovery(self) -> pb.RecoveryRecord:
        with self._member.machine.view() as view:
            return recovery_of(view.reader)

    async def _propose(self, step: pb.RecoveryCommand, request: Any) -> records.Result:
        command = records.Command(recovery=step)
        return await self._member.proposer.propose(command, request.client_id, request.sequence)
