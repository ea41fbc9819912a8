"""Decides whether to ignore the parameters and headers that an operation does not read.

S3 ignores most of them, and programs rely on that. The gateway refuses only those that ask for a
protection, a condition or another operation, because a success would mislead the sender.
"""

from __future__ import annotations

from holdfast_gateways.s3.protocol.errors import not_implemented

_SUB_RESOURCES = frozenset(
    """
    abac accelerate acl analytics annotation annotationName append attributes cors
    default-storage-class delete encryption events intelligent-tiering inventory legal-hold
    lifecycle location logging max-directory-buckets metadataAnnotationTable metadataConfiguration
    metadataInventoryTable metadataJournalTable metadataTable metrics notification object-lock
    ownershipControls part policy policyStatus publicAccessBlock renameObject replication
    requestPayment restore retention select select-type session tagging torrent uploads
    versioning versions website
    """.split()  # noqa: SIM905
)
"""Parameters that select an operation. Ignoring one would act on the wrong resource."""
_POSITIONS = frozenset(
    [
        "continuation-token",
        "key-marker",
        "marker",
        "start-after",
        "partnumber",
        "uploadid",
        "versionid",
    ]
)
"""Parameters that select a page, a part, an upload or a version, unless they are empty."""
_UNSUPPORTED_HEADERS = (
    "cf-copy-destination-if-",
    "x-amz-bucket-namespace",
    "x-amz-checksum-",
    "x-amz-copy-source-range",
    "x-amz-copy-source-server-side-encryption",
    "x-amz-forbid-overwrite",
    "x-amz-grant-",
    "x-amz-if-",
    "x-amz-meta-snowball-auto-extract",
    "x-amz-object-if-",
    "x-amz-object-lock-",
    "x-amz-rename-source",
    "x-amz-server-side-encryption",
    "x-amz-website-redirect-location",
    "x-amz-write-offset-bytes",
    "x-cos-forbid-overwrite",
    "x-goog-if-",
    "x-minio-extract",
    "x-minio-force-delete",
    "x-oss-forbid-overwrite",
)
"""The name prefixes of the headers that are refused instead of ignored."""
_HARMLESS_HEADERS: dict[str, str | None] = {
    "x-amz-bucket-namespace": "global",
    "x-amz-checksum-algorithm": None,
    "x-amz-checksum-mode": None,
    "x-amz-checksum-type": None,
    **{f"x-{it}-forbid-overwrite": "false" for it in ("amz", "cos", "oss")},
    "x-amz-meta-snowball-auto-extract": "false",
    "x-amz-object-lock-legal-hold": "off",
    "x-amz-server-side-encryption-bucket-key-enabled": "false",
}
"""Headers of `_UNSUPPORTED_HEADERS` that are ignored if they have this value. None means any
value."""
_CONDITIONS = frozenset(
    ["if-match", "if-modified-since", "if-none-match", "if-unmodified-since", "content-range"]
)
"""The standard HTTP headers that make a write conditional or partial."""
_READS = ("GET", "HEAD")


def is_ignorable_parameter(method: str, name: str, value: str) -> bool:
    """Returns whether an operation that does not read this parameter may still go ahead."""
    if name.lower() in _POSITIONS:  # `DELETE /key?VersionId=1` must not delete the current version.
        return not value and method in _READS
    # An x-amz- parameter that is still in the query was not signed.
    if name in _SUB_RESOURCES or name.lower().startswith("x-amz-"):
        return False
    # A name without a value may be an unknown sub-resource, as in MinIO's `DELETE /bucket?qos`.
    return bool(value) or method in _READS


def check_parameter(method: str, name: str, value: str) -> None:
    """Raises NotImplemented unless a parameter that the operation does not read can be ignored."""
    if not is_ignorable_parameter(method, name, value):
        raise not_implemented(f"the parameter {name} in {method} requests like this")


def check_header(operation: str, method: str, name: str, value: str) -> None:
    """Raises NotImplemented unless a header that the operation does not read can be ignored."""
    if name in _HARMLESS_HEADERS and _HARMLESS_HEADERS[name] in (None, value.lower()):
        return
    if name.startswith(_UNSUPPORTED_HEADERS) or (name in _CONDITIONS and method not in _READS):
        raise not_implemented(f"the header {name} in {operation}", Header=name)
