"""The methods that compare volumes and merge clones."""

from __future__ import annotations

from itertools import islice
from typing import Any

from holdfast import MergeConflict, MergeReport, Volume
from holdfast_gateways.grpc.messages import on_volume
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_kvstore.objects.limits import PAGE_MAX
from holdfast_proto import review_pb2 as pb


def _diff(call: Call, request: pb.DiffRequest) -> pb.DiffReply:
    volumes = call.client.volumes
    page = volumes.open(request.volume).diff_page(
        volumes.open(request.later) if request.later else None,
        paths=list(request.paths) or None,
        renames=not request.no_renames,
        token=request.token or None,
        limit=request.limit or PAGE_MAX,
    )
    reply = pb.DiffReply(next_token=page.next_token or "", state=page.state)
    for change in page.differences:
        described = reply.differences.add(kind=change.kind, path=change.path, fields=change.fields)
        described.source = change.before.path if change.before else ""
        if entry := change.after or change.before:
            described.size, described.etag = entry.size, entry.etag
    return reply


def _merge(volume: Volume, request: pb.MergeCloneRequest) -> pb.MergeCloneReply:
    prefer: Any = request.prefer or None  # `merge` validates the value.
    try:
        report = volume.merge(
            paths=list(request.paths) or None,
            prefer=prefer,
            reviewed=request.reviewed or None,
            dry_run=request.dry_run,
        )
    except MergeConflict as error:
        if not request.dry_run:
            raise
        report = MergeReport(0, error.conflicts)
    return pb.MergeCloneReply(
        changes=report.changes,
        conflicts=dict(islice(report.conflicts.items(), PAGE_MAX)),
        conflict_count=len(report.conflicts),
    )


METHODS: Methods = {"Diff": _diff, "Merge": on_volume(_merge)}
