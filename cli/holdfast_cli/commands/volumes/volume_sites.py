"""The commands of `holdfast volume` that concern other sites."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from holdfast import SharingStatus, SiteCopy
from holdfast.errors import FailedPrecondition
from holdfast_cli.commands.volumes.names import Name, NameOrSnapshot
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, Yes, byte_rate, confirm_unless
from holdfast_cli.output.console import (
    counted,
    human_bytes,
    human_time,
    print_json,
    progress_bars,
    say,
    table,
)
from holdfast_kvstore.settings.option_parsers import time_option

app = typer.Typer()
Site = Annotated[str, typer.Option("--site", help="The other site.")]


@app.command("share")
def share(
    context: typer.Context,
    name: Name,
    site: Site,
    replica: Annotated[
        bool | None,
        typer.Option("--replica/--no-replica", help="Whether the site keeps a full replica."),
    ] = None,
    fence_after: Annotated[
        float | None,
        time_option(
            "Make the replica the standby, which can be promoted even if the home is only cut "
            "off: the home stops serving after this long without contact with it. 0 undoes that.",
            0,
            show_default="a plain replica",
        ),
    ] = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Do not wait for the site, which you know was not promoted."),
    ] = False,
) -> None:
    """Make a volume appear at another site. Run it at the volume's home.

    Examples: [bold]holdfast volume share datasets --site us[/],
    [bold]holdfast volume share datasets --site us --replica[/]
    """
    with connection_of(context).cluster() as cluster:
        status = cluster.sharing(name).share(
            site, replica=replica, fence_after=fence_after, force=force
        )
    copy = status.copy_at(site)
    say(f"volume {name} is shared with site {site}, as a {copy.role if copy else 'cache'}")
    if copy and copy.role == "standby":
        say(
            f"the home stops serving it after {status.fence_after_s:g} s without word from {site}; "
            "--fence-after changes that"
        )


@app.command("unshare")
def unshare(
    context: typer.Context,
    name: Name,
    site: Site,
    force: Annotated[
        bool, typer.Option("--force", help="Do not wait for the site, which must not be promoted.")
    ] = False,
) -> None:
    """Take a volume away from a site, which drops its cache and replica.

    Example: [bold]holdfast volume unshare datasets --site us[/]
    """
    with connection_of(context).cluster() as cluster:
        cluster.sharing(name).unshare(site, force=force)
    say(f"volume {name} is no longer shared with site {site}")


@app.command("sites")
def sites(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Show a volume's home, the sites that have it, and the lag of its replicas.

    Example: [bold]holdfast volume sites datasets[/]
    """
    with connection_of(context).cluster() as cluster:
        status = cluster.sharing(name).status()
    if as_json:
        print_json(asdict(status))
        return
    moving = f"moving to {status.moving_to}" if status.moving_to else "-"
    state = "unreachable" if status.is_cut_off else status.problem or moving
    rows = [(status.home, "home", "-", state)]
    for copy in status.copies:
        state = copy.problem or ("-" if copy.is_current else "has not confirmed yet")
        rows.append((copy.site, copy.role, _lag(status, copy), state))
    table(("site", "role", "lag", "state"), rows)
    for copy in status.copies:
        if copy.held_bytes:
            say(
                f"{human_bytes(copy.held_bytes)} of deleted data are kept here until {copy.site} "
                f"has caught up, or is given up with `holdfast volume unshare {name} --site "
                f"{copy.site} --force`"
            )


@app.command("prefetch")
def prefetch(
    context: typer.Context,
    name: NameOrSnapshot,
    prefix: Annotated[str, typer.Argument(help="Only the paths that start with this.")] = "",
    bandwidth: Annotated[
        int | None,
        typer.Option(
            help="The most that may cross the link, such as 200MB/s.",
            parser=byte_rate,
            metavar="RATE",
        ),
    ] = None,
) -> None:
    """Fill this site's cache with the files of a volume whose home is elsewhere.

    Example: [bold]holdfast volume prefetch datasets@monday train/ --bandwidth 500MB/s[/]
    """
    with connection_of(context).cluster() as cluster, progress_bars() as bars:
        volume = cluster.volume(name)
        bar = bars.add_task("prefetching", total=None)
        sizes = (entry.size for entry in volume.list(prefix, recursive=True))
        bars.update(bar, total=sum(sizes) if prefix else volume.info().used_bytes)
        report = volume.prefetch(
            prefix,
            bytes_per_s=bandwidth or None,
            progress=lambda _, nbytes: bars.update(bar, completed=nbytes),
        )
    size, fetched = human_bytes(report.nbytes), human_bytes(report.fetched_bytes)
    say(f"prefetched {counted(report.files, 'file')} ({size}); {fetched} crossed the link")


@app.command("move-home")
def move_home(context: typer.Context, name: Name, site: Site) -> None:
    """Hand a volume over to another site while it is in use. Run it at the present home.

    This site keeps a replica. Ctrl-C cancels the move.

    Example: [bold]holdfast volume move-home datasets --site us[/]
    """
    with connection_of(context).cluster() as cluster, progress_bars() as bars:
        bar = bars.add_task("copying", total=None)

        def show(status: SharingStatus) -> None:
            if copy := status.copy_at(site):
                bars.update(bar, description=f"moving to {site}: {_lag(status, copy)}")

        cluster.sharing(name).move_home(site, progress=show)
    say(f"the home of volume {name} is site {site}")


@app.command("promote")
def promote(
    context: typer.Context,
    name: Name,
    force: Annotated[
        bool,
        typer.Option("--force", help="Promote the standby although the home responds."),
    ] = False,
    yes: Yes = False,
) -> None:
    """Make this site's replica the home of a volume whose home is lost for good.

    Example: [bold]holdfast volume promote datasets[/]
    """
    with connection_of(context).cluster() as cluster:
        sharing = cluster.sharing(name)
        status = sharing.status()
        if (copy := status.copy_at(status.site)) is None or not copy.has_replica:
            raise FailedPrecondition(f"site {status.site!r} has no complete replica of {name!r}")
        say(
            f"the replica has volume {name} as it was at {human_time(copy.as_of_ms)}, up to change "
            f"{copy.position}."
        )
        say(
            f"Lost will be every later change at {status.home} "
            f"({copy.lag_changes} known here), unfinished uploads, file locks and the change log."
        )
        if others := [each for each in (*status.sites, status.home) if each != status.site]:
            say(f"It stays shared with {', '.join(others)}, unless that site was removed.")
        question = f"Promote the replica at {status.site}?"
        if copy.role != "standby":
            say(
                f"If {status.home} is only cut off, it keeps accepting writes, and those are lost "
                "too. Promote no other replica."
            )
            question = f"Is site {status.home} lost for good? Promote the replica at {status.site}?"
        confirm_unless(yes, question)
        say("waiting until the old home must have stopped serving")
        sharing.promote(home_is_lost=True, force=force)
    say(f"the home of volume {name} is site {status.site}")


def _lag(status: SharingStatus, copy: SiteCopy) -> str:
    if copy.role in ("cache", "leaving"):
        return "-"
    if not copy.has_replica:
        return "first copy is running"
    if status.site != status.home:
        return f"as of {human_time(copy.as_of_ms)}"
    return (
        f"{counted(copy.lag_changes, 'change')}, {copy.lag_s:.1f} s" if copy.lag_changes else "none"
    )
