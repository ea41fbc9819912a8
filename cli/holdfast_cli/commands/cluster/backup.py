"""`holdfast backup`: backs up the metadata, restores it, and ends recovery mode."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated

import typer

from holdfast.errors import FailedPrecondition, InvalidArgument
from holdfast_cli.commands.running.daemons import Config
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, ForceYes, LongYes, confirm_unless
from holdfast_cli.output.console import counted, human_bytes, human_time, inform, print_listing, say
from holdfast_cli.output.nodes import is_responsive
from holdfast_cli.output.scans import show_scan
from holdfast_kvstore import backup_file
from holdfast_kvstore.settings.option_parsers import time_option
from holdfast_proto import meta_pb2 as pb
from holdfast_proto.recovery_pb2 import BackupRecord

app = typer.Typer(help="Back up and restore the metadata (operators).")

File = Annotated[Path, typer.Argument(help="The backup file.")]
KeepKeys = Annotated[
    bool, typer.Option("--keep-keys", help="Vouch for the keys, as `backup keep-keys` does.")
]
_KEY_CHOICE = "run `holdfast backup revoke-keys` or `holdfast backup keep-keys`"
NEXT_STEPS = f"start it, {_KEY_CHOICE}, and then `holdfast backup finish`"


@app.command("create")
def create(
    context: typer.Context,
    file: File,
    keep: Annotated[
        int | None,
        time_option("How long the data that the backup refers to is kept. The default is 7d."),
    ] = None,
) -> None:
    """Write a consistent backup of the running cluster's metadata.

    Example: [bold]holdfast backup create monday.hfb --keep 14d[/]
    """
    with connection_of(context).admin() as admin:
        path = file.expanduser()
        made = admin.backups.create(path) if keep is None else admin.backups.create(path, keep)
        if any(it.id == made.id and it.is_beside_metadata for it in admin.status().backups):
            say(f"{file} is on no disk apart from the metadata's, so it does not count as a backup")
    say(
        f"wrote backup {made.id} to {file} ({human_bytes(made.content_bytes)}); its data is kept "
        f"until {human_time(made.expires_at_ms)}"
    )


@app.command("list")
def list_backups(context: typer.Context, as_json: AsJson = False) -> None:
    """List the kept backups, and how much deleted data is retained for each.

    Example: [bold]holdfast backup list[/]
    """
    with connection_of(context).admin() as admin:
        backups = admin.status().backups
    columns = ("id", "taken", "kept until", "holds", "file")
    print_listing(columns, map(_cells, backups), map(backup_values, backups), as_json)


def _cells(it: BackupRecord) -> tuple[object, ...]:
    place = f"on member {it.member}" if it.member else "downloaded"
    place += ", on no separate disk" * it.is_beside_metadata
    times = human_time(it.created_at_ms), human_time(it.expires_at_ms)
    return it.id, *times, human_bytes(it.held_bytes), place if it.sealed else "incomplete"


@app.command("release")
def release(
    context: typer.Context,
    backup: Annotated[int, typer.Argument(help="The backup's id.", min=1, max=2**63)],
) -> None:
    """Stop keeping the data that a backup refers to. A restore from it may then lack data.

    Example: [bold]holdfast backup release 3[/]
    """
    with connection_of(context).admin() as admin:
        admin.backups.release(backup)
    say(f"released backup {backup}")


@app.command("restore")
def restore(file: File, config: Config, force: ForceYes = False) -> None:
    """Make a stopped metadata node the only member, with the state of a backup.

    The command works offline, on the directory that `member.data` names.

    Example: [bold]holdfast backup restore monday.hfb --config /etc/holdfast/metanode.toml[/]
    """
    # Imported late, because only the offline commands need the daemon's code.
    from holdfast_metanode.cluster.restore import restore as restore_member
    from holdfast_metanode.config import load_config

    member = load_config(config)
    try:
        opened = file.expanduser().open("rb")
    except OSError as error:
        raise InvalidArgument(f"cannot read {file}: {error.strerror}") from None
    with opened:
        manifest = backup_file.verify(opened, file)
        say(
            f"backup {manifest.id} of cluster {manifest.cluster_id.hex()} was taken at "
            f"{human_time(manifest.created_at_ms)}. Later changes will be lost. Never start the "
            "other members from their data directories again."
        )
        if manifest.expires_at_ms < time.time() * 1000:
            say(
                "The backup has expired, so the data of files that were deleted or overwritten "
                "since may be gone. Files that were re-encoded are readable after the first scan."
            )
        confirm_unless(force, f"Restore member {member.member.id} from it?")
        replaced = restore_member(member, manifest, opened)
    if replaced is not None:
        say(f"the member's former log and state are in {replaced}")
    say(f"restored member {member.member.id}: {NEXT_STEPS}")


@app.command("finish")
def finish(context: typer.Context, yes: LongYes = False, keep_keys: KeepKeys = False) -> None:
    """Report the lost and the orphaned data of a restored cluster, and end its recovery mode.

    Example: [bold]holdfast backup finish[/]
    """
    with connection_of(context).admin() as admin:
        found = admin.status()
        if not found.recovery.is_recovering:
            raise FailedPrecondition("the cluster is not in recovery mode")
        if not (found.recovery.is_accepted or found.recovery.awaits_nodes or keep_keys):
            raise FailedPrecondition(f"the metadata may have revoked keys: first {_KEY_CHOICE}")
        for line in recovery_lines(found):
            say(line)
        if absent := [str(node.id) for node in found.nodes if not is_responsive(node)]:
            say(f"these data nodes do not respond: {', '.join(absent)}")
        if found.recovery.awaits_nodes:
            question = "Serve without the reports of the missing data nodes?"
        else:
            report = admin.scan()
            show_scan(report.summary, report.lost)
            question = (
                "Resume garbage collection, and delete the chunks and spaces that are orphaned?"
            )
        confirm_unless(yes, question)
        if admin.backups.finish_recovery(keep_keys=keep_keys).is_recovering:
            say("the cluster is in recovery mode: run this again to end it")
        else:
            say("recovery mode has ended")


@app.command("keep-keys")
def keep_restored_keys(context: typer.Context, yes: LongYes = False) -> None:
    """Let a cluster in recovery mode serve, with all the keys and roles that it has.

    Keys that were revoked after the backup work again, and so do tenants that were suspended.

    Example: [bold]holdfast backup keep-keys[/]
    """
    with connection_of(context).admin() as admin:
        if not (recovery := admin.status().recovery).is_recovering:
            raise FailedPrecondition("the cluster is not in recovery mode")
        since = human_time(recovery.state_of_ms)
        confirm_unless(yes, f"Let all keys work that were valid at {since}, even if revoked since?")
        admin.backups.keep_restored_keys()
    say("the cluster serves in recovery mode: check your files, then run `holdfast backup finish`")


@app.command("revoke-keys")
def revoke_keys(context: typer.Context, yes: LongYes = False) -> None:
    """Revoke every key that a restore brought back, and print each tenant's new API key.

    A restored cluster cannot know which keys were revoked after the backup. The backup's roles are
    deleted too. A cluster in recovery mode serves again afterwards.

    Example: [bold]holdfast backup revoke-keys[/]
    """
    confirm_unless(yes, "Revoke the backup's access keys and roles, and replace its API keys?")
    options = connection_of(context)
    with options.admin() as admin:
        restored = admin.backups.revoke_restored_keys()
        for tenant in admin.list_tenants():
            if tenant.number <= restored.tenant_last:
                say(f"{tenant.name} {admin.rotate_key(tenant.name).api_key}")
                admin.revoke_old_keys(tenant.name)
        if restored.is_recovering:
            admin.backups.keep_restored_keys()
    if options.key.startswith("file:"):
        inform(f"{options.key.removeprefix('file:')} may hold a revoked key: put the new one there")


def backup_values(backup: BackupRecord) -> dict[str, int]:
    """Returns a backup as JSON values."""
    names = ("id", "created_at_ms", "expires_at_ms", "held_bytes", "member", "is_beside_metadata")
    return {name: getattr(backup, name) for name in names} | {"complete": bool(backup.sealed)}


def recovery_lines(found: pb.StatusReply) -> list[str]:
    """Returns what an operator must know about recovery mode and the kept backups."""
    lines = []
    if found.recovery.is_recovering:
        how = "rolled back" if found.recovery.cause else "restored"
        lines.append(
            f"recovery mode: {how} to the state of {human_time(found.recovery.state_of_ms)}; "
            "nothing is deleted until `holdfast backup finish`"
        )
    if found.recovery.awaits_nodes:
        lines.append("the cluster does not serve until its data nodes have reported")
    if found.backups:
        held = sum(backup.held_bytes for backup in found.backups)
        advice = f"; to free space, start with `holdfast backup release {found.backups[0].id}`"
        lines.append(
            f"{counted(len(found.backups), 'backup')} kept, holding {human_bytes(held)} of deleted "
            f"data{advice if held else ''}"
        )
    return lines
