"""Other object stores, for the command line. They need the extra `buckets`."""

from __future__ import annotations

from holdfast._buckets.bucket import (
    Bucket,
    BucketObject,
    Download,
    Listing,
    matches_etag,
    open_bucket,
)
from holdfast._buckets.read_ahead import read_ahead
from holdfast._buckets.urls import KEY_RULE, is_addressable, is_bucket_url, split_bucket_url

__all__ = [
    "KEY_RULE",
    "Bucket",
    "BucketObject",
    "Download",
    "Listing",
    "is_addressable",
    "is_bucket_url",
    "matches_etag",
    "open_bucket",
    "read_ahead",
    "split_bucket_url",
]
