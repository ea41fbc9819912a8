"""Takes scheduled backups on the leader, removes expired ones, and reports on their state."""

from __future__ import annotations

import asyncio
import re
import shutil
from datetime import UTC, datetime
from pathlib import Path

import structlog

from holdfast_kvstore import backup_file
from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.disk_room import check_backup_fits, is_beside_metadata
from holdfast_metanode.cluster.restore import export_state
from holdfast_metanode.state.backups import kept_backups
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.store.interface import EXPORTED
from holdfast_proto import command_pb2 as records
from holdfast_proto.recovery_pb2 import BackupRecord, RecoveryCommand

_LOG = structlog.get_logger("controller")
_LOOK_S = 0.5
_RETRY_MS = 60_000
_UNSCHEDULED_AGE_S_MAX = 2 * 86_400
_FULL_SHARE = 0.8
_TIME = "%Y%m%dT%H%M%SZ"
_NAME = re.compile(r"holdfast-(?P<cluster>[0-9a-f]{8})-(?P<time>\d{8}T\d{6}Z)-(?P<id>\d+)\.hfb")


class BackupSchedule:
    """The leader writes backups to its own `backup.directory`, and every member prunes its own."""

    def __init__(self, member: MemberContext) -> None:
        self._member, self._settings = member, member.config.backup
        self._retry_at_ms = 0
        self._newest_id = 0
        self._prune_at_ms = 0

    async def run(self) -> None:
        await self._member.jobs.repeat("back_up", self._look, _LOOK_S)

    async def _look(self) -> None:
        member = self._member
        with member.machine.view() as view:
            if not view.bootstrapped():
                return
            backups, recovery = kept_backups(view.reader), recovery_of(view.reader)
            cluster = view.cluster().cluster_id.hex()[:8]
            has_data = view.counters().durable_spaces > 0
        self._report_age(backups, has_data=has_data)
        self._report_space(backups)
        is_paused = recovery.is_recovering or member.clock.monotonic_ms() < self._retry_at_ms
        directory = self._settings.directory
        if directory is None or is_paused or not member.clock.may_delete:
            return
        try:
            await self._step(directory, cluster, [it for it in backups if it.member])
        except (HoldfastError, OSError) as error:
            self._retry_at_ms = member.clock.monotonic_ms() + min(
                _RETRY_MS, self._settings.interval_s * 1000
            )
            member.jobs.note_error("back_up", error)
            found = f"a scheduled backup failed: {getattr(error, 'message', error)}"
            advice = "check `backup.directory`: it may need more room, or a shorter `backup.keep_s`"
            member.problems.report("backup_failed", found, advice)

    async def _step(self, directory: Path, cluster: str, scheduled: list[BackupRecord]) -> None:
        member = self._member
        newest = next((it for it in reversed(scheduled) if it.sealed), BackupRecord())
        now_ms = member.clock.unix_ms()
        is_due = now_ms >= newest.created_at_ms + self._settings.interval_s * 1000
        if newest.id != self._newest_id:
            member.problems.clear("backup_failed")
            self._newest_id, self._prune_at_ms = newest.id, 0
        if is_due or now_ms >= self._prune_at_ms:
            before_ms = now_ms - self._settings.keep_s * 1000
            await asyncio.to_thread(_prune, directory, cluster, before_ms)
            shutil.rmtree(self._partial(directory), ignore_errors=True)  # Left by a crash.
            self._prune_at_ms = now_ms + _RETRY_MS
        if not member.host.role_status.leads:
            return
        for abandoned in (it for it in scheduled if not it.sealed):
            await self._propose(RecoveryCommand(release_backup=abandoned.id))
        if is_due:
            await asyncio.to_thread(self._check_room, directory)
            begin = RecoveryCommand(begin_backup_keep_ms=self._settings.keep_s * 1000)
            begin.member = member.config.member.id
            begin.is_beside_metadata = is_beside_metadata(member, backup_file.disks_of(directory))
            backup = await self._propose(begin)
            taken = datetime.fromtimestamp(backup.created_at_ms / 1000, UTC).strftime(_TIME)
            path = directory / f"holdfast-{cluster}-{taken}-{backup.id}.hfb"
            await asyncio.to_thread(self._write, backup, path)
            await self._propose(RecoveryCommand(seal_backup=backup.id))
            _LOG.info("wrote a scheduled backup", path=str(path))

    async def _propose(self, step: RecoveryCommand) -> BackupRecord:
        return (await self._member.proposer.propose(records.Command(recovery=step))).backup

    def _check_room(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        check_backup_fits(self._member, directory, copies=2)  # The export and the final file.

    def _partial(self, directory: Path) -> Path:
        return directory / f".member-{self._member.config.member.id}.partial"

    def _write(self, backup: BackupRecord, path: Path) -> None:
        folder = self._partial(path.parent)
        try:
            manifest = export_state(self._member, backup, folder)
            with (
                (folder / EXPORTED).open("rb") as content,
                backup_file.created(path, folder) as file,
            ):
                file.write(backup_file.header_of(manifest))
                shutil.copyfileobj(content, file)
        finally:
            shutil.rmtree(folder, ignore_errors=True)

    def _report_age(self, backups: list[BackupRecord], *, has_data: bool) -> None:
        member, is_scheduled = self._member, self._settings.directory is not None
        sealed = [it for it in backups if it.sealed]
        newest_ms = max((it.created_at_ms for it in sealed if not it.is_beside_metadata), default=0)
        age_s = (member.clock.unix_ms() - newest_ms) // 1000
        age_s_max = 2 * self._settings.interval_s + 1 if is_scheduled else _UNSCHEDULED_AGE_S_MAX
        if not has_data or member.config.temporary or age_s <= age_s_max:
            member.problems.clear("backup")
            return
        found = "no backup of the metadata is kept"
        if newest_ms:
            found = f"the newest backup of the metadata is {age_s / 3600:.1f} hours old"
        advice = "set `backup.directory` on the metadata nodes, or run `holdfast backup create`"
        if sealed and sealed[-1].is_beside_metadata:
            found += f"; backup {sealed[-1].id} is on no separate disk, and would be lost with it"
            advice = "put `backup.directory` on another disk, or run `holdfast backup create` there"
        elif is_scheduled:
            advice = "see the leader's log, or run `holdfast backup create`"
        member.problems.report("backup", found, advice)

    def _report_space(self, backups: list[BackupRecord]) -> None:
        member = self._member
        with member.machine.view() as view:
            nodes = view.map().nodes if any(it.held_bytes for it in backups) else ()
        loads = [it.load for node in nodes if (it := member.detector.heard_from(node.id))]
        if any(it.durable_used_bytes > _FULL_SHARE * it.durable_capacity_bytes for it in loads):
            held_mib = sum(it.held_bytes for it in backups) >> 20
            found = f"flash is nearly full, and backups hold {held_mib} MiB of deleted data"
            advice = f"start with `holdfast backup release {backups[0].id}`, or add data nodes"
            member.problems.report("backup_space", found, advice)
        else:
            member.problems.clear("backup_space")


def _prune(directory: Path, cluster: str, before_ms: int) -> None:
    """Removes this cluster's scheduled backups from before a time, except for the newest file."""
    names = [path.name for path in directory.glob("*.hfb")]
    found = [it for it in map(_NAME.fullmatch, names) if it and it["cluster"] == cluster]
    for name in sorted(found, key=lambda it: int(it["id"]))[:-1]:
        taken = datetime.strptime(name["time"], _TIME).replace(tzinfo=UTC)
        if taken.timestamp() < before_ms / 1000:
            (directory / name[0]).unlink(missing_ok=True)
