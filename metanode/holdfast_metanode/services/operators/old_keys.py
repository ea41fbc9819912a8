"""Finds and revokes what a tenant's earlier API keys have created."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from copy import copy
from itertools import islice

from holdfast_kvstore.errors import FailedPrecondition, NotFound
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import access, triggers
from holdfast_proto import command_pb2 as records

_PAGE = 1000
_REVOKED_AT_ONCE = 32
_LISTED_MAX = 20


async def created_keys(
    member: MemberContext, tenant: records.TenantRecord
) -> list[records.AccessKeyRecord]:
    """Returns the valid access keys and roles of earlier API keys, without those that end with
    another key or role."""
    found, after = [], ""
    while True:
        with await member.confirmed_view() as view:
            ids = list(islice(access.access_key_ids(view.reader, tenant.number, after), _PAGE))
            keys = filter(None, [access.find_access_key(view.reader, it) for it in ids])
        found += [
            key
            for key in keys
            if not (key.info.parent or key.info.subject)
            and not 0 < key.info.expires_at_ms <= member.clock.unix_ms()
            and access.is_earlier_creator(tenant, key.creator)
        ]
        if len(ids) < _PAGE:
            return found
        after = ids[-1]


async def describe_created(member: MemberContext, tenant: records.TenantRecord) -> list[str]:
    """Returns one line for each access key, role and trigger of earlier API keys."""
    lines = [
        f"role {key.info.role.name}"
        if key.HasField("trust")
        else f"access key {key.info.id} {key.info.description!r}"
        for key in await created_keys(member, tenant)
    ]
    with member.machine.view() as view:
        return lines + [
            f"trigger {it.name}" for it in triggers.of_earlier_keys(view.reader, tenant)
        ]


def choice_needed(tenant: records.TenantRecord, created: list[str]) -> FailedPrecondition:
    """Returns the error that lists `created`, and asks what is to become of it."""
    rest = [f"and {len(created) - _LISTED_MAX} more"] if len(created) > _LISTED_MAX else []
    return FailedPrecondition(
        f"nothing was revoked, because earlier API keys of tenant {tenant.name!r} may have created "
        f"the following: {'; '.join(created[:_LISTED_MAX] + rest)}. Add `--created revoke` to end "
        "all of that, or `--created keep` if the old key has not leaked"
    )


async def revoke_created(member: MemberContext, tenant: records.TenantRecord) -> None:
    """Revokes the `created_keys`. It is safe to repeat."""

    async def revoke(key: records.AccessKeyRecord) -> None:
        command, number = records.Command(), tenant.number
        if key.HasField("trust"):
            command.delete_role.tenant_number, command.delete_role.name = number, key.info.role.name
        else:
            command.revoke_access_key.tenant_number = number
            command.revoke_access_key.id = key.info.id
        CALL.set(call := copy(CALL.get()))  # Each task's command gets its own audit record.
        call.note = f"revoked={key.info.id}"
        with suppress(NotFound):
            await member.proposer.propose(command)

    keys = await created_keys(member, tenant)
    for first in range(0, len(keys), _REVOKED_AT_ONCE):
        await asyncio.gather(*map(revoke, keys[first : first + _REVOKED_AT_ONCE]))
