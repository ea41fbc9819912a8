"""The methods that compare volumes and merge clones."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice

from holdfast import MergeConflict, MergeReport, Volume
from holdfast.errors import InvalidArgument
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
        exclude=list(request.exclude),
        incoming=request.incoming,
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
    merge = partial(volume.merge, reviewed=request.reviewed or None, delete=request.delete)
    return _run(merge, request)


def _pull(volume: Volume, request: pb.MergeCloneRequest) -> pb.MergeCloneReply:
    if request.reviewed or request.delete:
        raise InvalidArgument("a pull takes no `reviewed` or `delete`")
    return _run(volume.pull, request)


def _resolve(volume: Volume, request: pb.ResolveRequest) -> pb.MergeCloneReply:
    return _reply(volume.resolve(list(request.paths), reviewed=request.reviewed or None))


def _run(merge: Callable[..., MergeReport], request: pb.MergeCloneRequest) -> pb.MergeCloneReply:
    try:
        report = merge(
            paths=list(request.paths) or None,
            exclude=list(request.exclude),
            prefer=request.prefer or None,
            dry_run=request.dry_run,
        )
    except MergeConflict as error:
        if not request.dry_run:
            raise
        report = MergeReport(0, error.conflicts)
    return _reply(report)


def _reply(report: MergeReport) -> pb.MergeCloneReply:
    return pb.MergeCloneReply(
        changes=report.changes,
        conflicts=dict(islice(report.conflicts.items(), PAGE_MAX)),
        conflict_count=len(report.conflicts),
        combined=report.combined[:PAGE_MAX],
        excluded=report.excluded[:PAGE_MAX],
        notes=dict(islice(report.notes.items(), PAGE_MAX)),
    )


METHODS: Methods = {
    "Diff": _diff,
    "Merge": on_volume(_merge),
    "Pull": on_volume(_pull),
    "Resolve": on_volume(_resolve),
}
