"""Keys with several rules or partial actions, and what no key can reach indirectly."""

import contextlib
import json
import os

import pytest

import holdfast
from holdfast import AccessRule, FileRef, FileWrite, LifecycleRule, NameRef
from holdfast._meta.metadata_methods import LIST_ACCESS_KEYS
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_metanode.state.access import Caller
from holdfast_proto import namespace_pb2 as ns
from tests.support.fuse.mounts import Mount, watchdog
from tests.support.patience import PATIENT
from tests.support.volumes.limited_keys import DATA, denied, limited

__all__ = ["limited"]


@pytest.fixture
def under(volume, limited):
    """Returns `volume` through a key with rules, each of which is limited to that volume."""
    return lambda *rules: limited(rules=[f"{it} volume={volume.name}" for it in rules]).volume(
        volume.name
    )


def paths(volume, prefix=""):
    return [entry.path for entry in volume.list(prefix, recursive=True)]


# ---------------------------------------------------------------------------- rules


@pytest.mark.parametrize(
    ("prefix", "advice"),
    [
        ("public/*", "write 'public/'"),
        ("public/*.csv", "write 'public/'"),
        ("logs-**", r"write 'logs-\*'"),
        ("*", "leave the prefix out"),
    ],
)
def test_a_prefix_with_a_wildcard_is_refused_with_its_spelling(client, prefix, advice):
    for create in (
        lambda: client.keys.create(prefixes=["other/", prefix]),
        lambda: client.keys.create(rules=["list", f"read prefix={prefix}"]),
    ):
        with pytest.raises(holdfast.InvalidArgument, match=f"no wildcards.*{advice}$"):
            create()


def test_an_action_holds_only_for_what_its_own_rule_names(client, volume, volume_name, limited):
    other = client.volume(volume_name(), create=True)
    for each in (volume, other):
        each.batch.put({"datasets/a": DATA, "runs/42/old": DATA, "runs/41/a": DATA})
    cluster = limited(
        rules=[
            AccessRule(["read", "list"], volumes=[volume.name], prefixes=["datasets/"]),
            AccessRule(["write", "delete"], volumes=[volume.name], prefixes=["runs/42/"]),
            AccessRule(["read", "write"], volumes=[other.name], prefixes=["runs/"]),
        ]
    )
    mine, second = cluster.volume(volume.name), cluster.volume(other.name)
    assert mine.get("datasets/a") == second.get("runs/41/a") == DATA
    assert paths(mine, "datasets") == ["datasets/a"] and mine.stat("datasets").is_dir
    mine.put("runs/42/new", DATA)
    mine.copy("runs/41/a", "runs/42/copy", source_volume=second)
    assert [change.path for change in mine.changes()] == ["datasets/a"]
    assert mine.permitted_prefixes("write") == ("runs/42/",)
    denied(
        lambda: mine.put("datasets/b", DATA),
        lambda: mine.delete("datasets/a"),
        lambda: mine.get("runs/42/old"),
        lambda: mine.stat("runs/42/old"),
        lambda: mine.list("runs/42/"),
        lambda: mine.objects.list_page("runs/42/", versions=True),
        lambda: mine.link("datasets/a", "runs/42/link"),
        lambda: mine.copy("runs/41/a", "runs/42/c"),
        lambda: mine.copy("datasets/a", "runs/42/c", source_volume=second),
        lambda: second.get("datasets/a"),
        lambda: second.delete("runs/42/old"),
        second.changes,
    )
    assert cluster.keys.derive(volume.name, "datasets/x/").actions == ("read", "list")
    derived = cluster.keys.derive(volume.name, "runs/42/x/", inherit_reads=True)
    assert derived.actions == ("write", "delete")
    denied(lambda: cluster.keys.derive(other.name, "datasets/"))


def test_a_rename_does_not_bring_a_file_to_where_the_key_can_read_it(volume, under):
    volume.batch.put({"inbox/secret": DATA, "inbox/tree/a": DATA})
    mine = under("delete,write prefix=inbox/", "write prefix=out/", "read prefix=out/deep/a*")
    denied(
        lambda: mine.rename("inbox/secret", "out/deep/a"),
        lambda: mine.rename("inbox/tree", "out/deep"),
    )
    mine.rename("inbox/secret", "out/b")
    assert paths(volume) == ["inbox/tree/a", "out/b"]


