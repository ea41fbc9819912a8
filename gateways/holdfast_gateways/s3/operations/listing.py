"""Lists objects, versions and multipart uploads."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable
from urllib.parse import quote, urlencode

from holdfast import ObjectInfo, ObjectPage, UploadInfo
from holdfast_gateways.runtime.dates import iso_date
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects.attributes import (
    METADATA_PREFIX,
    STORED_HEADERS,
    modified_s,
    quoted,
    to_headers,
)
from holdfast_gateways.s3.protocol.errors import S3Error, invalid_argument
from holdfast_gateways.s3.protocol.xml_writer import NOT_IN_XML, document, element, escaped, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response

_PAGE_MAX = 1000
_SHARED = ("prefix", "delimiter", "encoding-type")
_OF_OBJECTS = (*_SHARED, "max-keys", "metadata")
_XML_NAME = re.compile(r"[A-Za-z0-9_.-]+")


class _Listing:
    def __init__(self, call: Call, limit_name: str = "max-keys") -> None:
        self._call = call
        self.prefix = call.query.get("prefix", "")
        self.delimiter = call.query.get("delimiter", "")
        self.limit = call.request.integer(limit_name, _PAGE_MAX, _PAGE_MAX)
        self._encoding = call.query.get("encoding-type")
        self._has_metadata = call.query.get("metadata") == "true"
        if self._has_metadata and call.is_anonymous:
            raise S3Error("AccessDenied", "a listing with metadata must be signed")
        if self._encoding not in (None, "url"):
            raise invalid_argument("encoding-type", self._encoding, "can only be url")

    async def page(
        self, after: str, versions: bool = False, after_version: str | None = None
    ) -> ObjectPage:
        page = await self._call.on_volume(
            lambda volume: self._call.objects(volume).list_page(
                self.prefix,
                delimiter=self.delimiter,
                after=after,
                limit=self.limit,
                versions=versions,
                after_version=after_version,
            )
        )
        return page if self.limit else ObjectPage([], [], False, "", None)

    def name(self, text: str) -> str:
        return quote(text) if self._encoding else text

    def head(self, more: bool) -> str:
        delimiter = self.name(self.delimiter) or None
        return fields(Delimiter=delimiter, EncodingType=self._encoding, IsTruncated=more)

    def prefixes(self, prefixes: Iterable[str]) -> str:
        return "".join(element("CommonPrefixes", fields(Prefix=self.name(it))) for it in prefixes)

    def entry(self, tag: str, info: ObjectInfo, extra: str) -> str:
        """Returns one object's XML. It avoids `fields` for speed, as a page has 1,000 entries."""
        if not info.is_delete_marker:
            extra += (
                f"<ETag>{escaped(quoted(info.etag))}</ETag><Size>{info.size}</Size>"
                "<StorageClass>STANDARD</StorageClass>"
            )
            if self._has_metadata:
                extra += _metadata(info)
        key, modified = escaped(self.name(info.key)), iso_date(modified_s(info))
        return f"<{tag}><Key>{key}</Key><LastModified>{modified}</LastModified>{extra}</{tag}>"

    def contents(self, page: ObjectPage, owner: str) -> str:
        entries = "".join([self.entry("Contents", info, owner) for info in page.objects])
        return entries + self.prefixes(page.prefixes)


@operation("ListObjects", "GET /bucket", [*_OF_OBJECTS, "marker"])
async def list_objects(call: Call) -> Response:
    """Lists objects with version 1 of the API, which pages by `marker`."""
    listing, marker = _Listing(call), call.query.get("marker", "")
    page, prefix = await listing.page(marker), listing.prefix
    head = fields(
        Name=call.bucket,
        # SDKs do not decode the prefix in version 1, so encode it only if XML cannot carry it.
        Prefix=listing.name(prefix) if NOT_IN_XML.search(prefix) else prefix,
        Marker=listing.name(marker),
        NextMarker=listing.name(page.last_key) if page.more else None,
        MaxKeys=listing.limit,
    )
    contents = listing.contents(page, call.owner())
    return document("ListBucketResult", head, listing.head(page.more), contents)


@operation(
    "ListObjectsV2",
    "GET /bucket list-type",
    [*_OF_OBJECTS, "start-after", "continuation-token", "fetch-owner"],
)
async def list_objects_v2(call: Call) -> Response:
    """Lists objects. A continuation token encodes the last key or prefix of its page."""
    if call.query["list-type"] != "2":
        raise invalid_argument("list-type", call.query["list-type"], "can only be 2")
    listing = _Listing(call)
    token, start_after = call.query.get("continuation-token"), call.query.get("start-after")
    page = await listing.page(_key_of(token) if token else start_after or "")
    head = fields(
        Name=call.bucket,
        Prefix=listing.name(listing.prefix),
        StartAfter=start_after and listing.name(start_after),
        ContinuationToken=token,
        NextContinuationToken=_token_of(page.last_key) if page.more else None,
        KeyCount=len(page.objects) + len(page.prefixes),
        MaxKeys=listing.limit,
    )
    owner = call.owner() if call.query.get("fetch-owner", "").lower() == "true" else ""
    return document(
        "ListBucketResult", head, listing.head(page.more), listing.contents(page, owner)
    )


