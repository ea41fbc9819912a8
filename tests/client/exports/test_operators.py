"""What operators have: policies that forbid exports, and reports of old ones."""

import re

import pytest

import holdfast
from holdfast import exports
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.command_runner import runner
from tests.support.metanode import backups
from tests.support.patience import PATIENT
from tests.support.volumes.limited_keys import denied


@pytest.mark.full
def test_a_policy_forbids_exports_of_a_volume_and_of_what_comes_from_it(tmp_path, url, folder):
    with holdfast.local(arena_mib=16) as running, running.connect(timeouts=PATIENT) as cluster:
        run = runner(running, tmp_path / "context.toml")
        run("site", "init", "here", "--gateway", "127.0.0.1:1")
        records, other = (cluster.volume(it, create=True) for it in ("records", "other"))
        records.put("file", b"data")
        snapshot = records.snapshot("before")
        run("policy", "set", running.tenant, "--volume", "records", "--no-export")
        assert "forbidden" in run("policy", "list").stdout
        told = run("volume", "export", "records", url, expect=ExitCode.REFUSED).stderr
        assert "the policy of volume 'records' forbids exports" in told
        assert not folder.exists()
        denied(
            lambda: exports.check_may_leave(snapshot),
            lambda: exports.check_may_leave(records.clone("clone")),
            lambda: other.copy("file", "file", source_volume=records),
        )
        exports.check_may_leave(other)
        running.admin.policies.set(running.tenant, no_export=True)
        running.admin.policies.clear(running.tenant, "records")
        denied(lambda: exports.check_may_leave(other), lambda: exports.check_may_leave(records))
        running.admin.policies.set(running.tenant, store="*")
        run("volume", "export", "records", url)


@pytest.mark.full
def test_doctor_reports_an_export_that_is_overdue(run, flash_cluster, volume, url, folder):
    def is_reported():
        problems = flash_cluster.admin.status().problems
        return any(it.check == "export" and f"/{volume.name} " in it.found for it in problems)

    def fail_to_export():
        (folder / "states").mkdir(parents=True, exist_ok=True)
        (folder / "states/0000000009.json").write_text("damaged")
        run("volume", "export", volume.name, url, "--max-age", "1s", expect=ExitCode.FAILED)
        wait_for("the report", is_reported, 120)
        (folder / "states/0000000009.json").unlink()

    volume.objects.configure(properties={"holdfast.export.x": "time_ms=² max_age_s=1"})
    fail_to_export()
    assert "exports are overdue" in run("doctor", expect=None).output
    run("volume", "export", volume.name, url, "--max-age", "1d")
    wait_for("the end of the report", lambda: not is_reported(), 120)
    fail_to_export()
    (tag,) = re.findall(r"none to '(\w+)'", " ".join(run("doctor", expect=None).output.split()))
    run("volume", "export", volume.name, tag, "--forget")
    wait_for("the end of the report", lambda: not is_reported(), 120)
    assert not volume.snapshots()
    run("volume", "export", volume.name, url, "--forget", expect=ExitCode.NOT_FOUND)


@pytest.mark.full
def test_a_restored_cluster_does_not_replace_a_newer_export(tmp_path, url):
    with backups.cluster() as local:
        with local.connect(timeouts=PATIENT) as cluster:
            for name in ("changed", "same"):
                cluster.volume(name, create=True).put("old", b"old")
            key = cluster.keys.create(actions=["read", "list", "manage"])
            local.admin.backups.create(tmp_path / "backup")
            cluster.volume("changed").put("new", b"the only copy")
            for name in ("changed", "same"):
                exports.export_volume(cluster, name, f"{url}-{name}", keep=1)
        backups.restore(local, tmp_path / "backup")
        with holdfast.connect(local.address, key=key.token, timeouts=PATIENT) as cluster:
            exports.export_volume(cluster, "same", f"{url}-same")
            with pytest.raises(holdfast.FailedPrecondition, match="--adopt"):
                exports.export_volume(cluster, "changed", f"{url}-changed")
            assert [it.files for it in exports.list_states(f"{url}-changed")] == [2]
            exports.export_volume(cluster, "changed", f"{url}-changed", adopt=True)
            assert exports.export_volume(cluster, "changed", f"{url}-changed").state.files == 1
