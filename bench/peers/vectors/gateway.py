"""The client with which the benchmarks call the vector gateway."""

from __future__ import annotations

from typing import Any

import boto3
from botocore.config import Config


def connect(address: str, key_id: str, secret: str) -> Any:
    """Returns a boto3 client of S3 Vectors."""
    return boto3.client(
        "s3vectors",
        "us-east-1",
        endpoint_url=f"http://{address}",
        aws_access_key_id=key_id,
        aws_secret_access_key=secret,
        config=Config(proxies={}),
    )
