"""S3's error codes, and their meaning for the errors of the cluster."""

from __future__ import annotations

from holdfast import errors
from holdfast_gateways.s3.protocol.xml_writer import document, fields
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
"""Any other code has 404 if it starts with "NoSuch", and otherwise 400."""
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
"""The first class that matches decides."""


class S3Error(Exception):
    """An error response. `details` become elements of its XML."""

    def __init__(
        self, code: str, message: str, headers: dict[str, str] | None = None, **details: str
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = shortened(message, _MESSAGE_BYTES_MAX)
        self.status = _STATUS.get(code, 404 if code.startswith("NoSuch") else 400)
        self.headers = headers or {}
        self.details = details

    def response(self, resource: str, request_id: str) -> Response:
        """Returns the error as S3 sends it."""
        content = fields(
            Code=self.code,
            Message=self.message,
            **self.details,
            Resource=shortened(resource, _MESSAGE_BYTES_MAX),
            RequestId=request_id,
        )
        response = document("Error", content, namespace=False)
        response.status = self.status
        response.headers |= self.headers
        return response


def not_implemented(what: str) -> S3Error:
    """Returns the error for something that S3 has, and this gateway does not."""
    return S3Error("NotImplemented", f"Holdfast does not support {what}")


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
        return S3Error("MethodNotAllowed", "the version is a delete marker", headers)
    return S3Error("NoSuchKey", error.message, headers)
