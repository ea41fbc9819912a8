"""`holdfast key`: manages a tenant's access keys."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from holdfast import AccessKey, AccessRule
from holdfast.errors import InvalidArgument
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, Overwrite, Yes, confirm_unless, repeatable
from holdfast_cli.output.console import human_time, print_json, print_listing, say
from holdfast_cli.output_file import IssuedKey, KeyFile, issue_key
from holdfast_kvstore.objects.access import split_token
from holdfast_kvstore.settings.option_parsers import time_option

app = typer.Typer(help="Manage access keys, which permit less than a tenant's API key.")
_COLUMNS = (
    "key",
    "actions",
    "volumes",
    "prefixes",
    "spaces",
    "topics",
    "groups",
    "expires",
    "last used",
    "description",
)


Volumes = Annotated[list[str] | None, repeatable("--volume", "A volume, which may end with *")]
Prefixes = Annotated[
    list[str] | None, repeatable("--prefix", "A folder (a/), or the start of paths (a*)", "PATH")
]
Spaces = Annotated[list[str] | None, repeatable("--space", "A KV space, which may end with *")]
Topics = Annotated[list[str] | None, repeatable("--topic", "A topic, which may end with *")]
Groups = Annotated[
    list[str] | None,
    repeatable(
        "--group",
        "A consumer group, which may end with *",
        show_default="any, unless it only reads",
    ),
]
Actions = Annotated[
    list[str] | None,
    typer.Option(
        "--actions",
        "--action",
        help="Any of read, list, write, delete, manage, create, delete-current and audit, "
        "comma-separated.",
        show_default="read,list,write,delete",
        metavar="LIST",
    ),
]
Rules = Annotated[
    list[str] | None,
    typer.Option(
        "--rule",
        help="Instead of the options above: actions and what they are for, such as 'read,list "
        "volume=work prefix=datasets/'. Repeatable.",
        metavar="RULE",
    ),
]
Lifetime = Annotated[
    float | None,
    time_option(
        "Time after which the key stops working, such as 12h.", 0.001, show_default="never"
    ),
]


@app.command("create")
def create(
    context: typer.Context,
    volumes: Volumes = None,
    prefixes: Prefixes = None,
    spaces: Spaces = None,
    topics: Topics = None,
    groups: Groups = None,
    actions: Actions = None,
    rules: Rules = None,
    expires_in: Lifetime = None,
    description: Annotated[str, typer.Option(help="What the key is for.")] = "",
    key_file: KeyFile = None,
    force: Overwrite = False,
    as_json: AsJson = False,
) -> None:
    """Create an access key, whose secret is shown only once.

    A key that names no volume, prefix, space or topic has access to all of them. Otherwise it has
    access only to those that it names. With --json, the key's id and secret are separate fields, as
    S3 and Kafka clients need them.

    Example: [bold]holdfast key create --volume datasets --prefix public/ --actions read,list
    --expires-in 7d --key-file reader.key[/]
    """
    if as_json and key_file is not None:
        raise InvalidArgument("--json prints the secret: pass either --json or --key-file")
    with connection_of(context).cluster() as cluster:

        def new_key() -> AccessKey:
            return cluster.keys.create(
                volumes=volumes or None,
                prefixes=prefixes or None,
                spaces=spaces or None,
                topics=topics or None,
                groups=groups or None,
                actions=[a.strip() for a in ",".join(actions).split(",")] if actions else None,
                rules=rules or None,
                expires_in=expires_in,
                description=description,
            )

        if as_json:
            print_json(asdict(new_key()))
        else:
            issue_key(lambda: _issued(new_key()), key_file, force)


@app.command("list")
def list_keys(context: typer.Context, as_json: AsJson = False) -> None:
    """List the access keys, without their secrets. A key has a line for each rule.

    Example: [bold]holdfast key list[/]
    """
    with connection_of(context).cluster() as cluster:
        keys = cluster.keys.list()
    rows = (_cells(key, rule) for key in keys for rule in key.rules)
    print_listing(_COLUMNS, rows, map(_public_values, keys), as_json)


@app.command("revoke")
def revoke(
    context: typer.Context,
    key_id: Annotated[str, typer.Argument(help="The key's id, from `key list`.", metavar="ID")],
    yes: Yes = False,
) -> None:
    """Revoke an access key.

    Metadata nodes refuse it at once, and data nodes within 60 seconds.

    Example: [bold]holdfast key revoke HFK3T7QZ2M5XW4RB6YDA[/]
    """
    if split_token(key_id):  # Refuse a token before the prompt below prints its secret.
        raise InvalidArgument("that is a secret token: pass the key's id, which starts with HF")
    confirm_unless(yes, f"Revoke access key {key_id}?")
    with connection_of(context).cluster() as cluster:
        cluster.keys.revoke(key_id)
    say(f"revoked access key {key_id}")


def _issued(key: AccessKey) -> IssuedKey:
    return IssuedKey(f"access key {key.id}", key.token)


def _public_values(key: AccessKey) -> dict[str, object]:
    return {name: value for name, value in asdict(key).items() if name not in ("secret", "token")}


def _cells(key: AccessKey, rule: AccessRule) -> tuple[object, ...]:
    is_limited = rule.volumes or rule.prefixes or rule.spaces or rule.topics
    covers_all = not is_limited and rule.actions != ("audit",)
    return (
        key.id,
        ",".join(rule.actions),
        ",".join(rule.volumes) or ("*" if covers_all or rule.prefixes else "-"),
        ",".join(rule.prefixes) or "-",
        ",".join(rule.spaces) or ("*" if covers_all else "-"),
        ",".join(rule.topics) or ("*" if covers_all else "-"),
        ",".join(rule.groups) or ("*" if covers_all or rule.topics else "-"),
        human_time(key.expires_at_ms) if key.expires_at_ms else "never",
        human_time(key.last_used_at_ms) if key.last_used_at_ms else "-",
        key.description,
    )
