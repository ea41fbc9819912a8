"""The source of a copy."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from holdfast import CopySource, ObjectInfo, PinnedFile, Volume
from holdfast.errors import ConditionFailed, NotFound
from holdfast_gateways.runtime.client import Client
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import conditions
from holdfast_gateways.s3.objects.attributes import version_header
from holdfast_gateways.s3.payload.checksums import Hash
from holdfast_gateways.s3.protocol.errors import S3Error, translate
from holdfast_gateways.s3.protocol.request import check_key, decoded
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.http import Response
from holdfast_kvstore.runtime.waiting import on_loop

_PREFIX = "x-amz-copy-source-"
HEADERS = (
    *(_PREFIX + name for name in conditions.READ_HEADERS),
    "x-amz-source-expected-bucket-owner",
)
_PIECE_BYTES = 4 << 20
_ATTEMPTS = 16


@dataclass(frozen=True, slots=True)
class Source:
    """One version of an object that has met the request's conditions."""

    volume: Volume
    file: PinnedFile[ObjectInfo]
    is_destination: bool
    """Whether the source is the destination object itself, named without a version."""

    @classmethod
    def open(cls, call: Call, client: Client) -> Source:
        """Opens the source until the end of the call. Raises S3Error."""
        path, _, query = call.headers["x-amz-copy-source"].partition("?versionId=")
        bucket, _, key = decoded(path).removeprefix("/").partition("/")
        if not (bucket and key):
            raise S3Error("InvalidArgument", "x-amz-copy-source must be BUCKET/KEY")
        name = check_key(key), decoded(query) or None
        try:
            volume, file = client.volumes.run(bucket, lambda it: (it, call.objects(it).open(*name)))
        except NotFound as error:
            missing = translate(error)
            missing.subjects = {"BucketName": bucket, "Key": key, "VersionId": name[1]}
            raise missing from error
        if not conditions.is_modified(call.keep(file).info, call.headers, _PREFIX):
            raise conditions.failed(f"{_PREFIX}If-None-Match or {_PREFIX}If-Modified-Since")
        return cls(volume, file, (bucket, key, query) == (call.bucket, call.key, ""))

    @property
    def reference(self) -> CopySource:
        """The source for the cluster, which refuses the copy if it has changed meanwhile."""
        info = self.file.info
        if info.resolved_key:
            return CopySource(self.volume.objects, info.resolved_key, None, info.etag)
        return CopySource(self.volume.objects, info.key, info.version, info.etag)

    async def digest(self, checksum: Hash, start: int, end: int) -> bytes:
        for at in range(start, end, _PIECE_BYTES):
            piece = await on_loop(partial(self.file.read, at, min(_PIECE_BYTES, end - at)))
            await asyncio.to_thread(checksum.update, piece)
        return checksum.digest()


async def with_source(call: Call, copy: Callable[[Source], Awaitable[Response]]) -> Response:
    """Calls `copy` with the request's source, and retries if the source is replaced meanwhile."""
    for _ in range(_ATTEMPTS):
        source = await call.on_client(lambda client: Source.open(call, client))
        try:
            response = await copy(source)
        except (ConditionFailed, NotFound) as error:
            if error.reason not in (Reason.SOURCE_CHANGED, Reason.NO_VERSION):
                raise
        else:
            response.headers |= version_header(source.file.info, f"{_PREFIX}version-id")
            return response
    raise S3Error("SlowDown", "the source of the copy keeps being replaced: try again")
