"""Creates an object from a browser's form."""

from __future__ import annotations

import re
from urllib.parse import quote, urlencode

from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.objects import attributes, tags
from holdfast_gateways.s3.operations.put import store
from holdfast_gateways.s3.protocol import xml_reader
from holdfast_gateways.s3.protocol.errors import not_implemented
from holdfast_gateways.s3.protocol.xml_writer import document, fields
from holdfast_gateways.s3.routing import operation
from holdfast_kvstore.runtime.http import Response

_REDIRECT = re.compile(r"(https?://[!-\"$-~]+)(#[!-~]*)?")


@operation("PostObject", "POST /bucket", headers=[*attributes.HEADERS, "x-amz-checksum-algorithm"])
async def post_object(call: Call) -> Response:
    """Stores a form's file. Authentication has already turned its fields into key and headers."""
    if (form := call.request.form) is None:
        raise not_implemented("a POST to a bucket that is not multipart/form-data")
    if tagging := form.fields.get("tagging"):
        tag_set = xml_reader.parse(tagging.encode(), "Tagging").child("TagSet")
        given = tags.from_set(tag_set, tags.OBJECT_TAGS_MAX)
        call.headers["x-amz-tagging"] = urlencode(given)
    response = await store(call, 0)
    exchange, etag = call.request.exchange, response.headers["ETag"]
    origin = f"{'https' if exchange.is_tls else 'http'}://{call.headers.get('host', '')}"
    location = f"{origin}{exchange.path.rstrip('/')}/{quote(call.key)}"
    headers, status = response.headers, form.fields.get("success_action_status")
    redirect = form.fields.get("success_action_redirect") or form.fields.get("redirect", "")
    if found := _REDIRECT.fullmatch(redirect):
        query = urlencode({"bucket": call.bucket, "key": call.key, "etag": etag}, quote_via=quote)
        location = f"{found[1]}{'&' if '?' in found[1] else '?'}{query}{found[2] or ''}"
        response.status = 303
    elif status == "201":
        result = fields(Location=location, Bucket=call.bucket, Key=call.key, ETag=etag)
        response = document("PostResponse", result, status=201, namespace=False)
    else:
        response.status = 200 if status == "200" else 204
    response.headers |= headers | {"Location": location}
    return response