def test_rules_hold_for_spaces_and_topics(client, volume_name, limited):
    first, second = volume_name(), volume_name()
    for name in (first, second):
        client.space(name, create=True, block_bytes=4096, redundancy="single")
        client.topic(name, create=True)
    cluster = limited(
        rules=[f"read space={first} topic={first}", f"write space={second} topic={second}"]
    )
    for name, kept in ((first, 0), (second, 1)):
        space = cluster.space(name)
        assert space.put([b"key"], space.register(bytearray(DATA)).blocks()).kept == kept
    assert space.get([b"key"], space.register(bytearray(DATA)).blocks()).hits == 0
    cluster.topic(second).produce(b"value")
    denied(
        lambda: cluster.topic(first).produce(b"value"), lambda: list(cluster.topic(second).read(0))
    )
    assert cluster.volumes() == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"rules": []}, "rules is empty"),
        ({"rules": ["read"], "volumes": ["a"]}, "either rules"),
        ({"rules": ["volume=a"]}, "is not valid"),
        ({"rules": ["read path=a"]}, "is not valid"),
        ({"rules": ["read prefix='a"]}, "is not valid"),
        ({"rules": [7]}, "not int"),
        ({"rules": ["fly"]}, "'fly' is not known"),
        ({"rules": ["read"] * 33}, "at most 32 rules"),
        ({"rules": ["read topic=a group=a", "read topic=b"]}, "the same groups"),
        ({"actions": ["audit"], "volumes": ["a"]}, "a rule of its own"),
    ],
)
def test_invalid_rules_are_refused(client, arguments, message):
    with pytest.raises(holdfast.InvalidArgument, match=message):
        client.keys.create(**arguments)


@pytest.mark.parametrize("rules", [["audit"], ["manage,delete-current"], ["read", "write"]])
def test_a_release_that_overlooks_rules_finds_that_the_key_permits_nothing(client, rules):
    key = client.keys.create(rules=rules)
    listed = client._namespace().call(LIST_ACCESS_KEYS, ns.AccessKeyRequest()).keys
    (info,) = [each for each in listed if each.id == key.id]
    info.scope.ClearField("rules")
    seen = Caller(1, info)
    assert not (seen.covers_volume("a") or seen.covers_space("a") or seen.has_topics)
    assert not info.scope.actions


def test_the_cli_creates_and_lists_rules(client, run):
    texts = ["read,list volume=a prefix='my data/'", "create volume=a prefix=runs/42/"]
    made = run("key", "create", "--json", "--rule", texts[0], "--rule", texts[1])
    key_id = json.loads(made.stdout)["id"]
    (key,) = [each for each in client.keys.list() if each.id == key_id]
    assert list(map(str, key.rules)) == texts and key.actions == ()
    lines = [line for line in run("key", "list").stdout.splitlines() if key_id in line]
    assert "my data/" in lines[0] and "create" in lines[1]


# ---------------------------------------------------------------------------- partial actions


def test_create_adds_files_and_changes_none(volume, under):
    volume.batch.put({"old": DATA, "directory/a": DATA})
    mine = under("read,list,create,delete-current")
    upload = mine.create_upload("raced")
    upload.put_part(1, DATA)
    for path in ("new", "raced"):
        mine.put(path, DATA)
    mine.copy("old", "copy")
    mine.rename("copy", "moved")
    mine.mkdir("directory", exist_ok=True)
    with mine.open("streamed", "wb") as file:
        file.write(DATA)
    etags = {entry.path: entry.etag for entry in volume.list(recursive=True)}
    denied(
        upload.complete,
        lambda: mine.put("old", b"x"),
        lambda: mine.put("new", DATA, if_match=etags["new"]),
        lambda: mine.put("directory", b"it would hide the directory"),
        lambda: mine.objects.put("old", b"x"),
        lambda: mine.open("old", "wb"),
        lambda: mine.copy("new", "old"),
        lambda: mine.rename("new", "old"),
        lambda: mine.link("old", "linked"),
        lambda: mine.append("new", b"x"),
        lambda: mine.write("new", 0, b"x"),
        lambda: mine.truncate("new", 0),
        lambda: mine.set_attributes("old", mode=0),
        lambda: mine.objects.set_attributes("old", tags={}),
        lambda: mine.posix.update(FileRef("old"), [FileWrite(None, b"x")]),
    )
    with pytest.raises(holdfast.AlreadyExists):
        mine.put("old", b"x", if_absent=True)
    assert {entry.path: entry.etag for entry in volume.list(recursive=True)} == etags


