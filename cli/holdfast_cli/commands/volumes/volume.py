"""`holdfast volume`: manages a tenant's volumes and their snapshots."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from holdfast import Change, VolumeInfo
from holdfast.errors import InvalidArgument
from holdfast_cli.commands.volumes import review, volume_exports, volume_sites
from holdfast_cli.commands.volumes.names import Name, NameOrSnapshot, plain_name
from holdfast_cli.connection import connection_of
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.files.store import SCHEME
from holdfast_cli.options import (
    AcceptFewHosts,
    AsJson,
    ExistOk,
    QuotaBytes,
    QuotaFiles,
    Yes,
    confirm_unless,
)
from holdfast_cli.output.console import (
    counted,
    human_bytes,
    human_time,
    print_json,
    print_log,
    progress_bars,
    say,
    table,
    until_pipe_closes,
)
from holdfast_cli.output.reencoding import (
    Force,
    NewRedundancy,
    Wait,
    redundancy_text,
    wait_for_reencoding,
)
from holdfast_kvstore.objects.names import split_volume_name
from holdfast_kvstore.settings.option_parsers import size, time_option

app = typer.Typer(help="Manage volumes, the file trees of a tenant.")
_COLUMNS = ("volume", "size", "files", "snapshots", "redundancy", "quota", "created")
_CLONE_COLUMNS = ("origin", "last use", "unmerged", "expires")
_CHANGE_WIDTHS = (8, -19, -10)


Snapshot = Annotated[
    str, typer.Argument(help="The snapshot's name, unless the first argument is VOLUME@SNAPSHOT.")
]
ChangesKept = Annotated[
    int | None, typer.Option(help="Entries that the change log keeps; at first 100000.", min=0)
]
Audit = Annotated[
    str | None,
    typer.Option(help="What the audit log records of its files.", metavar="off|writes|all"),
]
ExpiresIn = Annotated[
    float | None,
    time_option("Delete the clone after this time, such as 2h, once it is merged; 0: never.", 0),
]
ExpireUnmerged = Annotated[
    bool, typer.Option("--expire-unmerged", help="Let it expire even with unmerged work.")
]
AddedBytes = Annotated[
    int | None,
    typer.Option(
        "--quota-added",
        help="Limit on the clone's growth, such as 1GiB; a plain number is MiB.",
        parser=lambda text: size("MiB", 1)(text) << 20,
        metavar="SIZE",
    ),
]
AddedFiles = Annotated[
    int | None, typer.Option("--files-added", help="Limit on the files that it adds.", min=1)
]


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    redundancy: Annotated[
        str | None,
        typer.Option(
            help='"single", "mirror:3" or "ec:4+2".', show_default="suits the number of hosts"
        ),
    ] = None,
    quota_bytes: QuotaBytes = None,
    quota_files: QuotaFiles = None,
    changes_kept: ChangesKept = None,
    audit: Audit = None,
    exist_ok: ExistOk = False,
    force: AcceptFewHosts = False,
) -> None:
    """Create a volume.

    Example: [bold]holdfast volume create datasets --quota 2TiB[/]
    """
    with connection_of(context).cluster() as cluster:
        volume = cluster.volume(
            name,
            create=True,
            exist_ok=exist_ok,
            redundancy=redundancy,
            quota_bytes=quota_bytes,
            quota_files=quota_files,
            changes_kept=changes_kept,
            audit=audit,
            force=force,
        )
    say(f"volume {name} is ready at {SCHEME}{name}/, with redundancy {volume.redundancy}")


@app.command("list")
def list_volumes(
    context: typer.Context,
    name: Annotated[
        str | None, typer.Argument(help="List this volume's snapshots.", callback=plain_name)
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List the volumes and the state of each clone, or the snapshots of one volume.

    Examples: [bold]holdfast volume list[/], [bold]holdfast volume list datasets[/]
    """
    with connection_of(context).cluster() as cluster:
        infos = cluster.describe_volumes() if name is None else cluster.volume(name).snapshots()
    if as_json:
        print_json([asdict(info) for info in infos])
    elif name is None:
        has_homes = any(info.home for info in infos)
        rows = [_cells(info) + (info.home or "-",) * has_homes for info in infos]
        if has_clones := any(info.has_unmerged_work is not None for info in infos):
            rows = [
                (*row, info.origin or "-", *_use_cells(info))
                for row, info in zip(rows, infos, strict=True)
            ]
        table(_COLUMNS + ("home",) * has_homes + _CLONE_COLUMNS * has_clones, rows)
    else:
        rows = [(*_cells(info)[:3], human_time(info.created_at_ms)) for info in infos]
        table(("snapshot", "size", "files", "created"), rows)


