"""The folder of a local cluster, with the ports and credentials that survive a restart."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import secrets
import shutil
import tempfile
from dataclasses import asdict, dataclass, field
from itertools import islice
from pathlib import Path

from holdfast.errors import ConfigInvalid, FailedPrecondition
from holdfast.local_cluster.layout import LocalLayout, free_ports

FORM_VERSION = 1
SOCKET_PATH_BYTES_MAX = 100
SECRET_BYTES = 32
_PREFIX = "holdfast-"
_TEMPORARY = "temporary"
"""The file that marks a temporary folder. If that folder is unlocked, its creator has died."""


@dataclass(frozen=True, slots=True)
class Ports:
    """The daemons' loopback ports, which are kept across restarts so that they find each other."""

    metadata: tuple[int, ...]
    data: tuple[int, ...]
    gateways: dict[str, int] = field(default_factory=dict)
    """The port of each gateway by name, including those that ran only at an earlier start."""

    def extended_for(self, layout: LocalLayout) -> Ports:
        """Returns these ports, and free ones for the daemons of `layout` that have none."""
        members = layout.metadata_nodes - len(self.metadata)
        nodes = max(0, layout.data_nodes - len(self.data))
        gateways = [name for name in layout.serve if name not in self.gateways]
        taken = {*self.metadata, *self.data, *self.gateways.values()}
        found = free_ports(members + nodes + len(gateways) + len(taken))
        free = (port for port in found if port not in taken)
        return Ports(
            (*self.metadata, *islice(free, members)),
            (*self.data, *islice(free, nodes)),
            self.gateways | dict(zip(gateways, free, strict=False)),
        )


class ClusterDirectory:
    """A cluster's folder, with cluster.json, the secret, the tenant's key and a folder per daemon.

    If `path` is None, the folder is temporary, and `remove` deletes it.
    """

    def __init__(self, path: Path | None) -> None:
        self.temporary = path is None
        if path is None:
            _sweep(Path(tempfile.gettempdir()))
            path = Path(tempfile.mkdtemp(prefix=_PREFIX))
        self.path = path.resolve()
        self.path.mkdir(parents=True, exist_ok=True)
        self._socket_folder: Path | None = None
        self._lock = -1

    @staticmethod
    def is_temporary(path: Path) -> bool:
        """Returns whether the cluster in `path` is deleted when it stops."""
        return (path / _TEMPORARY).exists()

    @property
    def secret_path(self) -> Path:
        return self.path / "cluster.secret"

    @property
    def key_path(self) -> Path:
        return self.path / "tenant.key"

    def lock(self) -> None:
        """Locks the folder against other clusters until `remove` or this process's exit. Raises
        FailedPrecondition if a cluster is already running in it."""
        descriptor = _locked(self.path)
        if descriptor is None:
            raise FailedPrecondition(
                f"a cluster is already running in {self.path}: stop it, or use another directory"
            )
        self._lock = descriptor
        if self.temporary:
            (self.path / _TEMPORARY).touch()

    def is_new(self) -> bool:
        return not (self.path / "cluster.json").exists()

    def create(self, layout: LocalLayout) -> Ports:
        """Chooses ports, generates the secret, and writes the layout to cluster.json."""
        ports = Ports((), ()).extended_for(layout)
        if not self.secret_path.exists():
            write_private(self.secret_path, secrets.token_hex(SECRET_BYTES))
        self._store(layout, ports)
        return ports

    def reopen(self, layout: LocalLayout) -> Ports:
        """Returns the ports of an existing cluster, with new ones for any added daemons.

        Raises FailedPrecondition if the number of metadata nodes or the tenant has changed, and
        ConfigInvalid if cluster.json is malformed.
        """
        path = self.path / "cluster.json"
        try:
            form = json.loads(path.read_text())
            if form["version"] != FORM_VERSION:
                raise ConfigInvalid(
                    f"{path} has version {form['version']}, but this program reads version "
                    f"{FORM_VERSION}"
                )
            stored = dict(form["ports"])
            gateways = dict(stored.get("gateways", {}))
            ports = Ports(tuple(stored["metadata"]), tuple(stored["data"]), gateways)
            tenant = str(form["layout"]["tenant"])
        except (ValueError, KeyError, TypeError) as error:
            raise ConfigInvalid(f"{path} was not written by this program: {error}") from error
        if len(ports.metadata) != layout.metadata_nodes:
            raise FailedPrecondition(
                f"{self.path} holds a cluster of {len(ports.metadata)} metadata nodes, not "
                f"{layout.metadata_nodes}: start it with {len(ports.metadata)}, then use "
                "`holdfast member add`"
            )
        if tenant != layout.tenant and self.key_path.exists():
            raise FailedPrecondition(
                f"{self.path} holds a cluster with tenant {tenant!r}, not {layout.tenant!r}: start "
                f"it with --tenant {tenant}, then use `holdfast tenant create {layout.tenant}`"
            )
        ports = ports.extended_for(layout)
        self._store(layout, ports)
        return ports

    def daemon(self, name: str) -> Path:
        """Returns the folder of one daemon, creating it if necessary."""
        path = self.path / name
        path.mkdir(exist_ok=True)
        return path

    def socket_path(self, name: str) -> Path:
        """Returns a data node's socket path, in a temporary folder if it would be too long here."""
        path = self.path / f"{name}.sock"
        if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
            return path
        if self._socket_folder is None:
            self._socket_folder = Path(tempfile.mkdtemp(prefix=_PREFIX))
        return self._socket_folder / f"{name}.sock"

    def remove(self) -> None:
        """Deletes the temporary folders, and releases the lock."""
        if self._socket_folder is not None:
            shutil.rmtree(self._socket_folder, ignore_errors=True)
        if self.temporary:
            shutil.rmtree(self.path, ignore_errors=True)
        if self._lock >= 0:
            # Unlock explicitly, because a forked child may still have the descriptor open.
            fcntl.flock(self._lock, fcntl.LOCK_UN)
        self.let_go()

    def let_go(self) -> None:
        """In a forked child, closes the inherited lock so that only the parent holds it."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _store(self, layout: LocalLayout, ports: Ports) -> None:
        form = {"version": FORM_VERSION, "layout": asdict(layout), "ports": asdict(ports)}
        beside = self.path / "cluster.json.new"
        beside.write_text(json.dumps(form, indent=2) + "\n")
        beside.replace(self.path / "cluster.json")


def _locked(folder: Path) -> int | None:
    """Locks a cluster's folder and returns the descriptor, or None if it is already locked."""
    descriptor = os.open(folder / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return None
    return descriptor


def _sweep(parent: Path) -> None:
    """Deletes this user's temporary folders that killed processes left, as they hold secrets."""
    for folder in parent.glob(f"{_PREFIX}*"):
        with contextlib.suppress(OSError):  # The folder was deleted meanwhile.
            own = folder.lstat().st_uid == os.getuid() and not folder.is_symlink()
            if not own or not ClusterDirectory.is_temporary(folder):
                continue
            descriptor = _locked(folder)
            if descriptor is not None:
                shutil.rmtree(folder, ignore_errors=True)
                os.close(descriptor)


def write_private(path: Path, text: str) -> None:
    """Writes a file that only its owner may read."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w", encoding="utf-8", errors="surrogateescape") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(text + "\n")