def test_the_creator_of_an_empty_file_can_only_add_to_it(volume, under):
    posix, file = under("read,create").posix, FileRef("log")
    posix.create(NameRef("log", 1)).close()
    posix.update(file, [FileWrite(0, b"one")], mode=0o600).close()
    posix.update(file, [FileWrite(3, DATA)]).close()
    denied(
        lambda: posix.update(file, [FileWrite(2, b"x")]),
        lambda: posix.update(file, [FileWrite(2000, DATA)]),
        lambda: posix.update(file, [FileWrite(0, None, 1)]),
        lambda: posix.update(file, kept_bytes=0),
        lambda: posix.update(file, size=1),
        lambda: under("read,create").posix.update(file, [FileWrite(None, b"x")]),
    )
    assert volume.get("log") == b"one" + DATA


def test_delete_current_destroys_no_history(volume, volume_name, under, limited):
    volume.put("a", b"null")
    volume.objects.configure(versioning="enabled")
    version = volume.objects.put("a", b"one").version
    volume.snapshot("s")
    cluster = limited(volumes=[volume.name], actions=["list", "write", "delete-current", "manage"])
    mine = cluster.volume(volume.name)
    mine.snapshot("t")
    mine.delete("a")
    assert mine.undelete("a") == 1
    denied(
        lambda: mine.objects.delete("a", version),
        lambda: mine.objects.delete("a", "null"),
        lambda: mine.objects.configure(versioning="suspended"),
        lambda: mine.objects.configure(lifecycle=[LifecycleRule(noncurrent_after_ms=1)]),
        lambda: mine.rollback("s"),
        lambda: mine.delete_snapshot("s"),
        lambda: cluster.delete_volume(volume.name, force=True),
    )
    volume.objects.configure(versioning="suspended")
    denied(lambda: mine.put("a", b"two"), lambda: mine.delete("a"))
    with volume.objects.open("a", "null") as file:
        assert file.read() == b"null"
    under("manage").delete_snapshot("s")
    assert under("delete").objects.delete("a", version).version == version


def test_an_audit_key_reads_the_log_and_nothing_else(client, volume, limited):
    auditor = limited(actions=["audit"])
    assert list(auditor.audit.records(volume=volume.name))
    assert auditor.volumes() == [] and auditor.spaces() == [] and auditor.topics() == []
    denied(
        lambda: auditor.volume(volume.name),
        lambda: auditor.keys.derive(volume.name, "a/"),
        auditor.keys.create,
        auditor.describe_tenant,
        lambda: list(limited().audit.records()),
    )


# ---------------------------------------------------------------------------- use of keys


def test_last_use_is_listed_and_use_after_revocation_is_audited(flash_cluster, client, volume):
    used, unused = client.keys.create(), client.keys.create()

    def last_uses():
        return {key.id: key.last_used_at_ms for key in client.keys.list()}

    def use():
        with holdfast.connect(flash_cluster.address, key=used.token, timeouts=PATIENT) as cluster:
            cluster.volumes()

    use()
    wait_for("the last use", lambda: last_uses()[used.id] >= used.created_at_ms, 60)
    assert last_uses()[unused.id] == 0
    client.keys.revoke(used.id)
    with pytest.raises(holdfast.Unauthenticated):
        use()
    wait_for("the record", lambda: list(client.audit.records(key=used.id, outcome="denied")), 60)


# ---------------------------------------------------------------------------- links


def test_a_link_leads_nobody_beyond_its_makers_prefixes(volume, under):
    volume.batch.put({"private": b"secret", "agent/x/own": b"own", "agent/private": b"decoy"})
    volume.symlink("../private", "agent/owners")
    for path in ("agent/x/renamed", "agent/x/linked", "agent/x/copied"):
        volume.symlink("../private", path)
    volume.symlink("../../private", "agent/x/tree/link")
    mine = under("read,list,write,delete prefix=agent/")
    mine.symlink("../private", "agent/direct")
    mine.symlink("owners", "agent/chain")
    mine.symlink("x/own", "agent/inside")
    mine.rename("agent/x/renamed", "agent/renamed")
    mine.link("agent/x/linked", "agent/linked")
    mine.copy("agent/x/copied", "agent/copied")
    mine.rename("agent/x/tree", "agent/tree")
    volume.copy("agent/direct", "agent/by-owner")
    volume.rename("agent/tree/link", "agent/tree/again")
    names = ("direct", "chain", "renamed", "linked", "copied", "by-owner", "tree/again")
    for reader in (volume, volume.snapshot("s")):
        denied(*(lambda name=name, reader=reader: reader.get(f"agent/{name}") for name in names))
        assert reader.batch.get(["agent/inside", "agent/owners"]) == [b"own", b"secret"]
    volume.symlink("../../private", "agent/tree/later")
    assert volume.get("agent/tree/later") == b"secret"
    volume.rename("agent", "archived")
    assert volume.get("archived/inside") == b"own"
    denied(lambda: volume.get("archived/direct"))


