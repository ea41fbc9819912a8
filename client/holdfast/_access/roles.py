"""Manages a tenant's roles, and exchanges OIDC tokens for their keys."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from holdfast._access.keys import AccessKey, key_of, scope_of_rules
from holdfast._access.rules import AccessRule, checked_texts
from holdfast._meta import metadata_methods as methods
from holdfast._meta.admin import DEADLINE_S
from holdfast._meta.credentials import TenantCredential
from holdfast._meta.tls import Tls, pems_of
from holdfast._volumes.namespace import Namespace
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_text, lifetime_ms
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.objects.access import ANY_TENANT
from holdfast_kvstore.security.roles import SESSION_BYTES, parse_token, role_arn, split_role
from holdfast_kvstore.settings.addresses import split_addresses
from holdfast_proto import identity_pb2 as pb


@dataclass(frozen=True, slots=True)
class Role:
    """Defines which OIDC tokens get an access key, and what it permits. See `Roles.create`."""

    name: str
    id: str
    arn: str
    """The value for AWS_ROLE_ARN."""
    issuer: str
    audience: str
    claims: dict[str, tuple[str, ...]]
    rules: tuple[AccessRule, ...]
    lifetime: float
    """The lifetime of the role's keys, in seconds."""
    description: str
    created_at_ms: int
    last_used_at_ms: int
    """When the role was last used, to within a minute, or 0 if no use is known."""


class Roles:
    """`cluster.roles`: lets the holders of OIDC tokens get short-lived access keys.

        cluster.roles.create(
            "trainer",
            issuer="https://kubernetes.default.svc.cluster.local",
            audience="holdfast",
            claims={"sub": "system:serviceaccount:training:*"},
            rules=["read,list volume=datasets"],
        )

    Only the tenant's own API key can use it.
    """

    def __init__(self, namespace: Namespace, tenant: str) -> None:
        self._namespace = namespace
        self._tenant = tenant

    def create(
        self,
        name: str,
        *,
        issuer: str,
        audience: str,
        claims: Mapping[str, str | Iterable[str]],
        rules: Iterable[AccessRule | str],
        lifetime: float = 3600,
        description: str = "",
        replace: bool = False,
    ) -> Role:
        """Creates a role.

        Args:
            name: Up to 64 letters, digits, ".", "_" and "-".
            issuer: The token's `iss`. An operator must have permitted it.
            audience: What the token's `aud` must contain.
            claims: For each claim, patterns of which one must match. "*" stands for any text. A
                name that starts with "/" is a JSON pointer.
            rules: What its keys permit, as for `AccessKeys.create`.
            lifetime: Seconds for which a key works without a renewal, up to 12 hours.
            description: Up to 256 characters that say what the role is for.
            replace: Whether to replace a role of this name. A change revokes the role's keys.
        """
        texts = {"name": name, "issuer": issuer, "audience": audience, "description": description}
        for what, text in texts.items():
            check_text(what, text)
        if not isinstance(claims, Mapping):
            raise InvalidArgument("claims must map the name of each claim to its patterns")
        trust = pb.RoleTrust(
            issuer=issuer, audience=audience, lifetime_ms=lifetime_ms("lifetime", lifetime)
        )
        for claim in sorted(claims, key=str):
            check_text("the name of a claim", claim)
            patterns = claims[claim]
            listed = [patterns] if isinstance(patterns, str) else patterns
            trust.claims.add(claim=claim, patterns=checked_texts(f"claim {claim!r}", listed))
        request = pb.RoleRequest(
            name=name,
            trust=trust,
            scope=scope_of_rules(rules),
            description=description,
            replace=bool(replace),
        )
        return self._role_of(self._namespace.change(methods.PUT_ROLE, request))

    def list(self) -> list[Role]:
        """Returns the tenant's roles, sorted by name."""
        roles: list[Role] = []
        while True:
            request = pb.RoleRequest(name=roles[-1].name if roles else "")
            page = self._namespace.call(methods.LIST_ROLES, request)
            roles += map(self._role_of, page.roles)
            if not page.more:
                return roles

    def delete(self, name: str) -> None:
        """Deletes a role, and revokes its keys. Raises NotFound."""
        check_text("name", name)
        self._namespace.change(methods.DELETE_ROLE, pb.RoleRequest(name=name))

    def _role_of(self, info: pb.RoleInfo) -> Role:
        key, trust = key_of(info.key), info.trust
        return Role(
            name=key.role,
            id=key.id,
            arn=role_arn(self._tenant, key.role),
            issuer=trust.issuer,
            audience=trust.audience,
            claims={each.claim: tuple(each.patterns) for each in trust.claims},
            rules=key.rules,
            lifetime=trust.lifetime_ms / 1000,
            description=key.description,
            created_at_ms=key.created_at_ms,
            last_used_at_ms=key.last_used_at_ms,
        )


class TokenExchange:
    """Exchanges OIDC tokens for access keys, to give the keys to other programs. Thread-safe.

        with contextlib.closing(holdfast.TokenExchange("meta-1:7300", tls=tls)) as exchange:
            key = exchange.assume_role("demo/trainer", token)

    Args:
        address, tls, protocol, gateway_token: As for `connect`.
        deadline_s: The deadline of each call in seconds.
    """

    def __init__(
        self,
        address: str | Sequence[str],
        *,
        tls: Tls | None = None,
        deadline_s: float = DEADLINE_S,
        protocol: str = "native",
        gateway_token: Callable[[], str] | None = None,
    ) -> None:
        nobody = TenantCredential(ANY_TENANT, None, protocol, gateway_token)
        self._metadata = MetadataClient(split_addresses(address), nobody, pems_of(tls))
        self._deadline_s = deadline_s

    def assume_role(
        self, role: str, token: str, *, lifetime: float | None = None, session_name: str = ""
    ) -> AccessKey:
        """Exchanges a token for a new key with its secret. Raises Unauthenticated on a refusal.

        Args:
            role: `TENANT/NAME`, or the role's ARN.
            token: The JSON Web Token.
            lifetime: Seconds for which the key works. The role's lifetime is the upper limit.
            session_name: A label for the audit record.
        """
        for what, text in {"role": role, "token": token, "session_name": session_name}.items():
            check_text(what, text)
        tenant, name = split_role(role)
        request = pb.AssumeRoleRequest(
            tenant=tenant,
            name=name,
            token=parse_token(token.encode()),
            session=os.urandom(SESSION_BYTES),
            lifetime_ms=0 if lifetime is None else lifetime_ms("lifetime", lifetime),
            session_name=session_name,
        )
        reply = self._metadata.call(methods.ASSUME_ROLE, request, self._deadline_s)
        return key_of(reply.key, reply.secret)

    def close(self) -> None:
        """Closes every connection."""
        self._metadata.close()
