"""Configures obstore for each provider: credentials, deadlines and retries."""

from __future__ import annotations

import os
import shutil
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from obstore.store import AzureStore, GCSStore, LocalStore, S3Store

if TYPE_CHECKING:
    from obstore.store import ClientConfig, ObjectStore, RetryConfig

    from holdfast._buckets.aws import Aws

_RETRIES: RetryConfig = {"max_retries": 10, "retry_timeout": timedelta(minutes=3)}
_CONNECTION_STRING = {
    "AccountName": "account_name",
    "AccountKey": "account_key",
    "BlobEndpoint": "endpoint",
    "SharedAccessSignature": "sas_key",
}


def s3_store(root: str, aws: Aws) -> ObjectStore:
    """Returns the store of "s3://bucket"."""
    options = _client_options(aws.endpoint)
    if aws.ca_certificates:
        options["root_certificate"] = aws.ca_certificates
    settings: dict[str, Any] = {"region": aws.region}
    if aws.endpoint:
        settings["endpoint"] = aws.endpoint
    if aws.is_anonymous:
        settings["skip_signature"] = True
    else:
        settings["credential_provider"] = aws.credentials
    bucket = root.removeprefix("s3://")
    return S3Store(bucket, client_options=options, retry_config=_RETRIES, **settings)


def other_store(root: str) -> ObjectStore:
    """Returns the store of "gs://bucket", "az://container" or "file://"."""
    if root == "file://":
        return LocalStore()
    if root.startswith("gs://"):
        options = _client_options(os.environ.get("GOOGLE_BASE_URL"))
        return GCSStore.from_url(root, client_options=options, retry_config=_RETRIES)
    settings = _azure_cli_settings()
    if "@" in root:
        settings.pop("account_name", None)
    endpoints = map(os.environ.get, ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"))
    options = _client_options(settings.get("endpoint"), *endpoints)
    return AzureStore.from_url(root, client_options=options, retry_config=_RETRIES, **settings)


def _azure_cli_settings() -> dict[str, Any]:
    """Returns the settings that the Azure CLI reads but obstore does not."""
    settings: dict[str, Any] = {
        "account_name": os.environ.get("AZURE_STORAGE_ACCOUNT"),
        "account_key": os.environ.get("AZURE_STORAGE_KEY"),
    }
    for field in os.environ.get("AZURE_STORAGE_CONNECTION_STRING", "").split(";"):
        name, _, value = field.partition("=")
        if name in _CONNECTION_STRING:
            settings[_CONNECTION_STRING[name]] = value
    folder = Path(os.environ.get("AZURE_CONFIG_DIR") or Path.home() / ".azure")
    if shutil.which("az") and (folder / "azureProfile.json").exists():
        # obstore tries explicit credentials first, then the Azure CLI's login, and then a managed
        # identity.
        settings["use_azure_cli"] = os.environ.get("AZURE_USE_AZURE_CLI", "true")
    return {name: value for name, value in settings.items() if value}


def _client_options(*endpoints: str | None) -> ClientConfig:
    """Returns the HTTP options. One fixed timeout suffices, as no request is larger than a part."""
    return {
        "allow_http": any(it and it.startswith("http://") for it in endpoints),
        "connect_timeout": timedelta(seconds=10),
        "read_timeout": timedelta(minutes=2),
        "timeout": timedelta(minutes=10),
    }
