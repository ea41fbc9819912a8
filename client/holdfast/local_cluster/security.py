"""The TLS and encryption settings of a local cluster's daemons, and the files that they name."""

from __future__ import annotations

import secrets
from pathlib import Path

from holdfast.errors import FailedPrecondition
from holdfast.local_cluster.certificates import Authority
from holdfast.local_cluster.directory import ClusterDirectory, write_private
from holdfast.local_cluster.layout import LocalLayout
from holdfast_kvstore.security.master_keys import KEY_BYTES

CA_FILE = "ca.pem"
_CERTIFICATE_FILE = "node.pem"
_KEY_FILE = "node.key"
_MASTER_KEY_FILE = "master.key"


def create_credentials(directory: ClusterDirectory, layout: LocalLayout) -> None:
    """Creates the files that `layout` needs and the directory lacks.

    Raises FailedPrecondition for encryption in a directory that was created without it.
    """
    folder = directory.path
    if layout.tls and not (folder / _CERTIFICATE_FILE).exists():
        authority = Authority(folder / CA_FILE)
        authority.issue(folder / _CERTIFICATE_FILE, folder / _KEY_FILE, ["127.0.0.1"])
    if layout.encryption and not (folder / _MASTER_KEY_FILE).exists():
        if not directory.is_new():
            raise FailedPrecondition(
                f"{folder} has no {_MASTER_KEY_FILE}: restore that file, or use a new directory if "
                "this cluster was created without encryption"
            )
        write_private(folder / _MASTER_KEY_FILE, secrets.token_hex(KEY_BYTES))


def encryption_settings(folder: Path) -> dict[str, object]:
    """Returns the `[encryption]` section. A directory that was created with it keeps it."""
    path = folder / _MASTER_KEY_FILE
    return {"encryption": {"key_file": str(path)}} if path.exists() else {}


def tls_settings(folder: Path) -> dict[str, str]:
    """Returns the content of a data node's `[tls]` section."""
    files = {"certificate": _CERTIFICATE_FILE, "key": _KEY_FILE, "ca_file": CA_FILE}
    return {setting: str(folder / name) for setting, name in files.items()}
