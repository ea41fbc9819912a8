"""A tenant's hit rate curve on a real cluster, in Python and on the command line."""

import json
from types import SimpleNamespace

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.cache_traffic import BLOCK_BYTES, loop_over
from tests.support.client.command_runner import runner
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
QUOTA_BYTES = 2 << 20
"""On each of three nodes."""


@pytest.fixture(scope="module")
def looping(local):
    """A tenant that has gone four times through one and a half times as many blocks as fit."""
    key = local.admin.create_tenant("looping", QUOTA_BYTES).api_key
    with holdfast.connect(local.address, tenant="looping", key=key, timeouts=PATIENT) as cluster:
        space = cluster.space("model", block_bytes=BLOCK_BYTES, create=True)
        report = loop_over(cluster, space, 9 * QUOTA_BYTES // 2 // BLOCK_BYTES, times=4)
        yield SimpleNamespace(cluster=cluster, key=key, report=report)
    local.admin.delete_tenant("looping", with_data=True)


def test_the_curve_says_that_twice_the_quota_would_hold_a_loop(looping):
    report = looping.report
    assert (report.size_bytes, report.is_size_quota) == (3 * QUOTA_BYTES, True)
    curve = {it.scale: it.hit_rate for it in report.curve}
    assert [curve[it] for it in (0.25, 0.5, 1, 2, 4)] == pytest.approx(
        [0, 0, 0, 0.75, 0.75], abs=0.05
    )
    assert report.traffic.hit_rate < 0.7
    assert report.spaces["model"].hit_rate == pytest.approx(report.traffic.hit_rate, abs=0.01)
    wait_for("the ages of evicted blocks", lambda: looping.cluster.cache_report().eviction_ages, 90)


def test_the_command_shows_a_tenant_its_own_curve_and_an_operator_any(local, looping, tmp_path):
    run = runner(local, tmp_path / "context.toml")
    (tmp_path / "key").write_text(looping.key)
    (tmp_path / "key").chmod(0o600)
    key = ("--key", f"file:{tmp_path / 'key'}")
    for options in ((), key):
        done = run("space", "curve", "--tenant", "looping", *options)
        (today,) = (line for line in done.stdout.splitlines() if "today, measured" in line)
        assert today.startswith("6.0 MiB\t1x\t")
        assert "quota" in done.stderr and "the last 60 min" in done.stderr
    values = json.loads(run("space", "curve", "--tenant", "looping", "--json").stdout)
    assert {0.25, 1, 4} <= {it["scale"] for it in values["curve"]}
    assert values["spaces"]["model"]["stored_blocks"] > 0
    run("space", "curve", "--tenant", local.tenant, *key, expect=ExitCode.REFUSED)
    run("space", "curve", "--tenant", "nobody", expect=ExitCode.NOT_FOUND)


def test_little_traffic_gives_a_measured_hit_rate_and_no_curve(local, tmp_path):
    run, key = runner(local, tmp_path / "context.toml"), local.admin.create_tenant("quiet").api_key
    assert "no prompts recently" in run("space", "curve", "--tenant", "quiet").stderr
    with holdfast.connect(local.address, tenant="quiet", key=key, timeouts=PATIENT) as cluster:
        space = cluster.space("model", block_bytes=BLOCK_BYTES, create=True)
        report = loop_over(cluster, space, 20, times=2)
    assert report.traffic.hit_rate == pytest.approx(0.5, abs=0.02)
    assert not report.is_size_quota and 0 < report.size_bytes <= 3 * 128 << 20
    done = run("space", "curve", "--tenant", "quiet")
    assert not done.stdout and "too few samples" in done.stderr
    local.admin.delete_tenant("quiet", with_data=True)
