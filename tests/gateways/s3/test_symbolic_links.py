"""Symbolic links through S3 and fsspec: what they lead to, and where they must not lead."""

from random import Random

import fsspec
import pytest

import holdfast
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds
from tests.support.s3.clients import fails, own_gateway, send

WEIGHTS = Random(0).randbytes(300_000)


@pytest.fixture
def volume(library, bucket):
    """A Hugging Face cache, a run with checkpoints, and links that lead nowhere."""
    volume = library.volume(bucket.name)
    volume.batch.put({"hub/blobs/1": b"{}", "hub/blobs/2": WEIGHTS, "run/step-1/state": b"one"})
    for path, target in {
        "hub/main/config.json": "../blobs/1",
        "run/step-1/weights": "../../hub/blobs/2",
        "run/latest": "step-1",
        "run/dangling": "step-0",
        "run/loop": "loop",
        "run/step-1/up": "..",
        "run/python": "/usr/bin/python3",
    }.items():
        volume.symlink(target, path)
    return volume


@pytest.fixture
def fs_as(served):
    options = {"address": served.address, "tenant": served.tenant, "timeouts": PATIENT}
    return lambda token: fsspec.filesystem("holdfast", key=token, **options)


@pytest.fixture
def fs(served, fs_as):
    return fs_as(served.key)


def test_s3_reads_lists_and_copies_what_links_lead_to(bucket, volume):
    found = bucket.get_object(Key="hub/main/config.json")
    assert (found["Body"].read(), found["ContentType"]) == (b"{}", "application/json")
    assert found["ETag"] == bucket.head_object(Key="hub/blobs/1")["ETag"]
    assert bucket.get("run/latest/weights", Range="bytes=5-") == WEIGHTS[5:]
    for name in ("latest", "latest/missing", "dangling", "loop", "python", "step-1/up"):
        with fails("NoSuchKey"):
            bucket.get(f"run/{name}")
    listed = bucket.list_objects_v2(Prefix="run/")["Contents"]
    assert [(it["Key"], it["Size"]) for it in listed] == [
        (f"run/{directory}/{name}", size)
        for directory in ("latest", "step-1")
        for name, size in (("state", 3), ("weights", len(WEIGHTS)))
    ]
    assert bucket.keys(Prefix="run/latest/s") == ["run/latest/state"]
    prefixes = bucket.list_objects_v2(Prefix="run/", Delimiter="/")["CommonPrefixes"]
    assert [it["Prefix"] for it in prefixes] == ["run/latest/", "run/step-1/"]
    bucket.copy_object(Key="copy", CopySource=f"{bucket.name}/run/latest/weights")
    assert volume.stat("copy").is_file and volume.get("copy") == WEIGHTS


def test_s3_changes_a_link_and_never_its_target(bucket, volume):
    with fails("InvalidRequest", "symbolic link"):
        bucket.put("run/latest/state", b"two")
    with fails("InvalidRequest", "symbolic link"):
        bucket.delete_object(Key="run/latest/state")
    deleted = bucket.delete_objects(Delete={"Objects": [{"Key": "run/latest/state"}]})
    assert [it["Code"] for it in deleted["Errors"]] == ["InvalidRequest"]
    with fails("InvalidRequest", "symbolic link"):
        bucket.put_object_tagging(Key="hub/main/config.json", Tagging={"TagSet": []})
    bucket.put("hub/main/config.json", b"new")
    assert bucket.get("run/latest/state") == b"one" and bucket.get("hub/blobs/1") == b"{}"
    for entry in bucket.list_object_versions()["Versions"]:
        bucket.delete_object(Key=entry["Key"], VersionId=entry["VersionId"])
    bucket.delete_bucket()


def test_pages_of_any_size_name_each_key_once_and_in_order(library, bucket):
    print("seed", seed := draw_seed())
    random, volume = Random(seed), library.volume(bucket.name)
    names = ["a", "a!", "a-", "a-b", "a.b", "a.b-", "a0", "b"]
    volume.batch.put({"file": b"", "inner/x": b"", "outer/a.b": b""})
    volume.symlink("../inner", "outer/a")
    behind = {"file": [""], "inner": ["/x"], "outer": ["/a.b", "/a/x"], "missing": []}
    for index in range(rounds(4, 40)):
        targets = {f"{index}/{name}": random.choice(list(behind)) for name in names}
        for path, target in targets.items():
            volume.symlink(f"../{target}", path)
        keys = sorted(path + end for path, target in targets.items() for end in behind[target])
        tops = sorted(
            {f"{index}/" + "".join(it.split("/", 1)[1].partition("/")[:2]) for it in keys}
        )
        for size, (delimiter, expected) in zip(
            (1, 1, 3), [("", keys), ("/", tops), ("", keys)], strict=True
        ):
            pages = bucket.pages("list_objects_v2", size, Prefix=f"{index}/", Delimiter=delimiter)
            found = [it["Key"] for page in pages for it in page.get("Contents", ())]
            prefixes = [it["Prefix"] for page in pages for it in page.get("CommonPrefixes", ())]
            assert (sorted(found + prefixes) if delimiter else found) == expected


