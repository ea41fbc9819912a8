"""The temporary tenant that owns everything that a validation creates."""

from __future__ import annotations

import contextlib
import re
import secrets
from dataclasses import dataclass

from holdfast import AdminClient, Cluster, Timeouts, Transport, connect
from holdfast.errors import FailedPrecondition, NotFound
from holdfast_cli.connection import ConnectionOptions

_NAME = re.compile(r"holdfast-validate-[0-9a-f]{12}")
_REMOVAL_ATTEMPTS = 3


@dataclass(frozen=True, slots=True)
class ScratchTenant:
    """A temporary tenant with its API key and connection options."""

    connection: ConnectionOptions
    name: str
    key: str

    def __repr__(self) -> str:
        return f"<ScratchTenant {self.name}>"

    @property
    def deadline_s(self) -> float:
        return self.connection.deadline_s

    def connect(self, transport: Transport = "auto") -> Cluster:
        seconds = self.deadline_s
        return connect(
            self.connection.address,
            tenant=self.name,
            key=self.key,
            transport=transport,
            tls=self.connection.tls,
            timeouts=Timeouts(
                get_s=seconds,
                put_s=seconds,
                metadata_s=seconds,
                connect_s=max(1.0, seconds / 3),
                file_s=seconds,
            ),
        )


def new_tenant_name() -> str:
    """Returns a name that `scratch_tenants` recognizes."""
    return f"holdfast-validate-{secrets.token_hex(6)}"


def scratch_tenants(admin: AdminClient) -> list[str]:
    """Returns the tenants of validations that are running, or could not clean up."""
    return [tenant.name for tenant in admin.list_tenants() if _NAME.fullmatch(tenant.name)]


def remove_tenant(connection: ConnectionOptions, admin: AdminClient, name: str, key: str) -> None:
    """Deletes a scratch tenant and its data, if it exists. Issues a key if `key` is empty."""
    with contextlib.suppress(NotFound):
        if not key:
            admin.revoke_old_keys(name, created="keep")  # A tenant has at most two keys.
            key = admin.rotate_key(name).api_key
    if not key:
        return
    with ScratchTenant(connection, name, key).connect("tcp") as cluster:
        for attempts_left in reversed(range(_REMOVAL_ATTEMPTS)):
            for volume in cluster.volumes():
                cluster.delete_volume(volume, force=True)
            for topic in cluster.topics():
                cluster.delete_topic(topic)
            for space in admin.list_spaces(name):
                admin.delete_space(name, space.name)
            try:
                admin.delete_tenant(name)
                return
            except FailedPrecondition:
                # Retry, because an interrupted call may have created a space or volume meanwhile.
                if not attempts_left:
                    raise
