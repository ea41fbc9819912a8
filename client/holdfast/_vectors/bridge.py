"""Serves mounts to Lance, whose only way to remote storage is an object store's protocol.

The bridge speaks the part of S3 that Lance uses, on a loopback port of this process. Each channel
has a random access key id as its secret, which never leaves the process.
"""

from __future__ import annotations

import re
import secrets
import socket
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import formatdate
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote
from weakref import WeakValueDictionary
from xml.sax.saxutils import escape

from holdfast._meta.audit.origin import on_behalf_of
from holdfast._vectors.manifests import VERSIONS, version_of
from holdfast._vectors.mount import Channel, Conflict
from holdfast._volumes.values import Entry
from holdfast.errors import AlreadyExists, HoldfastError, NotFound
from holdfast_kvstore.reasons import Reason

_CREDENTIAL = re.compile(r"Credential=(\w+)/")
_FILE = re.compile(
    r"(data|_deletions|_transactions|_indices/[\w-]+)/\w[\w.-]*|_versions/[0-9]{20}\.manifest"
)
"""Lance sees no other files, so no tags or branches."""
_CONNECTIONS_MAX = 1024
_channels: WeakValueDictionary[str, Channel] = WeakValueDictionary()


class _Reply(NamedTuple):
    status: int = 200
    body: bytes = b""
    headers: tuple[tuple[str, object], ...] = ()


def storage_options(channel: Channel) -> dict[str, str]:
    """Returns the options with which Lance reaches a channel, whatever the environment says."""
    secret = secrets.token_hex(32)
    _channels[secret] = channel
    endpoint = f"http://127.0.0.1:{_server().server_port}"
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
        "proxy_url": endpoint,  # It replaces the environment's, and applies to other hosts only.
        "proxy_excludes": "127.0.0.1",
        "client_max_retries": "0",  # The cluster's client has retried already.
        "timeout": "300s",
        "pool_idle_timeout": "20s",
    }


def uri_of(channel: Channel) -> str:
    """Returns the URI of a channel's dataset."""
    return f"s3://holdfast/{channel.mount.id}"


@cache
def _server() -> _Server:
    server = _Server(("127.0.0.1", 0), _Handler)
    Thread(target=server.serve_forever, args=(60,), name="holdfast-vectors", daemon=True).start()
    return server


class _Server(ThreadingHTTPServer):
    request_queue_size = _CONNECTIONS_MAX
    connections: set[object] = set()  # noqa: RUF012

    def server_bind(self) -> None:
        self.socket.bind(self.server_address)  # The base class would also ask DNS for its name.
        self.server_port = self.socket.getsockname()[1]

    def verify_request(self, request: Any, client_address: Any) -> bool:
        self.connections.add(request)
        return len(self.connections) <= _CONNECTIONS_MAX

    def close_request(self, request: Any) -> None:
        self.connections.discard(request)
        super().close_request(request)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    timeout = 60
    connection: socket.socket

    def handle(self) -> None:
        with suppress(OSError):  # Lance cancels the reads that it no longer needs.
            super().handle()

    def log_message(self, format: str, *arguments: Any) -> None:  # noqa: A002
        pass

    def _serve(self) -> None:
        found = _CREDENTIAL.search(self.headers.get("Authorization", ""))
        if (channel := _channels.get(found[1] if found else "")) is None:
            self.send_error(403)
            return
        size = int(self.headers.get("Content-Length", 0))
        if len(body := self.rfile.read(size)) != size:
            self.send_error(400)
            return
        try:
            with on_behalf_of(channel.address):
                reply = self._route(channel, body)
        except AlreadyExists:
            reply = _Reply(412)
        except (HoldfastError, Conflict) as error:
            is_missing = isinstance(error, NotFound) and error.reason is not Reason.VOLUME_GONE
            if not (is_missing and self.command in ("GET", "HEAD")):
                channel.fail(error)
            reply = _Reply(404 if is_missing else 400)
        headers = {"Content-Length": len(reply.body), **dict(reply.headers)}
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        self.wfile.write(f"HTTP/1.1 {reply.status} -\r\n{lines}\r\n".encode() + reply.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815

    def _route(self, channel: Channel, body: bytes) -> _Reply:
        target, _, text = self.path.partition("?")
        query, root = dict(parse_qsl(text, keep_blank_values=True)), f"{channel.mount.id}/"
        if "list-type" in query:
            return _list(channel, root, query)
        if "delete" in query:
            return _delete(channel, root, re.findall("<Key>(.*?)</Key>", body.decode()))
        path = unquote(target).removeprefix(f"/holdfast/{root}")
        if not _FILE.fullmatch(path):
            return _Reply(404)
        if self.command in ("GET", "HEAD"):
            return _read(channel, path, self.headers.get("Range", ""), self.command == "HEAD")
        return _write(channel, self.command, path, query, body)


def _xml(content: str) -> _Reply:
    return _Reply(200, f"<Result>{content}</Result>".encode())


def _etag(etag: str) -> tuple[str, str]:
    return "ETag", etag.encode().hex()  # A writer through S3 has a say in the text.


def _modified(entry: Entry) -> float:
    return entry.ctime_ns / 1e9


def _read(channel: Channel, path: str, wanted: str, is_head: bool) -> _Reply:
    entry = channel.mount.stat(path)
    headers = (_etag(entry.etag), ("Last-Modified", formatdate(_modified(entry), usegmt=True)))
    if is_head:
        return _Reply(200, b"", (*headers, ("Content-Length", entry.size)))
    if not wanted:
        return _Reply(200, channel.mount.read(path, entry, 0, entry.size), headers)
    first, _, last = wanted.removeprefix("bytes=").partition("-")
    start = int(first) if first else max(entry.size - int(last), 0)
    end = min(int(last) + 1, entry.size) if first and last else entry.size
    if start >= end:
        return _Reply(416)
    extent = ("Content-Range", f"bytes {start}-{end - 1}/{entry.size}")
    return _Reply(206, channel.mount.read(path, entry, start, end), (*headers, extent))


def _write(channel: Channel, method: str, path: str, query: dict[str, str], body: bytes) -> _Reply:
    volume = channel.mount.volume
    if "uploads" in query:
        return _xml(f"<UploadId>{volume.create_upload(channel.writable(path)).id}</UploadId>")
    if "uploadId" in query:
        upload = volume.upload(channel.mount.directory + path, query["uploadId"])
        if method == "PUT":
            return _Reply(headers=(_etag(upload.put_part(int(query["partNumber"]), body).etag),))
        if method == "POST":
            return _xml(f"<ETag>{_etag(upload.complete().etag)[1]}</ETag>")
        upload.abort()
        return _Reply(204)
    if method != "PUT":
        return _Reply(400)
    if version_of(path):
        return _Reply(headers=(_etag(channel.commit(path, body).etag),))
    return _Reply(headers=(_etag(volume.put(channel.writable(path), body).etag),))


def _delete(channel: Channel, root: str, keys: list[str]) -> _Reply:
    channel.delete([path for key in keys if _FILE.fullmatch(path := key.removeprefix(root))])
    return _xml("".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys))


def _list(channel: Channel, root: str, query: dict[str, str]) -> _Reply:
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
        f"<ETag>{_etag(entry.etag)[1]}</ETag></Contents>"
        for entry in entries
        if _FILE.fullmatch(path := entry.path.removeprefix(mount.directory)) and root + path > after
    ]
    return _xml(content + "".join(items))
