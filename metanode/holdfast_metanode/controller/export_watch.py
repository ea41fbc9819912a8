"""Reports volumes whose exports are older than their owners have allowed."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.objects.export_marks import EXPORT_PREFIX, ExportMark
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.catalog import settings_of
from holdfast_metanode.state.view import StateView
from holdfast_proto import namespace_pb2 as ns

_LOOK_S = 2.0
_RECORDS_PER_LOOK = 250
_NEXT_PAGE_S = 0.2
_NAMED_MAX = 5


class ExportWatch:
    """Checks on the leader when each volume was last exported. It exports nothing itself."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._cursor = b""
        self._named: list[str] = []
        self._count = 0

    async def run(self) -> None:
        await self._member.jobs.repeat("watch_exports", self._look, _LOOK_S)

    async def _look(self) -> float | None:
        member = self._member
        if member.host.role_status.leads:
            with member.machine.view() as view:
                rows = view.reader.scan(tables.VOLUMES, self._cursor)
                page = list(islice(rows, _RECORDS_PER_LOOK))
                for _, record in page:
                    self._check(view, ns.VolumeRecord.FromString(record))
            if len(page) == _RECORDS_PER_LOOK:
                self._cursor = page[-1][0].removeprefix(tables.VOLUMES) + b"\0"
                return _NEXT_PAGE_S
        more = self._count - len(self._named)
        member.problems.update(
            "export",
            f"exports are overdue: {', '.join(self._named)}" + f", and {more} more" * bool(more),
            "see the log of the job that runs `holdfast volume export`, or end the reports "
            "with `holdfast volume export VOLUME HASH --forget`",
            exists=self._count > 0,
        )
        self._cursor, self._named, self._count = b"", [], 0
        return None

    def _check(self, view: StateView, volume: ns.VolumeRecord) -> None:
        if volume.snapshot or volume.is_away:
            return
        for name, text in settings_of(view.reader, volume).properties.items():
            mark = ExportMark.parse(text) if name.startswith(EXPORT_PREFIX) else None
            age_s = (self._member.clock.unix_ms() - mark.time_ms) / 1000 if mark else 0
            if mark and age_s > mark.max_age_s:
                self._count += 1
                if len(self._named) < _NAMED_MAX:
                    tenant = view.tenant_of_number(volume.tenant_number).name
                    tag = name.removeprefix(EXPORT_PREFIX)[:12]
                    self._named.append(
                        f"{tenant}/{volume.name} (none to {tag!r} for {age_s / 3600:.1f} hours)"
                    )
