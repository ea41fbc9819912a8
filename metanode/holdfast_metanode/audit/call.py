"""Describes the caller of the current RPC and its address, for the audit records."""

from __future__ import annotations

import re
from contextvars import ContextVar

from holdfast_kvstore.security.audit import (
    ADDRESS_PATTERN,
    CLIENT_ADDRESS_HEADER,
    PROTOCOL_HEADER,
    PROTOCOL_PATTERN,
    host_of_peer,
)
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.connection import Connection
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records

_ADDRESS = re.compile(ADDRESS_PATTERN)
_PROTOCOL = re.compile(PROTOCOL_PATTERN)


class AuditCall:
    """The audit data of one RPC. The dispatcher creates it; authentication fills in the caller."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.credential = ("", "")
        """The tenant name and key that a call to a tenant service presents, still unchecked."""
        self.actor = ""
        """The caller's name, which is empty until the caller is authenticated."""
        self.key = ""
        self.subject = ""
        self.tenant: records.TenantRecord | None = None
        self.is_from_gateway = False
        """Whether the call has a valid gateway token, which vouches for its client's address."""
        self.act: audit.AuditRecord | None = None
        """The audit record of the call. It is attached to each command that the call proposes."""
        self.note = ""
        """Text that is put before the audit record's `detail` if the call succeeds. It is sent in
        the Raft command, so that members of all releases store the same text."""
        self.is_repeated = False
        """Whether this is the watch that a connected client keeps repeating. Its refusal for a
        suspended tenant is not recorded, because the client learns by it of the resumption."""
        self.is_in_command = False
        """Whether a Raft command has carried `act`. If none has, the record is queued and stored
        later, like the record of a refused call."""

    def caller(self) -> audit.AuditRecord:
        """Returns an audit record that identifies the caller. It omits the address of the gateway's
        client, because one batch can have the operations of several clients."""
        protocol = self.connection.headers.get(PROTOCOL_HEADER, "")
        address = host_of_peer(self.connection.peer)
        record = audit.AuditRecord(
            actor=self.actor,
            key=self.key,
            subject=self.subject,
            protocol=protocol if _PROTOCOL.fullmatch(protocol) else "native",
            address=address,
            gateway=address if self.is_from_gateway else "",
        )
        if self.tenant is not None:
            record.tenant_number, record.tenant = self.tenant.number, self.tenant.name
        return record

    def record(self) -> audit.AuditRecord:
        """Returns a record of the whole call, without an outcome."""
        record = self.caller()
        set_client_address(record, self.connection.headers.get(CLIENT_ADDRESS_HEADER, ""))
        if self.act is not None:
            record.MergeFrom(self.act)
        return record


CALL: ContextVar[AuditCall] = ContextVar("audit_call")


def set_client_address(record: audit.AuditRecord, address: str) -> None:
    """Records the client address that the caller reports. Only a gateway's report is trusted, and
    any other is stored as `claimed_address`."""
    if _ADDRESS.fullmatch(address):
        if record.gateway:
            record.address = address
        else:
            record.claimed_address = address


def attach_act(command: records.Command) -> None:
    """Makes `command` carry the record of the present call, if that is audited."""
    call = CALL.get(None)
    if call is not None and call.act is not None:
        command.audit.CopyFrom(call.record())
        command.audit.detail = f"{cleaned(call.note)} {command.audit.detail}".strip()
        call.is_in_command = True
