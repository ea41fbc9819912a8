"""Three sites, in which each test gets a volume whose home is `eu`."""

import itertools
from contextlib import ExitStack
from functools import cache
from types import SimpleNamespace

import pytest
import typer.main

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.command_runner import runner
from tests.support.client.sites import (
    LAYOUT,
    connect_as,
    is_linked,
)
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

_numbers = itertools.count()
_get_command = cache(typer.main.get_command)


@pytest.fixture(scope="session")
def sites(daemons):
    layouts = dict.fromkeys(("eu", "us", "ap"), holdfast.LocalLayout(**LAYOUT))
    layouts["us"] = holdfast.LocalLayout(**LAYOUT, serve=["grpc", "s3", "sql"])
    with SiteGroup(layouts, delay_s=0.005) as group:
        yield group


@pytest.fixture(scope="session")
def clients(sites):
    with ExitStack() as stack:
        yield {
            name: stack.enter_context(cluster.connect(timeouts=PATIENT))
            for name, cluster in sites.clusters.items()
        }


@pytest.fixture
def shared(sites, clients):
    """A volume as `home` at `eu` and as `away` at `us`. Links are healed afterwards."""
    name = f"shared-{next(_numbers)}"
    home = clients["eu"].volume(name, create=True)
    sharing = clients["eu"].sharing(name)
    sharing.share("us")
    yield SimpleNamespace(name=name, home=home, away=clients["us"].volume(name), sharing=sharing)
    sites.heal()
    for cluster in sites.clusters.values():
        wait_for("the links", lambda c=cluster: is_linked(c), 60)


@pytest.fixture
def run_at(sites, tmp_path, monkeypatch):
    """Runs a `holdfast` command at a site."""
    monkeypatch.setattr(typer.main, "get_command", _get_command)
    runners = {
        name: runner(cluster, tmp_path / f"{name}.toml") for name, cluster in sites.clusters.items()
    }
    return lambda site, *words, **options: runners[site]("--deadline", "60", *words, **options)


@pytest.fixture
def linked_tenant(sites):
    """The name of a new tenant, and its clients at `eu` and `us`."""
    tenant = f"tenant-{next(_numbers)}"
    with ExitStack() as stack:
        connected = []
        for site, peer in (("eu", "us"), ("us", "eu")):
            cluster = sites.clusters[site]
            key = cluster.admin.create_tenant(tenant).api_key
            cluster.admin.sites.link(tenant, peer)
            connected.append(stack.enter_context(connect_as(cluster, key, tenant)))
        yield tenant, *connected
