"""`holdfast validate` checks the site gateway and its links."""

import json

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode

QUICK = ("validate", "--json", "--duration", "0")


def findings(result):
    found = json.loads(result.stdout)["findings"]
    return {it["subject"]: (it["level"], it["found"]) for it in found}


@pytest.mark.full
def test_every_paired_site_must_be_reachable(sites, shared, run_at):
    own, other = (sites.clusters[name].gateway_address("site") for name in ("ap", "eu"))
    passed = findings(run_at("ap", *QUICK, "--wait", "120"))
    assert passed[f"site gateway {own}"] == ("fine", "site ap reaches eu, us")

    sites.cut("ap", "us")
    peers = lambda: sites.clusters["ap"].admin.sites.list().peers  # noqa: E731
    wait_for("the cut", lambda: "is unreachable" in peers()[1].link.problem, 60)
    options = ("--wait", "0", "--gateway", f"site={other}")
    failed = findings(run_at("ap", *QUICK, *options, expect=ExitCode.UNHEALTHY))

    level, found = failed[f"site gateway {own}"]
    assert level == "problem" and "site us is not reachable" in found
    level, found = failed[f"site gateway {other}"]
    assert level == "problem" and "is not the gateway of site ap" in found
