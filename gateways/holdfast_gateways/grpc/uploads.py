"""The methods that start, list and end multipart uploads. `bodies` stores their parts."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast import Part, Upload, Volume
from holdfast_gateways.grpc.messages import attributes_of, message_of, on_volume, optional
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_proto import storage_pb2 as pb


def _create(volume: Volume, request: pb.CreateUploadRequest) -> pb.Upload:
    return _described(volume.create_upload(request.path, **attributes_of(request.attributes)))


def _list_parts(volume: Volume, request: pb.UploadRequest) -> pb.ListPartsReply:
    parts = volume.upload(request.path, request.upload_id).parts()
    return pb.ListPartsReply(parts=[message_of(pb.Part, part) for part in parts])


def _complete(volume: Volume, request: pb.CompleteUploadRequest) -> pb.Entry:
    parts = (Part(part.number, part.size, part.etag) for part in request.parts)
    entry = volume.upload(request.path, request.upload_id).complete(
        parts if request.parts else None,
        if_absent=request.if_absent,
        if_match=optional(request, "if_match"),
    )
    return message_of(pb.Entry, entry)


def _abort(volume: Volume, request: pb.UploadRequest) -> pb.Done:
    volume.upload(request.path, request.upload_id).abort()
    return pb.Done()


def _list(call: Call, request: pb.ListUploadsRequest) -> Iterator[pb.Upload]:
    return map(_described, call.client.volumes.open(request.volume).uploads(request.prefix))


def _described(upload: Upload) -> pb.Upload:
    return pb.Upload(path=upload.path, upload_id=upload.id, created_at_ms=upload.created_at_ms)


METHODS: Methods = {
    "CreateUpload": on_volume(_create),
    "ListParts": on_volume(_list_parts),
    "CompleteUpload": on_volume(_complete),
    "AbortUpload": on_volume(_abort),
    "ListUploads": _list,
}
