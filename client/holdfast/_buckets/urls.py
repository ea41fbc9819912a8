"""The URLs of other object stores, and the keys that can be addressed in them."""

from __future__ import annotations

import re

from holdfast.errors import InvalidArgument

AZURE_SCHEMES = ("az", "azure", "abfs", "abfss", "adl")
_SCHEMES = ("s3", "gs", "file", *AZURE_SCHEMES)
_BUCKET = re.compile(r"[\w.-]+", re.ASCII)
_CONTAINER = re.compile(r"[\w$-]+(@[\w.-]+)?", re.ASCII)
_SIGNATURE = re.compile(r"(?i)[?&](sig|(x-amz-|x-goog-)?(signature|security-token))=")
_UNADDRESSABLE = re.compile(r"(^|/)\.{0,2}(/|\Z)|[\x00-\x1f\x7f\ud800-\udfff]")
KEY_RULE = "a key cannot have a control character, or a component that is empty, '.' or '..'"


def is_bucket_url(text: str) -> bool:
    """Returns whether `text` has the scheme of S3, Google Cloud Storage, Azure or `file://`."""
    scheme, separator, _ = text.partition("://")
    return bool(separator) and scheme.lower() in _SCHEMES


def split_bucket_url(url: str) -> tuple[str, str]:
    """Returns ("s3://bucket", "a/b") for "s3://bucket/a/b". The path is literal.

    Raises InvalidArgument, whose message leaves out the URL, because it may contain a secret.
    """
    if not url.startswith(tuple(f"{scheme}://" for scheme in _SCHEMES)):
        raise InvalidArgument("the URL of a bucket begins with s3://, gs://, az:// or file://")
    scheme, _, rest = url.partition("://")
    bucket, slash, path = rest.partition("/")
    if scheme == "file":
        if bucket or not slash:
            raise InvalidArgument("a file:// URL needs an absolute path, as in file:///mnt/backup")
        return "file://", path
    is_azure = scheme in AZURE_SCHEMES
    if _SIGNATURE.search(path) or not (_CONTAINER if is_azure else _BUCKET).fullmatch(bucket):
        raise InvalidArgument(
            f"the URL must have the form {scheme}://BUCKET/PATH, without credentials or a port: "
            "those come from the environment"
        )
    return f"{scheme}://{bucket}", path


def is_addressable(key: str) -> bool:
    """Returns whether obstore sends a key unchanged. It refuses or shortens all other keys."""
    return _UNADDRESSABLE.search(key) is None
