"""Translates the errors of obstore, whose texts may contain signed URLs and tokens."""

from __future__ import annotations

import re

from holdfast import errors
from holdfast._buckets.urls import KEY_RULE
from holdfast_kvstore.text import printable

_CAUSES: tuple[tuple[str, type[errors.HoldfastError], str], ...] = (
    ("^InvalidPathError", errors.InvalidArgument, KEY_RULE),
    ("NoSuchBucket|ContainerNotFound", errors.NotFound, "the bucket does not exist"),
    (r"^FileNotFoundError|\(404\)", errors.NotFound, "the object does not exist"),
    ("^AlreadyExistsError", errors.AlreadyExists, "the object exists"),
    ("^PreconditionError", errors.ConditionFailed, "the object has changed meanwhile"),
    (
        "(?i)token request|credential (error|provider)|azure cli",
        errors.Unauthenticated,
        "no usable credentials were found",
    ),
    (
        "^UnauthenticatedError|InvalidAccessKeyId|SignatureDoesNotMatch|ExpiredToken|InvalidToken"
        "|AuthenticationFailed|401 Unauthorized",
        errors.Unauthenticated,
        "the store rejects the credentials",
    ),
    (
        "redirect without LOCATION|AuthorizationHeaderMalformed",
        errors.InvalidArgument,
        "the bucket is in another region: set AWS_REGION",
    ),
    ("InvalidObjectState|BlobArchived", errors.FailedPrecondition, "the object is archived"),
    (
        "^PermissionDeniedError|Permission denied|AccessDenied|Forbidden",
        errors.PermissionDenied,
        "access is denied",
    ),
    ("StorageFull|No space left", errors.StorageFull, "the store is full"),
    (
        r"(status code: |occurred \()(5\d\d|429)",
        errors.Unavailable,
        "the store is failing or overloaded",
    ),
    (
        "HTTP error|timed out|^\\w+(Connection|Timeout)Error",
        errors.Unavailable,
        "the store cannot be reached",
    ),
)
_SERVER = re.compile(r"https?://(?:[^\s/]*@)?([^\s/?]*)\S*")


def translated(error: Exception, action: str) -> errors.HoldfastError:
    """Translates an obstore error. `action` is, for example, "read s3://bucket/key"."""
    text = str(error).partition("\n\nDebug source")[0]
    # Only the error code of a response's body and the host of a URL are safe to show.
    code = re.search(r"<Code>(\w+)</Code>", text)
    text = _SERVER.sub(r"\1", re.split(r"<\?xml|<Error|\{", text)[0]).rstrip(": \n")
    text += f": {code[1]}" if code else ""
    # Remove the object's name, which could match a pattern in `_CAUSES` by accident.
    evidence = re.sub(r"(?s)(location|path) .*?(?=: Error performing|\Z)", "", text)
    for pattern, kind, cause in _CAUSES:
        if re.search(pattern, f"{type(error).__name__} {evidence}"):
            is_plain = cause.startswith(("the object", "the bucket"))
            detail = "" if is_plain else f" ({printable(text)})"
            return kind(f"cannot {action}: {cause}{detail}")
    return errors.FailedPrecondition(f"cannot {action}: {printable(text)}")
