"""The services `Roles` and `TokenExchange`."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from itertools import islice
from typing import Any

from holdfast_kvstore.errors import InvalidArgument, StorageFull
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.audit import Category
from holdfast_kvstore.security.oidc import IssuerClient
from holdfast_kvstore.security.roles import SESSION_BYTES, TOKEN_BYTES_MAX, check_role_name
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.auth import access_keys
from holdfast_metanode.auth.issuers import Issuer, check_times, refusal, signed_claims
from holdfast_metanode.auth.trust import check_claims, check_trust
from holdfast_metanode.cluster.context import MemberContext, check_store_room
from holdfast_metanode.commands.files.context import STORE_FULL
from holdfast_metanode.services.calls.admission import scheduled
from holdfast_metanode.services.calls.callers import (
    ADMITTED_CALLER,
    authenticate,
    authenticate_writer,
    calling_api_key,
)
from holdfast_metanode.state import access
from holdfast_metanode.state.key_history import last_use
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records
from holdfast_proto import identity_pb2 as pb
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.identity_pb2_grpc import RolesServicer, TokenExchangeServicer

_PAGE_ROLES = 32
_SESSION_NAME = re.compile(r"[\w+=,.@-]{0,64}", re.ASCII)


class RolesService(RolesServicer):
    """Manages roles. Only a tenant's own API key may call this service."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    @audited("name")
    async def PutRole(self, request: pb.RoleRequest, context: Any) -> pb.RoleInfo:
        member = self._member
        tenant, caller = await authenticate_writer(member)
        caller.require_tenant_key("creating a role")
        request.DiscardUnknownFields()
        check_role_name(request.name)
        check_trust(request.trust)
        if request.trust.issuer not in (it.url for it in member.config.identity.issuers):
            raise InvalidArgument(
                f"the cluster does not know the issuer {request.trust.issuer!r:.200}: an operator "
                "must add exactly this URL to identity.issuers on the metadata nodes"
            )
        check_store_room(member)
        wanted = ns.AccessKeyRequest(description=request.description, scope=request.scope)
        info = access_keys.new_key_info(wanted, member.clock.unix_ms())
        info.role.name, info.role.id = request.name, info.id
        role = records.AccessKeyRecord(tenant_number=tenant.number, info=info, trust=request.trust)
        role.creator = calling_api_key(member)
        command = records.Command(put_role=records.PutRole(role=role, replace=request.replace))
        return await self._propose(command, caller, request)

    @audited("name")
    async def DeleteRole(self, request: pb.RoleRequest, context: Any) -> pb.RoleInfo:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("deleting a role")
        check_role_name(request.name)
        delete = records.DeleteRole(tenant_number=tenant.number, name=request.name)
        return await self._propose(records.Command(delete_role=delete), caller, request)

    @not_audited
    async def ListRoles(self, request: pb.RoleRequest, context: Any) -> pb.RolePage:
        page = pb.RolePage()
        with await self._member.confirmed_view() as view:
            tenant, caller = authenticate(self._member, view)
            caller.require_tenant_key("listing roles")
            if request.name:
                check_role_name(request.name)
            ids = access.role_ids(view.reader, tenant.number, request.name)
            for role_id in islice(ids, _PAGE_ROLES):
                role = access.stored_access_key(view.reader, role_id)
                assert role is not None, "a role's name is deleted with it"
                role.info.last_used_at_ms = last_use(view.reader, tenant.number, role_id)
                page.roles.add(key=role.info, trust=role.trust)
        page.more = len(page.roles) == _PAGE_ROLES
        return page

    async def _propose(
        self, command: records.Command, caller: access.Caller, request: pb.RoleRequest
    ) -> pb.RoleInfo:
        client_id = request.client_id and caller.session_prefix + request.client_id
        result = await self._member.proposer.propose(command, client_id, request.sequence)
        return pb.RoleInfo(key=result.access_key.info, trust=result.access_key.trust)