def test_a_link_to_what_its_maker_only_reads_is_not_written_through(volume, under):
    volume.put("datasets/a", b"data")
    under("read", "write prefix=runs/").symlink("../datasets/a", "runs/log")
    assert volume.get("runs/log") == b"data"
    denied(lambda: volume.open("runs/log", "ab"), lambda: volume.open("runs/log", "r+b"))


def test_a_download_leaves_out_links_that_may_escape(volume, under, run, tmp_path):
    mine = under("read,write prefix=agent/")
    mine.put("agent/tree/a", b"a")
    links = {"inside": "a", "host": "/etc/hostname", "up": "../b", "detour": "inside/../a"}
    for name, target in links.items():
        mine.symlink(target, f"agent/tree/{name}")
    source = f"holdfast://{volume.name}/agent/tree"
    done = run("cp", "-r", source, str(tmp_path / "copy"), expect=ExitCode.REFUSED)
    assert sorted(it.name for it in (tmp_path / "copy").iterdir()) == ["a", "inside"]
    assert "may lead outside" in done.stderr


def test_a_mount_obeys_rules_and_the_limits_of_links(flash_cluster, client, volume, tmp_path):
    volume.batch.put({"datasets/a": b"data", "runs/old": b"old"})
    rules = ["read,list", "create prefix=runs/"]
    token = client.keys.create(rules=[f"{it} volume={volume.name}" for it in rules]).token
    with contextlib.ExitStack() as stack:
        stack.enter_context(watchdog())
        mounts = [
            Mount(flash_cluster, volume.name, tmp_path / name, key=key)
            for name, key in (("agent", token), ("owner", None))
        ]
        agent, owner = map(stack.enter_context, mounts)
        (agent / "runs/new").mkdir()
        with (agent / "runs/new/result").open("wb", buffering=0) as file:
            file.write(b"one")
            os.fsync(file.fileno())
            file.write(DATA)
        (agent / "runs/new/result").chmod(0o600)
        (agent / "runs/new/python").symlink_to("/usr/bin/python3")
        (agent / "runs/new/latest").symlink_to("result")
        assert str((agent / "runs/new/python").readlink()) == "/usr/bin/python3"
        assert (owner / "runs/new/latest").read_bytes() == b"one" + DATA
        for refused in (
            (owner / "runs/new/python").readlink,
            (agent / "runs/old").unlink,
            lambda: (agent / "runs/old").open("wb"),
            lambda: (agent / "runs/new/result").open("wb"),
            lambda: (agent / "datasets/a").open("ab"),
            (agent / "datasets/b").touch,
        ):
            with pytest.raises(PermissionError):
                refused()


# ---------------------------------------------------------------------------- limits and leaks


def test_a_managing_key_sheds_no_quota_or_audit_level(client, volume_name, limited):
    name = volume_name()
    client.volume(name, create=True, quota_bytes=1000, quota_files=10, audit="all").snapshot("s")
    cluster = limited(volumes=[f"{name}*"], actions=["read", "manage"])
    mine = cluster.volume(name)
    mine.update(quota_bytes=900)
    denied(
        lambda: mine.update(quota_bytes=901),
        lambda: mine.update(quota_files=0),
        lambda: mine.clone(f"{name}-clone", quota_bytes=0),
    )
    clone = cluster.volume(f"{name}@s").clone(f"{name}-clone")
    for _ in range(2):
        cluster.delete_volume(name, force=True)
        denied(lambda: cluster.volume(name, create=True, quota_bytes=901))
        for info in (cluster.volume(name, create=True).info(), clone.info()):
            assert (info.quota_bytes, info.quota_files, info.audit) == (900, 10, "all")
    client.delete_volume(name)
    assert cluster.volume(name, create=True, quota_bytes=5).info().audit == "off"
    cluster.delete_volume(name)
    assert cluster.volume(name, create=True).info().quota_bytes == 0