@app.command("describe")
def describe(context: typer.Context, name: NameOrSnapshot, as_json: AsJson = False) -> None:
    """Show the settings and usage of a volume or snapshot.

    Example: [bold]holdfast volume describe datasets[/]
    """
    with connection_of(context).cluster() as cluster:
        info = cluster.volume(name).info()
    if as_json:
        print_json(asdict(info))
    else:
        _print_properties(info)


@app.command("update")
def update(
    context: typer.Context,
    name: Name,
    quota_bytes: QuotaBytes = None,
    quota_files: QuotaFiles = None,
    changes_kept: ChangesKept = None,
    audit: Audit = None,
    redundancy: NewRedundancy = None,
    force: Force = False,
    wait: Wait = False,
    expires_in: ExpiresIn = None,
    expire_unmerged: ExpireUnmerged = False,
) -> None:
    """Change a volume's quotas, audit level, redundancy or change log, or a clone's expiry.

    Examples: [bold]holdfast volume update datasets --quota 4TiB --quota-files 0[/],
    [bold]holdfast volume update datasets --redundancy ec:4+2 --wait[/]
    """
    if {quota_bytes, quota_files, changes_kept, audit, redundancy, expires_in} == {None}:
        raise InvalidArgument(
            "nothing to change: pass --quota, --quota-files, --changes-kept, --audit, "
            "--redundancy or --expires-in"
        )
    with connection_of(context).cluster() as cluster:
        volume = cluster.volume(name)
        info = volume.update(
            quota_bytes=quota_bytes,
            quota_files=quota_files,
            changes_kept=changes_kept,
            audit=audit,
            redundancy=redundancy,
            force=force,
            expires_in=expires_in,
            expire_unmerged=expire_unmerged,
        )
        if wait:
            info = wait_for_reencoding(volume.info)
        elif info.origin:
            info = volume.info()
    _print_properties(info)


@app.command("delete")
def delete(
    context: typer.Context,
    name: NameOrSnapshot,
    force: Annotated[
        bool, typer.Option("--force", help="Delete it although it has files or snapshots.")
    ] = False,
    yes: Yes = False,
) -> None:
    """Delete a volume or a snapshot. Its clones are not affected.

    Examples: [bold]holdfast volume delete scratch --force[/],
    [bold]holdfast volume delete datasets@monday[/]
    """
    what = f"snapshot {name}" if "@" in name else f"volume {name}"
    content = " with all its files and snapshots" if force and "@" not in name else ""
    confirm_unless(yes, f"Delete {what}{content}?")
    with connection_of(context).cluster() as cluster:
        cluster.delete_volume(name, force=force)
    say(f"deleted {what}")


@app.command("snapshot")
def take_snapshot(context: typer.Context, name: Name, snapshot: Snapshot = "") -> None:
    """Take a read-only snapshot of a volume, in constant time.

    Example: [bold]holdfast volume snapshot datasets monday[/]
    """
    name, snapshot = _volume_and_snapshot(name, snapshot)
    with connection_of(context).cluster() as cluster:
        taken = cluster.volume(name).snapshot(snapshot)
    say(f"snapshot {taken.name} is ready at {SCHEME}{taken.name}/")


@app.command("clone")
def clone(
    context: typer.Context,
    source: NameOrSnapshot,
    name: Annotated[str, typer.Argument(help="The new volume's name.", callback=plain_name)],
    quota_bytes: QuotaBytes = None,
    quota_files: QuotaFiles = None,
    added_bytes: AddedBytes = None,
    added_files: AddedFiles = None,
    expires_in: ExpiresIn = None,
    expire_unmerged: ExpireUnmerged = False,
) -> None:
    """Create a writable copy of a volume or snapshot, in constant time.

    Examples: [bold]holdfast volume clone datasets@monday experiment[/],
    [bold]holdfast volume clone project task-17 --expires-in 2h --quota-added 1GiB[/]
    """
    with connection_of(context).cluster() as cluster:
        cluster.volume(source).clone(
            name,
            quota_bytes=quota_bytes,
            quota_files=quota_files,
            added_bytes=added_bytes,
            added_files=added_files,
            expires_in=expires_in,
            expire_unmerged=expire_unmerged,
        )
    say(f"volume {name} is ready at {SCHEME}{name}/, as a clone of {source}")


@app.command("rollback")
def rollback(context: typer.Context, name: Name, snapshot: Snapshot = "", yes: Yes = False) -> None:
    """Return a volume to the content of a snapshot. All snapshots stay.

    Example: [bold]holdfast volume rollback datasets monday[/]
    """
    name, snapshot = _volume_and_snapshot(name, snapshot)
    question = f"Roll volume {name} back to {snapshot}, and lose changes that no snapshot has?"
    confirm_unless(yes, question)
    with connection_of(context).cluster() as cluster:
        cluster.volume(name).rollback(snapshot)
    say(f"rolled volume {name} back to snapshot {snapshot}")


