"""Serves the files of vector indexes to Lance, which reaches remote storage only over HTTP.

The bridge speaks the part of S3 that Lance uses, on a loopback port of this process. Each `Channel`
authenticates with a random S3 access key id, which never leaves the process.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from email.utils import formatdate
from functools import cache, partial
from urllib.parse import parse_qsl, unquote
from weakref import WeakValueDictionary
from xml.sax.saxutils import escape

from holdfast._meta.audit.origin import on_behalf_of
from holdfast._vectors.manifests import VERSIONS, version_of
from holdfast._vectors.mount import Channel, Conflict
from holdfast._volumes.values import Entry
from holdfast.errors import AlreadyExists, HoldfastError, NotFound
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.http import Exchange, HttpLimits, HttpServer, Response
from holdfast_kvstore.runtime.sockets import PlainEndpoint
from holdfast_kvstore.runtime.waiting import in_thread, on_loop

_CREDENTIAL = re.compile(r"Credential=(\w+)/")
_FILE = re.compile(
    r"(data|_deletions|_transactions|_indices/[\w-]+)/\w[\w.-]*|_versions/[0-9]{20}\.manifest"
)
"""The only paths that are served to Lance. Tags and branches are deliberately left out."""
_BODY_BYTES_MAX = 5 << 30
"""The limit on a request body, as in S3. Lance uploads large files in parts."""
_THREADS = ThreadPoolExecutor(HttpLimits().connections_max, "holdfast-vectors")
"""Threads for the blocking calls on volumes. They start on demand, at most one per connection."""
_channels: WeakValueDictionary[str, Channel] = WeakValueDictionary()


def storage_options(channel: Channel) -> dict[str, str]:
    """Returns Lance's options for reaching a channel. They override the environment's."""
    secret = secrets.token_hex(32)
    _channels[secret] = channel
    endpoint = f"http://{_address()}"
    return {
        "aws_endpoint": endpoint,
        "aws_endpoint_url_s3": endpoint,
        "aws_region": "us-east-1",
        "aws_access_key_id": secret,
        "aws_secret_access_key": "unused",
        "aws_session_token": "unused",
        "aws_virtual_hosted_style_request": "false",
        "aws_skip_signature": "false",
        "aws_unsigned_payload": "true",
        "aws_s3_express": "false",
        "allow_http": "true",
        # Override the environment's proxy with a dummy, which `proxy_excludes` then bypasses.
        "proxy_url": endpoint,
        "proxy_excludes": "127.0.0.1",
        "client_max_retries": "0",  # The cluster's client has retried already.
        "timeout": "300s",
        "pool_idle_timeout": "20s",
    }


def uri_of(channel: Channel) -> str:
    return f"s3://holdfast/{channel.mount.id}"


@cache
def _address() -> str:
    """Returns the bridge's address. The first call starts the server, which never stops."""
    return HttpServer(PlainEndpoint("127.0.0.1:0"), _handle).start()


async def _handle(exchange: Exchange) -> None:
    found = _CREDENTIAL.search(exchange.headers.get("authorization", ""))
    if (channel := _channels.get(found[1] if found else "")) is None:
        await exchange.respond(Response(403))
        return
    body = b"" if exchange.method == "GET" else await exchange.read_all(_BODY_BYTES_MAX)
    if body is None:
        await exchange.respond(Response(413))
        return
    serve = partial(_serve, channel, exchange, body)
    served: Awaitable[Response]
    try:
        served = asyncio.get_running_loop().run_in_executor(_THREADS, serve)
    # Executors shut down when the main thread exits, but other threads may still use an index.
    except RuntimeError:
        served = on_loop(partial(in_thread, serve))
    await exchange.respond(await served)


def _serve(channel: Channel, exchange: Exchange, body: bytes) -> Response:
    try:
        with on_behalf_of(channel.address):
            return _route(channel, exchange, body)
    except AlreadyExists:
        return Response(412)
    except (HoldfastError, Conflict) as error:
        is_missing = isinstance(error, NotFound) and error.reason is not Reason.VOLUME_GONE
        if not (is_missing and exchange.method in ("GET", "HEAD")):
            channel.fail(error)
        return Response(404 if is_missing else 400)


