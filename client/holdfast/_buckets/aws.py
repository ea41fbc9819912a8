"""The S3 support that obstore lacks: settings in ~/.aws, unaltered keys, and part sizes."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any

import botocore.session
from botocore.config import Config
from botocore.configprovider import ConfiguredEndpointProvider
from botocore.exceptions import BotoCoreError, ClientError

from holdfast.errors import ConfigInvalid, Unauthenticated
from holdfast_kvstore.objects.access import KEY_ID
from holdfast_kvstore.objects.names import VOLUME_HEADER

if TYPE_CHECKING:
    from obstore.store import S3Credential

_CREDENTIALS_LIFE = timedelta(minutes=10)
"""botocore renews credentials when less than this time is left before they expire."""


class Aws:
    """The endpoint, region and credentials that the AWS CLI would use."""

    def __init__(self) -> None:
        self._session = session = botocore.session.Session()
        try:
            self.endpoint: str | None = ConfiguredEndpointProvider(
                session.full_config, session.get_scoped_config(), "s3"
            ).provide() or os.environ.get("AWS_ENDPOINT")
            self.region: str = (
                os.environ.get("AWS_REGION") or session.get_config_variable("region") or "us-east-1"
            )
            bundle = session.get_config_variable("ca_bundle")
            self.ca_certificates = Path(bundle).read_bytes() if bundle else None
        except (BotoCoreError, OSError) as error:
            raise ConfigInvalid(f"cannot read the AWS configuration: {error}") from None
        if self.endpoint and not self.endpoint.startswith(("http://", "https://")):
            raise ConfigInvalid("the AWS endpoint URL must begin with https:// or http://")
        pays = os.environ.get("AWS_REQUEST_PAYER", "").lower() in ("true", "requester")
        self.payer = {"RequestPayer": "requester"} if pays else {}
        self._lock = Lock()
        self._client: Any = None
        self.is_anonymous = os.environ.get("AWS_SKIP_SIGNATURE", "").lower() in ("true", "1")
        if not self.is_anonymous:
            self.credentials()

    def credentials(self) -> S3Credential:
        """Returns the current credentials. Raises Unauthenticated."""
        try:
            found: Any = self._session.get_credentials()
            frozen = found and found.get_frozen_credentials()
        except (BotoCoreError, ClientError, OSError, ValueError) as error:
            raise Unauthenticated(f"cannot get AWS credentials: {error}") from None
        if not frozen:
            raise Unauthenticated(
                "no AWS credentials were found: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true for a public bucket"
            )
        if not all(text.isascii() and text.isprintable() for text in frozen[:3] if text):
            raise Unauthenticated("the AWS credentials contain a line break or non-ASCII text")
        return {
            "access_key_id": frozen.access_key,
            "secret_access_key": frozen.secret_key,
            "token": frozen.token,
            "expires_at": datetime.now(UTC) + _CREDENTIALS_LIFE,
        }

    def client(self) -> Any:
        """Returns botocore's S3 client. It is slow, so it is used only for rare requests."""
        with self._lock:
            if self._client is None:
                config = Config(
                    connect_timeout=10,
                    read_timeout=120,
                    retries={"mode": "standard", "max_attempts": 5},
                    signature_version=botocore.UNSIGNED if self.is_anonymous else None,
                )
                self._client = self._session.create_client(
                    "s3", self.region, endpoint_url=self.endpoint, config=config
                )
            return self._client

    def volume_id(self, bucket: str) -> str:
        """Returns the id of the volume behind a bucket, or "" if the store is not Holdfast."""
        if not (self.is_anonymous or KEY_ID.search(self.credentials()["access_key_id"])):
            # The access key id does not have Holdfast's format, so this is another store.
            return ""
        try:
            found = self.client().head_bucket(Bucket=bucket)
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 403, 404):
                return ""  # The caller's next request fails too, and reports the cause.
            raise
        return str(found["ResponseMetadata"]["HTTPHeaders"].get(VOLUME_HEADER, ""))

    def part_bytes(self, bucket: str, key: str, part: int) -> int | None:
        """Returns the size of one part of an object, or of the whole object if `part` is 0.

        Returns None if the store does not report the size. It also returns None for an object that
        is encrypted with KMS, because the ETag of such an object is not an MD5 digest.
        """
        try:
            which = {"PartNumber": part} if part else {}
            found = self.client().head_object(Bucket=bucket, Key=key, **which, **self.payer)
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 416, 501):
                return None
            raise
        if "kms" in found.get("ServerSideEncryption", ""):
            return None
        return int(found["ContentLength"])