class TokenExchangeService(TokenExchangeServicer):
    """Exchanges OIDC tokens for keys. It reveals nothing before it has verified the signature."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        clock = member.clock.monotonic_ms
        self._issuers = [
            Issuer(IssuerClient(it.url, it.ca_file), it.jwks_url, it.token, clock)
            for it in member.config.identity.issuers
        ]
        self._issue_in_turn = scheduled(self._issue, member)

    @audited("name")
    async def AssumeRole(self, request: pb.AssumeRoleRequest, context: Any) -> ns.AccessKeyReply:
        member, call = self._member, CALL.get()
        member.require_leader()
        _check_request(request)
        claims = await signed_claims(self._issuers, request.token)
        call.subject = claims["sub"]
        check_times(claims, member.clock.unix_ms() / 1000)
        with await member.confirmed_view() as view:
            role = _trusting_role(view, request, claims)
            call.tenant = view.tenant_of_number(role.tenant_number)
            key = self._key(view, role, request, claims)
        assert call.act is not None
        call.act.category = Category.ADMIN
        call.act.detail = f"issuer={role.trust.issuer} session_name={request.session_name!r}"
        call.actor, call.key = f"role:{role.info.id}", key.info.id
        admitted = ADMITTED_CALLER.set((call.tenant, access.Caller(role.tenant_number, role.info)))
        try:
            key = await self._issue_in_turn(key, context)
        finally:
            ADMITTED_CALLER.reset(admitted)
        key.info.last_used_at_ms = member.clock.unix_ms()
        return ns.AccessKeyReply(key=key.info, secret=access_keys.secret_of(member.secret, key))

    def _key(
        self,
        view: StateView,
        role: records.AccessKeyRecord,
        request: pb.AssumeRoleRequest,
        claims: dict[str, Any],
    ) -> records.AccessKeyRecord:
        """Returns the access key of a role session. Its id stays the same across renewals, so that
        a retried call finds its stored result."""
        whose = json.dumps([role.tenant_number, request.name, claims["iss"], claims["sub"]])
        digest = hashlib.blake2b(whose.encode(), key=request.session, person=b"hf session id")
        now_ms, longest_ms = self._member.clock.unix_ms(), role.trust.lifetime_ms
        info = ns.AccessKeyInfo(
            id="HF" + base64.b32encode(digest.digest()).decode()[:18],
            description=f"role {request.name} for {claims['sub']}",
            scope=role.info.scope,
            created_at_ms=now_ms,
            expires_at_ms=now_ms + min(request.lifetime_ms or longest_ms, longest_ms),
            role=role.info.role,
            subject=claims["sub"],
        )
        renewed = access.find_access_key(view.reader, info.id)
        if renewed is None and self._member.is_store_overdrawn():
            raise StorageFull(STORE_FULL)
        # Reuse the secret only if the key has not expired, so that an expired secret stays invalid.
        salt = renewed.secret.salt if renewed and renewed.info.expires_at_ms > now_ms else b""
        return access_keys.record_of(self._member.secret, role.tenant_number, info, salt)

    async def _issue(self, key: records.AccessKeyRecord, context: Any) -> records.AccessKeyRecord:
        authenticate(self._member)  # It refuses a suspended tenant.
        return (await self._member.proposer.propose(records.Command(assume_role=key))).access_key


def _check_request(request: pb.AssumeRoleRequest) -> None:
    check_role_name(request.name)
    if len(request.token) > TOKEN_BYTES_MAX:
        raise InvalidArgument(f"the token is longer than {TOKEN_BYTES_MAX} bytes")
    if len(request.session) != SESSION_BYTES:
        raise InvalidArgument(f"session must be {SESSION_BYTES} random bytes")
    if not _SESSION_NAME.fullmatch(request.session_name):
        raise InvalidArgument("a session's name has up to 64 letters, digits and any of _+=,.@-")


def _trusting_role(
    view: StateView, request: pb.AssumeRoleRequest, claims: dict[str, Any]
) -> records.AccessKeyRecord:
    number = view.tenant_number(request.tenant)
    role = access.find_role(view.reader, number, request.name) if number else None
    if role is None or role.trust.issuer != claims["iss"]:
        raise refusal(
            f"the tenant does not exist, or has no role {request.name!r} for its issuer",
            Reason.NOT_TRUSTED,
        )
    check_claims(role.trust, claims)
    return role