@operation(
    "ListObjectVersions",
    "GET /bucket versions",
    [*_OF_OBJECTS, "key-marker", "version-id-marker"],
)
async def list_object_versions(call: Call) -> Response:
    """Lists each key's versions and delete markers, the newest first."""
    listing, owner = _Listing(call), call.owner()
    key, version = call.query.get("key-marker", ""), call.query.get("version-id-marker", "")
    if version and not key:
        raise invalid_argument("version-id-marker", version, "needs key-marker")
    page = await listing.page(key, True, version or None)
    head = fields(
        Name=call.bucket,
        Prefix=listing.name(listing.prefix),
        KeyMarker=listing.name(key),
        VersionIdMarker=version,
        NextKeyMarker=listing.name(page.last_key) if page.more else None,
        NextVersionIdMarker=page.last_version if page.more else None,
        MaxKeys=listing.limit,
    )
    entries = [
        listing.entry(
            "DeleteMarker" if info.is_delete_marker else "Version",
            info,
            fields(VersionId=info.version, IsLatest=info.is_latest) + owner,
        )
        for info in page.objects
    ]
    prefixes = listing.prefixes(page.prefixes)
    return document("ListVersionsResult", head, listing.head(page.more), *entries, prefixes)


@operation(
    "ListMultipartUploads",
    "GET /bucket uploads",
    [*_SHARED, "max-uploads", "key-marker", "upload-id-marker"],
)
async def list_multipart_uploads(call: Call) -> Response:
    """Lists uploads in progress, sorted by key and then by upload id."""
    listing = _Listing(call, "max-uploads")
    key, upload_id = call.query.get("key-marker", ""), call.query.get("upload-id-marker", "")
    after = (key, upload_id if key and upload_id else "~")
    found = await call.on_volume(
        lambda volume: _first_uploads(volume.objects.uploads.scan(listing.prefix), listing, after)
    )
    page, more = found[: listing.limit], len(found) > listing.limit > 0
    head = fields(
        Bucket=call.bucket,
        Prefix=listing.name(listing.prefix),
        KeyMarker=listing.name(key),
        UploadIdMarker=upload_id,
        NextKeyMarker=listing.name(page[-1][0]) if page else None,
        NextUploadIdMarker=page[-1][1] if page else None,
        MaxUploads=listing.limit,
    )
    shared = call.owner("Initiator") + call.owner() + fields(StorageClass="STANDARD")
    entries = [
        element(
            "Upload", fields(Key=listing.name(name), UploadId=it, Initiated=iso_date(s)), shared
        )
        for name, it, s in page
        if it
    ]
    prefixes = listing.prefixes(name for name, it, _ in page if not it)
    return document("ListMultipartUploadsResult", head, listing.head(more), *entries, prefixes)


def _first_uploads(
    uploads: Iterable[UploadInfo], listing: _Listing, after: tuple[str, str]
) -> list[tuple[str, str, int]]:
    """Returns (key, upload id, time) for a page of entries, and for one more to show whether the
    listing continues. The id of a common prefix is empty."""
    found: set[tuple[str, str, int]] = set()
    for upload in uploads:
        at = upload.key.find(listing.delimiter, len(listing.prefix)) if listing.delimiter else -1
        entry = (upload.key, upload.id, upload.created_at_ms // 1000)
        if at >= 0:
            entry = (upload.key[: at + len(listing.delimiter)], "", 0)
        if entry[:2] > after:
            found.add(entry)
        if len(found) > 4 * _PAGE_MAX:
            found = set(sorted(found)[: listing.limit + 1])
    return sorted(found)[: listing.limit + 1]


def _metadata(info: ObjectInfo) -> str:
    """Returns MinIO's extension of a listing, in which `mc find` searches for metadata and tags."""
    found = to_headers(info)
    headers = {it: found.get(it.title()) for it in STORED_HEADERS}
    for name in filter(_XML_NAME.fullmatch, info.metadata):
        words = (METADATA_PREFIX + name).split("-")
        headers["-".join(map(str.capitalize, words))] = info.metadata[name]
    return element("UserMetadata", fields(**headers)) + fields(UserTags=urlencode(info.tags))


def _token_of(key: str) -> str:
    return base64.urlsafe_b64encode(key.encode()).decode()


def _key_of(token: str) -> str:
    try:
        return base64.b64decode(token, b"-_", validate=True).decode()
    except ValueError:
        raise invalid_argument("continuation-token", token, "is not valid") from None
