"""S3's error codes, and the translation of the cluster's errors into them."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast import errors
from holdfast_gateways.s3.protocol.xml_writer import NOT_IN_XML, Value, document, fields
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.http import Response
from holdfast_kvstore.text import shortened

_MESSAGE_BYTES_MAX = 2048
_STATUS = {
    "AccessDenied": 403,
    "AccessForbidden": 403,
    "BucketNotEmpty": 409,
    "InsufficientStorage": 507,
    "InternalError": 500,
    "InvalidAccessKeyId": 403,
    "InvalidRange": 416,
    "MethodNotAllowed": 405,
    "MissingContentLength": 411,
    "NotImplemented": 501,
    "PreconditionFailed": 412,
    "QuotaExceeded": 403,
    "RequestTimeTooSkewed": 403,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
    "SlowDown": 503,
}
"""The HTTP status by error code. Other codes get 404 if they start with "NoSuch", or else 400."""
_SUBJECTS = {
    "AccessForbidden": ("Method", "ResourceType"),
    "BucketNotEmpty": ("BucketName",),
    "InvalidAccessKeyId": ("AWSAccessKeyId",),
    "InvalidBucketName": ("BucketName",),
    "InvalidPart": ("UploadId",),
    "InvalidPartOrder": ("UploadId",),
    "MethodNotAllowed": ("Method", "ResourceType"),
    "NoSuchBucket": ("BucketName",),
    "NoSuchBucketPolicy": ("BucketName",),
    "NoSuchCORSConfiguration": ("BucketName",),
    "NoSuchKey": ("Key",),
    "NoSuchLifecycleConfiguration": ("BucketName",),
    "NoSuchTagSet": ("BucketName",),
    "NoSuchUpload": ("UploadId",),
    "NoSuchVersion": ("Key", "VersionId"),
    "PreconditionFailed": ("Condition",),
    "SignatureDoesNotMatch": ("AWSAccessKeyId",),
}
"""For each error code, the XML elements that are filled in from the request by default."""
_CODES: tuple[tuple[type[errors.HoldfastError], str], ...] = (
    (errors.Unauthenticated, "InvalidAccessKeyId"),
    (errors.PermissionDenied, "AccessDenied"),
    (errors.Busy, "SlowDown"),
    (errors.QuotaExceeded, "QuotaExceeded"),
    (errors.StorageFull, "InsufficientStorage"),
    (errors.AlreadyExists, "PreconditionFailed"),
    (errors.ConditionFailed, "PreconditionFailed"),
    (errors.NotEmpty, "BucketNotEmpty"),
    (errors.Expired, "ServiceUnavailable"),
    (errors.Closed, "ServiceUnavailable"),
    (errors.FailedPrecondition, "InvalidRequest"),
    (errors.Unsupported, "NotImplemented"),
    (errors.InvalidArgument, "InvalidArgument"),
)
"""The S3 error code for each class of cluster error. The first class that matches wins."""


class S3Error(Exception):
    """An error response. `details` become elements of its XML."""

    def __init__(
        self, code: str, message: str, headers: dict[str, str] | None = None, **details: Value
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = shortened(message, _MESSAGE_BYTES_MAX)
        self.status = _STATUS.get(code, 404 if code.startswith("NoSuch") else 400)
        self.headers = headers or {}
        self.details = details
        self.subjects: dict[str, Value] = {}
        """The bucket, key or version that the error is about, if it is not the request's own. An
        example is the source of a copy."""

    def response(self, resource: str, request_id: str, subjects: Mapping[str, Value]) -> Response:
        """Returns the error as S3 sends it. `subjects` says what the request was about."""
        subjects = {**subjects, **self.subjects}
        details = {it: subjects.get(it) for it in _SUBJECTS.get(self.code, ())} | self.details
        content = fields(
            Code=self.code,
            Message=self.message,
            **{name: _for_xml(value) for name, value in details.items()},
            Resource=shortened(resource, _MESSAGE_BYTES_MAX),
            RequestId=request_id,
            HostId=request_id,
        )
        return document("Error", content, status=self.status, headers=self.headers, namespace=False)


def _for_xml(value: Value) -> Value:
    """Returns a value for an error's XML, or None if it would break XML 1.0 parsers."""
    if not isinstance(value, str):
        return value
    return None if NOT_IN_XML.search(value) else shortened(value, _MESSAGE_BYTES_MAX)


def invalid_argument(name: str, value: Value, problem: str) -> S3Error:
    """Returns the error for a bad parameter or header. Its message is `name`, then `problem`."""
    return S3Error("InvalidArgument", f"{name} {problem}", ArgumentName=name, ArgumentValue=value)


def not_implemented(what: str, **details: Value) -> S3Error:
    """Returns the error for something that S3 has, and this gateway does not."""
    return S3Error("NotImplemented", f"Holdfast does not support {what}", None, **details)


def translate(error: errors.HoldfastError) -> S3Error:
    """Returns the S3 error for an error of the cluster."""
    if isinstance(error, errors.NotFound):
        return _not_found(error)
    if isinstance(error, errors.ConditionFailed) and error.details.get("etag") == "":
        return S3Error("NoSuchKey", error.message)
    if error.reason is Reason.NO_PART:
        return S3Error("InvalidPart", error.message)
    for kind, code in _CODES:
        if isinstance(error, kind):
            return S3Error(code, error.message)
    return S3Error("ServiceUnavailable" if error.retryable else "InternalError", error.message)


def _not_found(error: errors.NotFound) -> S3Error:
    reason = error.reason
    if reason in (Reason.NO_VOLUME, Reason.VOLUME_GONE):
        return S3Error("NoSuchBucket", error.message)
    if reason is Reason.NO_UPLOAD:
        return S3Error("NoSuchUpload", error.message)
    if (marker := error.details.get("delete_marker")) is None:
        code = "NoSuchVersion" if reason is Reason.NO_VERSION else "NoSuchKey"
        return S3Error(code, error.message, {"x-amz-delete-marker": "false"})
    headers = {"x-amz-delete-marker": "true", "x-amz-version-id": marker}
    if reason is Reason.NO_VERSION:
        message = "the version is a delete marker"
        return S3Error("MethodNotAllowed", message, headers, ResourceType="DeleteMarker")
    return S3Error("NoSuchKey", error.message, headers)