def _route(channel: Channel, exchange: Exchange, body: bytes) -> Response:
    query, root = dict(parse_qsl(exchange.query, keep_blank_values=True)), f"{channel.mount.id}/"
    if "list-type" in query:
        return _list(channel, root, query)
    if "delete" in query:
        return _delete(channel, root, re.findall("<Key>(.*?)</Key>", body.decode()))
    path = unquote(exchange.path).removeprefix(f"/holdfast/{root}")
    if not _FILE.fullmatch(path):
        return Response(404)
    if exchange.method in ("GET", "HEAD"):
        return _read(channel, path, exchange.headers.get("range", ""), exchange.method == "HEAD")
    return _write(channel, exchange.method, path, query, body)


def _xml(content: str) -> Response:
    return Response(body=f"<Result>{content}</Result>".encode())


def _etag(etag: str) -> str:
    # An S3 client can influence an ETag, so encode it to make it safe in headers and XML.
    return etag.encode().hex()


def _stored(etag: str) -> Response:
    return Response(headers={"ETag": _etag(etag)})


def _modified(entry: Entry) -> float:
    return entry.ctime_ns / 1e9


def _read(channel: Channel, path: str, wanted: str, is_head: bool) -> Response:
    entry = channel.mount.stat(path)
    headers = {
        "ETag": _etag(entry.etag),
        "Last-Modified": formatdate(_modified(entry), usegmt=True),
    }
    if is_head:
        return Response(200, headers | {"Content-Length": str(entry.size)})
    if not wanted:
        return Response(200, headers, channel.mount.read(path, entry, 0, entry.size))
    first, _, last = wanted.removeprefix("bytes=").partition("-")
    start = int(first) if first else max(entry.size - int(last), 0)
    end = min(int(last) + 1, entry.size) if first and last else entry.size
    if start >= end:
        return Response(416)
    headers["Content-Range"] = f"bytes {start}-{end - 1}/{entry.size}"
    return Response(206, headers, channel.mount.read(path, entry, start, end))


def _write(
    channel: Channel, method: str, path: str, query: dict[str, str], body: bytes
) -> Response:
    volume = channel.mount.volume
    if "uploads" in query:
        return _xml(f"<UploadId>{volume.create_upload(channel.writable(path)).id}</UploadId>")
    if "uploadId" in query:
        upload = volume.upload(channel.mount.directory + path, query["uploadId"])
        if method == "PUT":
            return _stored(upload.put_part(int(query["partNumber"]), body).etag)
        if method == "POST":
            return _xml(f"<ETag>{_etag(upload.complete().etag)}</ETag>")
        upload.abort()
        return Response(204)
    if method != "PUT":
        return Response(400)
    if version_of(path):
        return _stored(channel.commit(path, body).etag)
    return _stored(volume.put(channel.writable(path), body).etag)


def _delete(channel: Channel, root: str, keys: list[str]) -> Response:
    channel.delete([path for key in keys if _FILE.fullmatch(path := key.removeprefix(root))])
    return _xml("".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys))


def _list(channel: Channel, root: str, query: dict[str, str]) -> Response:
    mount, prefix = channel.mount, query.get("prefix", "").removeprefix(root)
    after, content = query.get("start-after", ""), ""
    if prefix == VERSIONS:
        entries = list(channel.versions())
    else:
        token = query.get("continuation-token")
        page = mount.volume.list_page(mount.directory + prefix, recursive=True, token=token)
        entries = [mount.note(entry) for entry in page.entries]
        if page.next_token:
            content = f"<NextContinuationToken>{page.next_token}</NextContinuationToken>"
    items = [
        f"<Contents><Key>{escape(root + path)}</Key><Size>{entry.size}</Size>"
        f"<LastModified>{datetime.fromtimestamp(_modified(entry), UTC).isoformat()}</LastModified>"
        f"<ETag>{_etag(entry.etag)}</ETag></Contents>"
        for entry in entries
        if _FILE.fullmatch(path := entry.path.removeprefix(mount.directory)) and root + path > after
    ]
    return _xml(content + "".join(items))
