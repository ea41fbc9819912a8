"""The one operation of the Raft log that carries all commands on sites."""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import DecodeError

from holdfast_kvstore.errors import InvalidArgument
from holdfast_metanode.commands.files.batch import BUGS, undone_bug
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.commands.sites import (
    directory,
    exports,
    homes,
    imports,
    leases,
    peers,
    policies,
    purges,
    returns,
    sharing,
)
from holdfast_metanode.state.change import Change
from holdfast_proto import command_pb2 as records
from holdfast_proto import sites_pb2 as pb

_HANDLERS: dict[str | None, Callable[[Change, pb.SiteCommand], pb.SiteReply | None]] = {
    "init": peers.init,
    "invite": peers.invite,
    "add_peer": peers.add_peer,
    "update_site": peers.update_site,
    "remove_site": peers.remove_site,
    "forget_site": peers.forget_site,
    "link_tenant": peers.link_tenant,
    "unlink_tenant": peers.unlink_tenant,
    "share": sharing.share,
    "unshare": sharing.unshare,
    "move_home": sharing.move_home,
    "set_policy": policies.set_policy,
    "promote": homes.promote,
    "hand_over": homes.hand_over,
    "merge_directory": directory.merge_directory,
    "grant_lease": leases.grant_lease,
    "release_leases": leases.release_leases,
    "begin_export": exports.begin_export,
    "begin_import": imports.begin_import,
    "lease_slices": imports.lease_slices,
    "complete_slices": imports.complete_slices,
    "import_rows": imports.import_rows,
    "commit_import": imports.commit_import,
    "heartbeat": lambda change, command: None,
    "end_sharings": lambda change, command: None,
}
_MAY_END_SHARINGS = ("end_sharings", "merge_directory", "remove_site", "unlink_tenant", "unshare")


@declare("change_sites")
def apply(change: Change, command: pb.SiteCommand) -> records.Result:
    """Applies a site command in a savepoint, so that an error changes nothing."""
    handler = _HANDLERS.get(kind := command.WhichOneof("command"))
    if handler is None:
        raise InvalidArgument("the command on sites is not known")
    try:
        with change.savepoint():
            returns.note_heartbeat(change)
            reply = handler(change, command) or pb.SiteReply()
            if kind in _MAY_END_SHARINGS and purges.has_identities(change):
                purges.end_sharings(change)
            return records.Result(site=reply)
    # This input comes from other sites. A bug that it triggers must not stop every member.
    except (*BUGS, DecodeError):
        raise undone_bug("a command on sites") from None
