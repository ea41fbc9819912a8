"""`holdfast role`: manages the roles through which OIDC tokens get access keys."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from holdfast import Role
from holdfast.errors import InvalidArgument
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, Yes, confirm_unless, repeatable
from holdfast_cli.output.console import human_time, print_json, print_listing, say
from holdfast_kvstore.settings.option_parsers import time_option

app = typer.Typer(help="Manage roles, which exchange OIDC tokens for short-lived keys.")
_COLUMNS = ("role", "issuer", "audience", "claims", "rules", "lifetime", "last used", "description")
Name = Annotated[str, typer.Argument(help="The role's name.")]
Claims = Annotated[
    list[str],
    typer.Option(
        "--claim",
        help="What a claim must match, where * is any text. Repeatable: each claim must match one "
        "of its patterns.",
        metavar="NAME=PATTERN",
    ),
]
Rules = Annotated[
    list[str], repeatable("--rule", "Actions and what they are for, as in `key create`", "RULE")
]
Lifetime = Annotated[
    float, time_option("How long a key works without a renewal.", 2, show_default="1h")
]


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    issuer: Annotated[str, typer.Option(help="The tokens' issuer.", metavar="URL")],
    claims: Claims,
    rules: Rules,
    audience: Annotated[str, typer.Option(help="The tokens' audience.")] = "holdfast",
    lifetime: Lifetime = 3600.0,
    description: Annotated[str, typer.Option(help="What the role is for.")] = "",
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace it if it exists. A change ends its keys.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Create a role. An operator must have permitted its issuer.

    Example: [bold]holdfast role create trainer --issuer https://issuer.example.com --claim
    'sub=system:serviceaccount:training:*' --rule 'read,list volume=datasets'[/]
    """
    patterns: dict[str, list[str]] = {}
    for text in claims:
        claim, has_pattern, pattern = text.partition("=")
        if not has_pattern:
            raise InvalidArgument(f"--claim is {text!r}: write NAME=PATTERN, such as sub=team-*")
        patterns.setdefault(claim.strip(), []).append(pattern.strip())
    with connection_of(context).cluster() as cluster:
        role = cluster.roles.create(
            name,
            issuer=issuer,
            audience=audience,
            claims=patterns,
            rules=rules,
            lifetime=lifetime,
            description=description,
            replace=replace,
        )
    if as_json:
        print_json(asdict(role))
    else:
        say(f"role {role.name} is ready: its ARN is {role.arn}")


@app.command("list")
def list_roles(context: typer.Context, as_json: AsJson = False) -> None:
    """List the roles.

    Example: [bold]holdfast role list[/]
    """
    with connection_of(context).cluster() as cluster:
        roles = cluster.roles.list()
    print_listing(_COLUMNS, map(_cells, roles), map(asdict, roles), as_json)


@app.command("delete")
def delete(context: typer.Context, name: Name, yes: Yes = False) -> None:
    """Delete a role, and revoke its keys.

    Example: [bold]holdfast role delete trainer[/]
    """
    confirm_unless(yes, f"Delete role {name}, and revoke its keys?")
    with connection_of(context).cluster() as cluster:
        cluster.roles.delete(name)
    say(f"deleted role {name}")


@app.command("assume")
def assume(context: typer.Context, as_json: AsJson = False) -> None:
    """Print a short-lived key of a role, for a program that cannot use a token file.

    With --json, the key's id, secret and expiry are separate fields.

    Example: [bold]holdfast role assume --role demo/trainer --token-file token[/]
    """
    key = connection_of(context).assume_role()
    if as_json:
        print_json(asdict(key))
    else:
        print(key.token)


def _cells(role: Role) -> tuple[object, ...]:
    return (
        role.name,
        role.issuer,
        role.audience,
        " ".join(f"{claim}={it}" for claim, patterns in role.claims.items() for it in patterns),
        "; ".join(map(str, role.rules)),
        f"{role.lifetime:g} s",
        human_time(role.last_used_at_ms) if role.last_used_at_ms else "-",
        role.description,
    )
