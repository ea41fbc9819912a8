"""An S3 gateway, and calls through it with boto3, which is set not to retry."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, EndpointConnectionError

import holdfast
from holdfast.local_cluster.layout import free_ports
from tests.chaos.gateways.process import ROOT, VOLUME, CallFailed, Failure, Gateway, NotSent
from tests.support.servers import is_listening

PART_BYTES = 5 << 20
_TIMEOUT_S = 120
_METADATA_DEADLINE = "2s"
"""Shorter than some elections, so that outcomes become unknown."""
_ANSWERS = ("NoSuchKey", "PreconditionFailed")
"""Errors that tell the state of the object."""


class S3Gateway(Gateway):
    def __init__(
        self,
        name: str,
        folder: Path,
        options: Sequence[str],
        clock: Callable[[], float],
        key: holdfast.AccessKey,
    ) -> None:
        (self._port,) = free_ports(1)
        address = f"127.0.0.1:{self._port}"
        command = ("gateway", "s3", "--listen", address, "--deadline", _METADATA_DEADLINE)
        super().__init__(name, folder, (*command, *options), clock)
        os.environ.update(
            AWS_EC2_METADATA_DISABLED="true",
            AWS_CONFIG_FILE=os.devnull,
            AWS_SHARED_CREDENTIALS_FILE=os.devnull,
        )
        os.environ.pop("AWS_PROFILE", None)
        config = Config(retries={"total_max_attempts": 1}, read_timeout=_TIMEOUT_S, proxies={})
        session = boto3.Session(key.id, key.secret, region_name="us-east-1")
        self._client = session.client("s3", endpoint_url=f"http://{address}", config=config)

    def is_serving(self) -> bool:
        return is_listening(self._port)

    def close(self) -> None:
        self.kill()
        self._client.close()

    def get(self, path: str) -> tuple[bytes | None, str]:
        """Returns the content and the ETag."""
        response = self._call("get_object", path)
        return (response["Body"], response["ETag"]) if response else (None, "")

    def put(self, path: str, content: bytes, **condition: str) -> str | None:
        """Returns the ETag, or None if the condition was not met."""
        response = self._call("put_object", path, Body=content, **condition)
        return response and response["ETag"]

    def put_in_parts(self, path: str, content: bytes, **condition: str) -> str | None:
        """Is like `put`. An upload that fails is left for the end of the run to abort."""
        try:
            upload = {"UploadId": self._call("create_multipart_upload", path)["UploadId"]}
            parts = []
            for number, offset in enumerate(range(0, len(content), PART_BYTES), 1):
                body = content[offset : offset + PART_BYTES]
                part = self._call("upload_part", path, PartNumber=number, Body=body, **upload)
                parts.append({"PartNumber": number, "ETag": part["ETag"]})
        except CallFailed as error:
            raise NotSent from error
        listed = {"MultipartUpload": {"Parts": parts}}
        response = self._call("complete_multipart_upload", path, **listed, **upload, **condition)
        if response is None:
            self._call("abort_multipart_upload", path, **upload)
        return response and response["ETag"]

    def delete(self, path: str) -> None:
        self._call("delete_object", path)

    def _call(self, operation: str, path: str, **arguments: Any) -> Any:
        """Returns the response, or None for one of `_ANSWERS`. Raises CallFailed."""
        if not self.is_up:
            raise NotSent
        start_s, response, failed = self.clock(), None, CallFailed
        try:
            call = getattr(self._client, operation)
            response, outcome = call(Bucket=VOLUME, Key=f"{ROOT}/{path}", **arguments), "ok"
            if "Body" in response:
                response["Body"] = response["Body"].read()
        except ClientError as error:
            outcome = error.response["Error"]["Code"]
            if outcome not in _ANSWERS:
                outcome = f"{error.response['ResponseMetadata']['HTTPStatusCode']} {outcome}"
        except BotoCoreError as error:
            outcome = type(error).__name__
            failed = NotSent if isinstance(error, EndpointConnectionError) else CallFailed
        self.outcomes[f"s3 {operation} {outcome}"] += 1
        if outcome not in ("ok", *_ANSWERS):
            self.failures.append(Failure(start_s, self.clock(), f"{operation} {path}", outcome))
            raise failed
        return response
