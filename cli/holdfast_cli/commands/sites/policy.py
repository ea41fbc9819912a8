"""`holdfast policy`: says at which sites data may be stored, cached and read."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from holdfast.errors import DeadlineExceeded, FailedPrecondition
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import fields_of, inform, print_json, say, table
from holdfast_kvstore.settings.option_parsers import time_option
from holdfast_proto import residency_pb2 as pb

app = typer.Typer(help="Keep data at the sites where it may be (operators).")
_FIELDS = ("store", "cache", "read", "replicas")
_LOOK_S = 0.2


def _selectors(name: str, text: str) -> object:
    return typer.Option(name, help=f"{text}; may be repeated.", metavar="SELECTOR")


Tenant = Annotated[str, typer.Argument(help="The tenant.")]
Volume = Annotated[
    str | None, typer.Option(help="One volume, instead of all whose home is this site.")
]


@app.command("set")
def set_policy(
    context: typer.Context,
    tenant: Tenant,
    volume: Volume = None,
    store: Annotated[list[str] | None, _selectors("--store", "Sites that may store it")] = None,
    cache: Annotated[list[str] | None, _selectors("--cache", "Sites that may cache it")] = None,
    read: Annotated[list[str] | None, _selectors("--read", "Sites that may read it")] = None,
    replica: Annotated[
        list[str] | None, _selectors("--replica", "Where a replica must be kept")
    ] = None,
    no_export: Annotated[
        bool, typer.Option("--no-export", help="Forbid copies to other object stores.")
    ] = False,
    wait: Annotated[float, time_option("How long to wait for purges.", 0)] = 60,
) -> None:
    """Replace a residency policy, and wait until other sites have purged what it forbids.

    A selector is *, or labels that a site must all have, such as region=eu,tier=gold.
    Storing includes caching, and caching includes reading. Other sites get nothing.

    Example: [bold]holdfast policy set team-a --volume records --store region=eu[/]
    """
    with connection_of(context).admin() as admin:
        status = admin.policies.set(
            tenant,
            volume,
            store=store or (),
            cache=cache or (),
            read=read or (),
            replicas=replica or (),
            no_export=no_export,
        )
        say(f"the policy of {_subject(tenant, volume)} is in force")
        end_s = time.monotonic() + wait
        while status.purging != status.diverged and time.monotonic() < end_s:
            time.sleep(_LOOK_S)
            found = (
                it for it in admin.policies.list(tenant, volume) if it.volume == (volume or "")
            )
            status = next(found, pb.PolicyStatus())
    for problem in status.problems:
        inform(problem)
    if waiting := [site for site in status.purging if site not in status.diverged]:
        raise DeadlineExceeded(
            f"site {', '.join(waiting)} has not confirmed the purge. It gets no more data, "
            "and purges once it is reachable: see `holdfast policy list`"
        )
    if status.diverged:
        raise FailedPrecondition(
            f"the purge is not complete until the diverged copies at site "
            f"{', '.join(status.diverged)} are deleted"
        )
    covered = f"volume {volume}" if volume else "a volume whose home is here"
    say(f"purge complete: no other site has a forbidden copy of {covered}")
    if volume:
        say("the policy does not cover clones and copies of files that were made before it")


@app.command("clear")
def clear(context: typer.Context, tenant: Tenant, volume: Volume = None) -> None:
    """Remove a policy. Volumes that it unshared are not shared again, and no replica is removed.

    Example: [bold]holdfast policy clear team-a --volume records[/]
    """
    with connection_of(context).admin() as admin:
        admin.policies.clear(tenant, volume)
    say(f"{_subject(tenant, volume)} has no policy of its own now")


@app.command("list")
def list_policies(
    context: typer.Context,
    tenant: Annotated[str, typer.Argument(help="Only this tenant's.")] = "",
    as_json: AsJson = False,
) -> None:
    """List the policies of this site, with unfinished purges and missing replicas.

    Example: [bold]holdfast policy list[/]
    """
    with connection_of(context).admin() as admin:
        policies = admin.policies.list(tenant)
    if as_json:
        print_json([_described(policy) for policy in policies])
        return
    rows = [
        (
            *(policy.tenant, policy.volume or "(all)"),
            *(" ".join(getattr(rule, field)) or "-" for field in _FIELDS),
            "forbidden" if rule.no_export else "-",
            f"purging at {', '.join(policy.purging)}" if policy.purging else "in force",
        )
        for policy in policies
        for rule in policy.rules
    ]
    table(("tenant", "volume", *_FIELDS, "exports", "state"), rows)
    for policy in policies:
        for problem in policy.problems:
            inform(f"{_subject(policy.tenant, policy.volume)}: {problem}")


@app.command("explain")
def explain(
    context: typer.Context,
    tenant: Tenant,
    volume: Volume = None,
    site: Annotated[str, typer.Option(help="Only this site.")] = "",
    as_json: AsJson = False,
) -> None:
    """Say why each site may or may not store, cache and read the data.

    A site also needs the volume to be shared with it: see `holdfast volume sites`.

    Example: [bold]holdfast policy explain team-a --volume records --site us[/]
    """
    with connection_of(context).admin() as admin:
        verdicts = admin.policies.explain(tenant, volume, site)
    if as_json:
        print_json([fields_of(each, "site action is_allowed reason") for each in verdicts])
        return
    for each in verdicts:
        say(f"{each.site} {'may' if each.is_allowed else 'may not'} {each.action}: {each.reason}")


def _subject(tenant: str, volume: str | None) -> str:
    return f"volume {volume} of tenant {tenant}" if volume else f"tenant {tenant}"


def _described(policy: pb.PolicyStatus) -> dict[str, object]:
    return {
        "tenant": policy.tenant,
        "volume": policy.volume or None,
        "rules": [
            {name: list(getattr(rule, name)) for name in _FIELDS}
            | ({"no_export": True} if rule.no_export else {})
            for rule in policy.rules
        ],
        "purging": list(policy.purging),
        "diverged": list(policy.diverged),
        "problems": list(policy.problems),
    }