def test_a_key_that_cannot_read_cannot_confirm_a_guess_of_a_range(volume, under):
    volume.put("a", b"secret")
    with volume.posix.open(FileRef("a")) as file:
        guess = {"if_match": "another", "ranges_id": file.ranges_id([(0, 2000)]), "size_min": 2000}
    with pytest.raises(holdfast.errors.ConditionFailed):
        under("write").posix.update(FileRef("a"), [FileWrite(0, bytes(2000))], **guess)
    under("read,write").posix.update(FileRef("a"), [FileWrite(0, bytes(2000))], **guess).close()
    assert volume.get("a") == bytes(2000)


def test_a_key_that_cannot_read_learns_nothing_from_its_writes(volume, under):
    etag = volume.put("a", b"secret", metadata={"owner": "ada"}, xattrs={"user.a": b"b"}).etag
    mine = under("write,delete")
    for entry in (
        mine.set_attributes("a", mode=0o600),
        mine.write("a", 0, b""),
        mine.rename("a", "b"),
    ):
        assert (entry.metadata, entry.etag, entry.size) == ({}, "", 0)
    assert mine.objects.set_attributes("b", tags={}).xattrs == {}
    with pytest.raises(holdfast.ConditionFailed) as refusal:
        mine.put("b", b"", if_match="other")
    assert etag not in f"{refusal.value} {refusal.value.details}"
    appended = mine.append("b", b"!")
    assert (appended.size, appended.metadata) == (7, {})
    for key in (mine, under("write,list")):
        with key.posix.update(FileRef("b"), [FileWrite(None, b"!")]) as updated:
            denied(lambda updated=updated: updated.read(0, 6))


def test_a_prefix_key_sees_only_the_lifecycle_rules_of_its_paths(volume, volume_name, limited):
    prefixes = ["", "team/", "team/a/logs/", "team/b/", "merger/"]
    rules = [LifecycleRule(id=f"r{it}", prefix=it, expire_after_ms=10**12) for it in prefixes]
    clone = volume.clone(volume_name())
    clone.objects.configure(lifecycle=rules)
    mine = limited(volumes=[clone.name], prefixes=["team/a/"]).volume(clone.name)
    assert [rule.prefix for rule in mine.objects.settings().lifecycle] == prefixes[:3]
    assert (mine.info().origin, clone.info().origin) == ("", volume.name)


def test_the_cli_undoes_a_recursive_delete(volume, run):
    volume.objects.configure(versioning="enabled")
    volume.batch.put({f"tree/{number:03}": b"x" for number in range(300)})
    before, url = paths(volume), f"holdfast://{volume.name}/tree"
    run("rm", "-r", url)
    assert "restored 300 paths" in run("undelete", url).output
    assert paths(volume) == before


def test_a_key_that_only_creates_touches_only_its_own_uploads(volume, under):
    agent, foreign = under("create,list"), volume.create_upload("report")
    foreign.put_part(1, DATA)
    found = next(agent.uploads())
    denied(lambda: found.put_part(1, b"forged"), found.abort, found.complete)
    foreign.complete()
    own = agent.create_upload("own")
    own.put_part(1, DATA)
    own.complete()
    assert volume.get("report") == volume.get("own") == DATA


@pytest.mark.parametrize("prefix", ["prefix=inbox/", ""])
def test_a_link_does_not_lead_where_its_maker_can_only_write(volume, limited, prefix):
    volume.put("inbox/other", DATA)
    cluster = limited(rules=[f"create volume={volume.name} {prefix}", "read volume=results"])
    cluster.volume(volume.name).symlink("other", "inbox/mine")
    denied(lambda: volume.get("inbox/mine"))


def test_a_key_that_only_creates_copies_a_tree(client, volume, run, tmp_path):
    (tmp_path / "tree/sub").mkdir(parents=True, mode=0o700)
    (tmp_path / "tree/sub/file").write_bytes(DATA)
    (key_file := tmp_path / "key").write_text(client.keys.create(actions=["create", "list"]).token)
    key_file.chmod(0o600)
    run(
        "--key",
        f"file:{key_file}",
        "cp",
        "-r",
        str(tmp_path / "tree"),
        f"holdfast://{volume.name}/t",
    )
    assert volume.get("t/sub/file") == DATA