@app.command("check")
def check(context: typer.Context, name: NameOrSnapshot, as_json: AsJson = False) -> None:
    """Read every file, and verify its references and checksums.

    Damaged files are named, and the exit status is then 6.

    Example: [bold]holdfast volume check datasets[/]
    """
    with connection_of(context).cluster() as cluster, progress_bars() as bars:
        volume = cluster.volume(name)
        bar = bars.add_task("checking", total=volume.info().used_bytes)
        report = volume.check(lambda _, nbytes: bars.update(bar, completed=nbytes))
    if as_json:
        problems = [{"path": path, "problem": problem} for path, problem in report.problems]
        print_json(asdict(report) | {"ok": report.ok, "problems": problems})
    else:
        for path, problem in report.problems:
            say(f"{SCHEME}{name}/{path}: {problem}")
        checked = f"{counted(report.files, 'file')} ({human_bytes(report.checked_bytes)})"
        say(f"checked {checked}: {counted(report.problem_count, 'problem')}")
    if not report.ok:
        raise typer.Exit(ExitCode.UNHEALTHY)


@app.command("changes")
def changes(
    context: typer.Context,
    name: Name,
    after: Annotated[
        int | None, typer.Option(help="Start after this position.", min=0, metavar="POSITION")
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Wait for further changes until Ctrl-C.")
    ] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print JSON; with --follow, one document a line.")
    ] = False,
) -> None:
    """Print a volume's change log, oldest first.

    Example: [bold]holdfast volume changes datasets --after 1200 --follow[/]
    """
    with connection_of(context).cluster() as cluster, until_pipe_closes():
        log = cluster.volume(name).changes(after, follow=follow)
        columns = ("position", "time", "change", "path")
        print_log(columns, _CHANGE_WIDTHS, log, _change_cells, as_json=as_json, follow=follow)


def _change_cells(change: Change) -> tuple[object, ...]:
    path = " -> ".join(filter(None, (change.source, change.path)))
    return change.position, human_time(change.time_ms), change.kind, path


def _volume_and_snapshot(name: str, snapshot: str) -> tuple[str, str]:
    if ("@" in name) == bool(snapshot):
        raise InvalidArgument("name one snapshot, as VOLUME SNAPSHOT or as VOLUME@SNAPSHOT")
    return split_volume_name(f"{name}@{snapshot}" if snapshot else name)


def _cells(info: VolumeInfo) -> tuple[object, ...]:
    if not info.redundancy:  # This is another site's volume, whose details only that site has.
        return (info.name, *"-----", human_time(info.created_at_ms))
    if info.hides_usage:
        return (info.name, *"---", redundancy_text(info), "-", human_time(info.created_at_ms))
    return (
        info.name,
        human_bytes(info.used_bytes),
        info.files,
        info.snapshots,
        redundancy_text(info),
        human_bytes(info.quota_bytes) if info.quota_bytes else "-",
        human_time(info.created_at_ms),
    )


def _use_cells(clone: VolumeInfo) -> tuple[str, str, str]:
    if clone.has_unmerged_work is None:
        return "-", "-", "-"
    expiry = human_time(clone.expires_at_ms) if clone.expires_at_ms else "never"
    if clone.expires_at_ms and clone.has_unmerged_work:
        expiry += ", even unmerged" if clone.expires_unmerged else ", if merged"
    return human_time(clone.last_used_at_ms), "yes" if clone.has_unmerged_work else "no", expiry


def _print_properties(info: VolumeInfo) -> None:
    deleting = ", including a tree that is being deleted" if info.is_deleting else ""
    rows = [
        ("name", info.name),
        ("redundancy", redundancy_text(info)),
        ("size", f"{human_bytes(info.used_bytes)} ({info.used_bytes} bytes){deleting}"),
        ("files", info.files),
        ("unfinished uploads", human_bytes(info.upload_bytes)),
        ("quota", human_bytes(info.quota_bytes) if info.quota_bytes else "none"),
        ("file quota", info.quota_files or "none"),
        ("snapshots", info.snapshots),
        ("cloned from", info.origin or "-"),
        ("change log", f"at position {info.position}, keeps {info.changes_kept} changes"),
        ("audit", info.audit),
        ("created", human_time(info.created_at_ms)),
    ]
    if info.has_unmerged_work is not None:
        rows += zip(("last use", "unmerged work", "expires"), _use_cells(info), strict=True)
    if info.hides_usage:
        del rows[2:8]
    if info.reencoding is not None and info.reencoding.problem:
        rows.insert(2, ("re-encoding waits", info.reencoding.problem))
    if info.is_importing:
        rows.insert(1, ("import", "unfinished: run `holdfast volume import` again"))
    table(("property", "value"), rows + [("home site", info.home)] * bool(info.home))


app.add_typer(review.app)
app.add_typer(volume_exports.app)
app.add_typer(volume_sites.app)
