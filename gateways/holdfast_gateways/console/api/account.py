"""The session's identity, and a tenant's access keys and roles."""

from __future__ import annotations

from typing import Any

from holdfast import AccessRule, AdminClient
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_gateways.console.api.call import Arguments, Call, plain
from holdfast_gateways.console.sessions import Role, Session


def identity(of: Session) -> dict[str, Any]:
    """Returns the role, the tenant and the access key of a session."""
    return {"role": of.role.value, "tenant": of.tenant, "access_key": of.access_key}


def session(call: Call) -> object:
    """Returns the session's identity. Raises if the cluster no longer accepts its key."""
    try:
        if isinstance(call.client, AdminClient):
            call.client.status()
        elif call.session.role is Role.TENANT:
            call.client.describe_tenant()
        else:
            call.client.keys.list()
    except HoldfastError as error:
        if not error.retryable:
            raise
    return identity(call.session)


def list_keys(call: Call) -> object:
    """Returns the access keys, without secrets."""
    return plain(call.cluster.keys.list())


def _rules(arguments: Arguments) -> list[AccessRule]:
    actions = arguments.lines("actions")
    names = {name: arguments.lines(name) for name in ("volumes", "prefixes", "spaces", "topics")}
    further = [AccessRule.parse(text) for text in arguments.lines("rules") or ()]
    if actions is None and (not further or any(names.values())):
        raise InvalidArgument("choose at least one action")
    if further and actions and not any(names.values()):
        raise InvalidArgument(
            "the chosen actions would cover everything, beside the further rules: name what they "
            "are for, or choose none"
        )
    return [AccessRule(actions, **names), *further] if actions else further


def create_key(call: Call) -> object:
    """Creates an access key, and returns it with its secret."""
    arguments = call.arguments
    key = call.cluster.keys.create(
        rules=_rules(arguments),
        expires_in=arguments.seconds("expires_in") if arguments.text("expires_in") else None,
        description=arguments.text("description"),
    )
    return plain(key)


def revoke_key(call: Call) -> None:
    """Revokes an access key."""
    call.cluster.keys.revoke(call.arguments.text("id"))


def list_roles(call: Call) -> object:
    """Returns the roles."""
    return plain(call.cluster.roles.list())


def create_role(call: Call) -> None:
    """Creates a role. Each line of `claims` is `NAME=PATTERN`."""
    arguments = call.arguments
    claims: dict[str, list[str]] = {}
    for line in arguments.lines("claims") or ():
        claim, has_pattern, pattern = line.partition("=")
        if not has_pattern:
            raise InvalidArgument(f"the claim {line!r:.140} is not of the form NAME=PATTERN")
        claims.setdefault(claim.strip(), []).append(pattern.strip())
    call.cluster.roles.create(
        arguments.text("name").strip(),
        issuer=arguments.text("issuer").strip(),
        audience=arguments.text("audience").strip(),
        claims=claims,
        rules=_rules(arguments),
        lifetime=arguments.seconds("lifetime"),
        description=arguments.text("description"),
    )


def delete_role(call: Call) -> None:
    """Deletes a role, and revokes its keys."""
    call.cluster.roles.delete(call.arguments.text("name"))
