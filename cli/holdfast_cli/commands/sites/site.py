"""`holdfast site`: pairs this cluster with others, and links tenants."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from typing import Annotated

import typer

from holdfast.errors import InvalidArgument, NotFound
from holdfast.local_cluster.daemon_configs import loopback
from holdfast_cli.commands.running.env import running_directory
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson
from holdfast_cli.output.console import fields_of, human_bytes, inform, print_json, say, table
from holdfast_kvstore.settings.option_parsers import time_option
from holdfast_proto import sites_pb2 as pb

app = typer.Typer(help="Pair clusters, so that they can share volumes (operators).")
_TOKEN_CHARACTERS_MAX = 1 << 16
Name = Annotated[str, typer.Argument(help="The site's name.")]
Tenant = Annotated[str, typer.Argument(help="The tenant, which has this name at both sites.")]
Site = Annotated[str, typer.Option("--site", help="The other site.")]
Labels = Annotated[
    list[str] | None,
    typer.Option(
        "--label", help="A label, such as region=eu; may be repeated.", metavar="NAME=VALUE"
    ),
]
Gateway = Annotated[
    str, typer.Option("--gateway", help="Where the site's gateway is reached.", metavar="HOST:PORT")
]
Force = Annotated[bool, typer.Option("--force", help="Also end the sharing of volumes with it.")]


@app.command("init")
def init(context: typer.Context, name: Name, gateway: Gateway = "", label: Labels = None) -> None:
    """Make this cluster a site. Its name cannot be changed later.

    --gateway can be left out for a cluster of `holdfast up --serve site`.

    Example: [bold]holdfast site init eu --gateway eu.example.com:7380 --label region=eu[/]
    """
    with connection_of(context).admin() as admin:
        admin.sites.init(name, gateway or _local_gateway(context), _labels(label))
    say(f"this cluster is now site {name}; `holdfast site token` invites another")


@app.command("token")
def token(
    context: typer.Context,
    label: Labels = None,
    expires_in: Annotated[int, time_option("At most 7 days.", show_default="1h")] = 3600,
) -> None:
    """Print a secret token with which one other site can pair with this one.

    --label sets the labels that this site records for the other one. The labels that the other site
    gives itself are ignored.

    Example: [bold]holdfast site token > eu.token[/]
    """
    with connection_of(context).admin() as admin:
        print(admin.sites.token(expires_in, _labels(label)))


@app.command("add")
def add(
    context: typer.Context,
    token: Annotated[
        str, typer.Argument(help="The other site's token, or - to read it from standard input.")
    ],
    gateway: Gateway = "",
    label: Labels = None,
) -> None:
    """Pair this site with the one that printed the token. Both gateways must be running.

    --label sets the labels that this site records for the other site. --gateway overrides the other
    site's address.

    Example: [bold]holdfast site add - < eu.token[/]
    """
    if token == "-":
        data = sys.stdin.buffer.read(_TOKEN_CHARACTERS_MAX)
        is_wide = data.startswith((b"\xff\xfe", b"\xfe\xff"))
        token = data.decode("utf-16" if is_wide else "utf-8", errors="replace")
    with connection_of(context).admin() as admin:
        sites = admin.sites.add(token, address=gateway, labels=_labels(label))
    names = ", ".join(peer.info.name for peer in sites.peers)
    say(f"site {sites.local.name} is paired with {names}; `holdfast site link` links a tenant")


@app.command("list")
def list_sites(context: typer.Context, as_json: AsJson = False) -> None:
    """List this site and its peers, with the state of each link.

    Example: [bold]holdfast site list[/]
    """
    with connection_of(context).admin() as admin:
        sites = admin.sites.list()
    own = [_described(sites.local) | {"is_local": True}] if sites.HasField("local") else []
    if as_json:
        print_json(own + [_described_peer(peer) for peer in sites.peers])
        return
    if not own:
        inform("this cluster is not a site: see `holdfast site init`")
        return
    rows = [(*_cells(sites.local), "this site", "", "", "")]
    for peer in sites.peers:
        link, tenants = peer.link, ", ".join(peer.tenants) or "-"
        traffic = human_bytes(link.sent_bytes), human_bytes(link.received_bytes)
        rows.append((*_cells(peer.info), "up" if link.is_up else "down", tenants, *traffic))
    table(("site", "gateway", "labels", "link", "tenants", "sent", "received"), rows)
    for peer in sites.peers:
        if not peer.link.is_up:
            say(f"{peer.info.name}: {peer.link.problem}")


@app.command("update")
def update(context: typer.Context, name: Name, gateway: Gateway = "", label: Labels = None) -> None:
    """Change the recorded address or labels of this site or a peer. --label NAME= removes a label.

    Example: [bold]holdfast site update us --label region=us-east[/]
    """
    if not gateway and not label:
        raise InvalidArgument("nothing to change: pass --gateway or --label")
    with connection_of(context).admin() as admin:
        admin.sites.update(name, address=gateway, labels=_labels(label))
    say(f"updated site {name}")


@app.command("remove")
def remove(context: typer.Context, name: Name, force: Force = False) -> None:
    """Unpair a peer, which can no longer connect. Replicas of its volumes stay.

    Example: [bold]holdfast site remove us[/]
    """
    with connection_of(context).admin() as admin:
        admin.sites.remove(name, force=force)
    say(f"removed site {name}")


@app.command("forget")
def forget(context: typer.Context, name: Name) -> None:
    """Confirm that a removed site's copies are gone, so that purges stop waiting for it.

    Example: [bold]holdfast site forget us[/]
    """
    with connection_of(context).admin() as admin:
        admin.sites.forget(name)
    say(f"no purge waits for the removed site {name} any more")


@app.command("link")
def link(context: typer.Context, tenant: Tenant, site: Site) -> None:
    """Let a tenant share volumes with another site. Run it at both sites.

    Example: [bold]holdfast site link team-a --site us[/]
    """
    with connection_of(context).admin() as admin:
        admin.sites.link(tenant, site)
    say(f"tenant {tenant} is linked with site {site}, once that site has linked it too")


@app.command("unlink")
def unlink(context: typer.Context, tenant: Tenant, site: Site, force: Force = False) -> None:
    """End a tenant's link with another site.

    Example: [bold]holdfast site unlink team-a --site us[/]
    """
    with connection_of(context).admin() as admin:
        admin.sites.unlink(tenant, site, force=force)
    say(f"tenant {tenant} is no longer linked with site {site}")


def _local_gateway(context: typer.Context) -> str:
    with suppress(NotFound):
        stored = json.loads((running_directory(context, None) / "cluster.json").read_text())
        address = ",".join(map(loopback, stored["ports"]["metadata"]))
        if address == connection_of(context).address and "site" in stored["layout"].get(
            "serve", ()
        ):
            return loopback(stored["ports"]["gateways"]["site"])
    raise InvalidArgument("pass --gateway with the address of `holdfast gateway site`")


def _labels(texts: list[str] | None) -> dict[str, str]:
    if wrong := [text for text in texts or () if "=" not in text]:
        raise InvalidArgument(f"the label {wrong[0]!r} is not of the form NAME=VALUE")
    return dict(text.split("=", 1) for text in texts or ())


def _cells(info: pb.SiteInfo) -> tuple[str, str, str]:
    labels = " ".join(f"{name}={value}" for name, value in sorted(info.labels.items()))
    return info.name, info.address, labels or "-"


def _described(info: pb.SiteInfo) -> dict[str, object]:
    return {"name": info.name, "gateway": info.address, "labels": dict(info.labels)}


def _described_peer(peer: pb.PeerStatus) -> dict[str, object]:
    link = fields_of(peer.link, "is_up problem sent_bytes received_bytes")
    return _described(peer.info) | {"is_local": False, "tenants": list(peer.tenants), **link}
