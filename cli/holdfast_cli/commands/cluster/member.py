"""`holdfast member`: manages the metadata nodes and their Raft membership."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer

from holdfast_cli.commands.cluster.backup import NEXT_STEPS
from holdfast_cli.commands.cluster.status import are_members_reachable, confirmed_status
from holdfast_cli.commands.running.daemons import Config
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, ForceYes, LongYes, confirm_unless
from holdfast_cli.output.console import print_listing, say, table
from holdfast_cli.output.nodes import MEMBER_COLUMNS, member_rows, member_values
from holdfast_proto import meta_pb2 as pb

app = typer.Typer(help="Manage metadata nodes, the Raft members (operators).")
Member = Annotated[int, typer.Argument(help="The member's id.", min=1)]


@app.command("list")
def list_members(context: typer.Context, as_json: AsJson = False) -> None:
    """List the metadata nodes and their roles.

    Example: [bold]holdfast member list[/]
    """
    with connection_of(context).admin() as admin:
        members = confirmed_status(admin, are_members_reachable).members
    print_listing(MEMBER_COLUMNS, member_rows(members), map(member_values, members), as_json)


@app.command("bootstrap")
def bootstrap(context: typer.Context, yes: LongYes = False) -> None:
    """Form a new, empty cluster although some initial metadata nodes are not running.

    A new cluster forms by itself once all of them run. Never use this after a disk was lost: the
    nodes that are down may have the data.

    Example: [bold]holdfast member bootstrap[/]
    """
    confirm_unless(yes, "Form a new, empty cluster, because no node has any data?")
    with connection_of(context).admin() as admin:
        admin.bootstrap()
    say("the cluster forms as soon as a majority of the initial members runs")


@app.command("add")
def add(
    context: typer.Context,
    member: Member,
    address: Annotated[str, typer.Argument(help="Its address, as host:port.")],
) -> None:
    """Register or update the address of a metadata node.

    This is rarely needed: a node that is started with `cluster.join` joins by itself, catches up,
    and then becomes a voter.

    Example: [bold]holdfast member add 4 10.0.0.4:7300[/]
    """
    with connection_of(context).admin() as admin:
        members = admin.add_member(member, address)
    _show(members)
    if member not in [present.id for present in members]:
        say(f"member {member} will join once it runs at {address}: start it with `cluster.join`")


@app.command("remove")
def remove(context: typer.Context, member: Member) -> None:
    """Remove a metadata node. Its id can never be used again.

    Example: [bold]holdfast member remove 2[/]
    """
    with connection_of(context).admin() as admin:
        _show(admin.remove_member(member))


@app.command("transfer")
def transfer(context: typer.Context, member: Member) -> None:
    """Transfer leadership to a metadata node, for example before maintenance.

    Example: [bold]holdfast member transfer 2[/]
    """
    with connection_of(context).admin() as admin:
        _show(admin.transfer_leader(member))


@app.command("raise-level")
def raise_level(context: typer.Context) -> None:
    """Raise the feature level after every metadata node is upgraded. This cannot be undone.

    Example: [bold]holdfast member raise-level[/]
    """
    with connection_of(context).admin() as admin:
        found = admin.raise_level(admin.status().level_max)
    say(f"the cluster is at feature level {found.level}")


@app.command("rotate-signing-key")
def rotate_signing_key(context: typer.Context) -> None:
    """Rotate the key that signs tickets, which authorize clients at data nodes.

    Nothing has to be restarted. The old key is trusted until the next rotation: if it leaked,
    rotate a second time after the delay that this command prints.

    Example: [bold]holdfast member rotate-signing-key[/]
    """
    with connection_of(context).admin() as admin:
        reply = admin.rotate_signing_key()
    say(
        f"the new key signs tickets in {reply.signs_after_s} s; the old one is trusted until the "
        f"next rotation, which is possible in {reply.pause_s} s"
    )


@app.command("recover")
def recover(config: Config, force: ForceYes = False) -> None:
    """Make a stopped metadata node the only member, after the quorum is permanently lost.

    The cluster keeps its tenants, spaces and data nodes. Changes that are not in this node's log
    are lost. The command works offline, on the directory that `member.data` names.

    Example: [bold]holdfast member recover --config /etc/holdfast/metanode.toml[/]
    """
    # Imported late, because no other command needs the daemon's code.
    from holdfast_metanode.cluster.recovery import look, make_only_member
    from holdfast_metanode.config import load_config

    member = load_config(config)
    end = look(member)
    say(
        f"member {member.member.id} has the log up to entry {end.index} of term {end.term}. "
        "Everything created later will be lost: tenants, keys, files, and spaces with all their "
        "blocks. The cluster deletes nothing until `holdfast backup finish`. Never start the "
        "other members from their data directories again."
    )
    confirm_unless(force, f"Make member {member.member.id} the only member?")
    make_only_member(member)
    say(f"member {member.member.id} is now the only member: {NEXT_STEPS}; then add new members")


def _show(members: Sequence[pb.MemberStatus]) -> None:
    table(MEMBER_COLUMNS, member_rows(members))