def test_fsspec_reads_lists_and_copies_what_links_lead_to(fs, volume, tmp_path):
    run = f"{volume.name}/run"
    assert fs.isdir(f"{run}/latest") and fs.info(f"{run}/latest")["destination"] == "step-1"
    assert fs.size(f"{run}/latest/weights") == len(WEIGHTS) and not fs.exists(f"{run}/latest/no")
    with fs.open(f"{run}/latest/weights") as file:
        assert file.read() == WEIGHTS
    assert fs.cat(f"{run}/*/state") == {f"{run}/{it}/state": b"one" for it in ("latest", "step-1")}
    types = {it["name"].removeprefix(f"{run}/"): it["type"] for it in fs.ls(f"{run}/latest")}
    assert types == {"latest/state": "file", "latest/up": "other", "latest/weights": "file"}
    for withdirs in (False, True):
        assert fs.find(run, withdirs=withdirs) == fs.find(run, 9, withdirs=withdirs)
    fs.get(f"{run}/latest/[sw]*", f"{tmp_path}/")
    assert (tmp_path / "weights").read_bytes() == WEIGHTS
    fs.cp(f"{run}/latest", f"{volume.name}/far/away/copy", recursive=True)
    assert volume.get("far/away/copy/weights") == WEIGHTS


def test_fsspec_changes_files_only_through_the_links_that_it_is_given(fs, volume):
    run = f"{volume.name}/run"
    fs.makedirs(f"{run}/latest", exist_ok=True)
    fs.pipe({f"{run}/latest/a": b"a", f"{run}/latest/b": b"b"})
    for mode in ("wb", "ab"):
        with fs.open(f"{run}/latest/log", mode) as file:
            file.write(b"line")
    fs.mv(f"{run}/latest/a", f"{run}/latest/c")
    fs.rm(f"{run}/latest/b*")
    assert volume.get("run/step-1/log") == b"lineline" and not volume.exists("run/latest/")
    volume.symlink("../run/step-1", "other/step-1")
    for source, target in (
        (f"{run}/latest/[cl]*", f"{run}/step-1/"),
        (f"{run}/step-1/[cl]*", f"{run}/latest/"),
        (f"{run}/", f"{volume.name}/other"),
        (f"{run}/latest/weights", f"{volume.name}/hub/blobs/2"),
    ):
        with pytest.raises(OSError, match=r"overlap|link to the destination|same file"):
            fs.mv(source, target, recursive=True)
    fs.rm(f"{volume.name}/other/**", recursive=True)
    fs.rm(f"{run}/latest", recursive=True, maxdepth=5)
    names = [entry.path.removeprefix("run/step-1/") for entry in volume.list("run/step-1/")]
    assert names == ["c", "log", "state", "up", "weights"] and not volume.exists("run/latest")


def test_a_link_leads_no_further_than_its_maker_and_its_reader_may_go(
    served, library, bucket, bucket_as, volume, fs, fs_as
):
    key = library.keys.create(prefixes=["agent/"])
    volume.put("agent/own/file", b"own")
    volume.symlink("../hub/blobs", "agent/owners")
    volume.symlink("../hub/blobs/1", "agent/owners-file")
    with holdfast.connect(served.address, key=key.token, timeouts=PATIENT) as agent:
        links = {
            "out": "../hub/blobs",
            "out-file": "../hub/blobs/1",
            "chain": "owners",
            "in": "own",
        }
        for name, target in links.items():
            agent.volume(volume.name).symlink(target, f"agent/{name}")
    inside, owners = ["in/file", "own/file"], ["owners-file", "owners/1"]
    made = ["out/1", "out/missing", "out-file", "chain/1"]
    for s3, files, refused, visible in (
        (bucket, fs, made, [*inside, *owners, "owners/2"]),
        (bucket_as(key), fs_as(key.token), made + owners, inside),
    ):
        top = f"{volume.name}/agent"
        assert s3.keys(Prefix="agent/") == [f"agent/{it}" for it in visible]
        found = files.find(top, detail=True)
        assert [it for it in found if found[it]["type"] == "file"] == [
            f"{top}/{it}" for it in visible
        ]
        for name in refused:
            with fails("403"):
                s3.head_object(Key=f"agent/{name}")
            with fails("AccessDenied"):
                s3.get(f"agent/{name}")
            with fails("AccessDenied"):
                s3.copy_object(Key="agent/copy", CopySource=f"{top}/{name}")
            with pytest.raises(PermissionError):
                files.cat_file(f"{top}/{name}")
        with fails("AccessDenied"):
            s3.keys(Prefix="agent/chain/")
        for call in (files.ls, files.touch, files.rm):
            with pytest.raises(PermissionError):
                call(f"{top}/chain/1")
    lister = bucket_as(library.keys.create(rules=["read,list prefix=agent/", "list prefix=hub/"]))
    assert lister.head_object(Key="agent/owners/1")["ContentLength"] == 2
    with fails("AccessDenied"):
        lister.get("agent/owners/1")


def test_an_unsigned_request_follows_no_link(served, key, bucket_as, volume):
    with own_gateway(served, anonymous_key=key.id) as address:
        bucket_as(key, f"http://{address}").put("public", b"secret", ACL="public-read")
        volume.rename("public", "private")
        volume.symlink("private", "public")
        assert send("GET", f"http://{address}/{volume.name}/public").code == "AccessDenied"
