"""`holdfast volume`, `holdfast key`, and what the operators' commands say about volumes."""

import json
import os

import holdfast
from holdfast_cli.exit_codes import ExitCode


def values(run, *arguments, **options):
    return json.loads(run(*arguments, "--json", **options).stdout)


def test_the_life_of_a_volume(run, client, volume_name):
    name, clone = volume_name(), volume_name()
    run("volume", "create", name, "--quota", "1GiB", "--redundancy", "mirror:2")
    run("volume", "create", name, expect=ExitCode.FAILED)
    run("volume", "create", name, "--exist-ok")
    run("volume", "update", name, "--quota-files", "5", "--changes-kept", "50")
    run("volume", "update", name, expect=ExitCode.USAGE)
    wanted = {"quota_bytes": 1 << 30, "quota_files": 5, "changes_kept": 50}
    assert wanted.items() <= values(run, "volume", "describe", name).items()
    assert f"{name}\t0 B\t0\t0\tmirror:2\t1.0 GiB\t" in run("volume", "list").stdout
    volume = client.volume(name)
    volume.put("a", b"old")
    run("volume", "snapshot", name, "monday")
    volume.rename("a", "b")
    assert [each["name"] for each in values(run, "volume", "list", name)] == [f"{name}@monday"]
    assert run("volume", "changes", name).stdout.endswith("\trename\ta -> b\n")
    first, second = values(run, "volume", "changes", name)
    assert values(run, "volume", "changes", name, "--after", str(first["position"])) == [second]
    run("volume", "rollback", name, "monday", stdin="n\n", expect=ExitCode.FAILED)
    assert volume.exists("b")
    run("volume", "rollback", f"{name}@monday", "--yes")
    assert volume.get("a") == b"old"
    run("volume", "clone", f"{name}@monday", clone)
    run("volume", "delete", f"{name}@monday", stdin="y\n")
    assert "--force" in run("volume", "delete", name, "--yes", expect=ExitCode.FAILED).stderr
    run("volume", "delete", name, "--force", "--yes")
    run("volume", "describe", name, expect=ExitCode.NOT_FOUND)
    run("volume", "describe", "[/x]", expect=ExitCode.USAGE)
    assert client.volume(clone).get("a") == b"old"


def test_check_names_damaged_files(run, volume, monkeypatch):
    volume.put("file", os.urandom(5000))
    assert run("volume", "check", volume.name).stdout == "checked 1 file (4.9 KiB): 0 problems\n"
    # The cluster is shared, so it must not really lose data.
    report = holdfast.CheckReport(1, 5000, [("file", "a chunk is lost")], 1)
    monkeypatch.setattr(holdfast.Volume, "check", lambda *_: report)
    told = run("volume", "check", volume.name, expect=ExitCode.UNHEALTHY).stdout
    assert f"holdfast://{volume.name}/file: a chunk is lost" in told
    assert not values(run, "volume", "check", volume.name, expect=ExitCode.UNHEALTHY)["ok"]


def test_an_access_key_needs_no_tenant_and_keeps_its_limits(run, flash_cluster, tmp_path):
    owner, path = tmp_path / "owner.key", tmp_path / "limited.key"
    run("tenant", "create", "keyed", "--key-file", str(owner))
    tenant, limited = ("--tenant", "keyed", "--key", f"file:{owner}"), ("--key", f"file:{path}")
    run("volume", "create", "v", *tenant)
    scope = ("--volume", "v", "--prefix", "in/", "--actions", "read,write", "--expires-in", "2h")
    done = run("key", "create", *scope, "--key-file", str(path), *tenant)
    token = path.read_text().strip()
    assert token not in done.stdout + done.stderr and path.stat().st_mode & 0o777 == 0o600
    run("key", "create", "--key-file", str(path), *tenant, expect=ExitCode.USAGE)
    run("key", "create", "--actions", "fly", *tenant, expect=ExitCode.USAGE)
    (key,) = values(run, "key", "list", *tenant)
    assert key["expires_at_ms"] - key["created_at_ms"] == 7_200_000 and "secret" not in key
    assert "\tread,write\tv\tin/\t-\t" in run("key", "list", *tenant).stdout
    run("cp", "-", "holdfast://v/in/a", *limited, stdin="text")
    assert run(*limited, "cat", "holdfast://v/in/a").stdout == "text"
    run("cp", "-", "holdfast://v/out", *limited, expect=ExitCode.REFUSED)
    run("rm", "holdfast://v/in/a", *limited, expect=ExitCode.REFUSED)
    assert token not in run("key", "revoke", token, *tenant, expect=ExitCode.USAGE).stderr
    run("key", "revoke", key["id"], "--yes", *tenant)
    run("cat", "holdfast://v/in/a", *limited, expect=ExitCode.REFUSED)
    shown = values(run, "key", "create", *tenant)
    assert shown["token"].endswith(shown["secret"])

    run("tenant", "volume-quota", "keyed", "--quota", "1GiB", "--quota-files", "1")
    assert "quota" in run("cp", "-", "holdfast://v/b", *tenant, expect=ExitCode.FAILED).stderr
    listed = {each["name"]: each for each in values(run, "tenant", "list")}["keyed"]
    usage = {"volumes": 1, "used_bytes": 4, "files": 1, "quota_bytes": 1 << 30, "quota_files": 1}
    assert (listed["volumes"], listed["spaces"]) == (usage | {"topics": 0, "topic_bytes": 0}, 0)
    assert values(run, "space", "list", "--tenant", "keyed") == []
