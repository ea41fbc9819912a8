"""How S3 describes files that other protocols have changed."""

import time

from holdfast.local_cluster.waiting import wait_for
from tests.support.s3.clients import WAIT_S, fails


def test_a_change_in_place_drops_what_described_the_old_content(library, bucket):
    volume = library.volume(bucket.name)
    bucket.versioned()
    described = {"Metadata": {"digest": "old"}, "ContentEncoding": "gzip"}
    for change in (
        lambda: volume.write("k", 0, b"new"),
        lambda: volume.append("k", b"new"),
        lambda: volume.truncate("k", 1),
    ):
        old = bucket.put("k", b"old", ContentType="text/csv", Tagging="a=b", **described)
        volume.set_attributes("k", mode=0o600, mtime_ns=0)
        change()
        found = bucket.get_object(Key="k", ChecksumMode="ENABLED")
        assert found["Metadata"] == volume.stat("k").metadata == {}
        assert not {"ContentEncoding", "ChecksumCRC32"} & found.keys()
        assert (found["ContentType"], found["TagCount"]) == ("text/csv", 1)
        kept = bucket.head_object(Key="k", VersionId=old["VersionId"])
        assert {name: kept[name] for name in described} == described


def test_the_labels_of_other_protocols_last_as_long_as_some_of_the_content(library, bucket):
    volume = library.volume(bucket.name)
    volume.put("log", b"one", metadata={"job": "42", "Mtime": "1", "sha256": "old"})
    volume.append("log", b"two")
    assert bucket.head_object(Key="log")["Metadata"] == {"job": "42"}
    assert volume.truncate("log", 0).metadata == {}


def test_last_modified_is_when_the_key_got_its_content(library, bucket):
    volume = library.volume(bucket.name)
    bucket.versioned()
    names = ["touched", "file", "tree/a/b", "marked/a", "linked", "copied", "restored", "target"]
    volume.batch.put(dict.fromkeys([*names, "deleted", "same"], b"old"), mtime_ns=2**62)
    newer = bucket.put("restored", b"new")["VersionId"]
    volume.symlink("later/a/b", "old-link")
    volume.snapshot("before")
    before = bucket.head_object(Key="old-link", VersionId=volume.objects.stat("old-link").version)
    same = bucket.head_object(Key="same")["LastModified"]
    last = before["LastModified"]
    assert same <= last

    def wait_for_next_second(after):
        wait_for("the next second", lambda: time.time() > after.timestamp() + 1.05, WAIT_S)

    def times():
        listed = {it["Key"]: it["LastModified"] for it in bucket.list_objects()["Contents"]}
        assert listed == {key: bucket.head_object(Key=key)["LastModified"] for key in listed}
        return listed

    wait_for_next_second(last)
    volume.write("touched", 0, b"new")
    for name in ("touched", "same"):
        volume.set_attributes(name, mtime_ns=0)
    bucket.put_object_tagging(Key="same", Tagging={"TagSet": []})
    volume.rename("file", "renamed")
    volume.rename("tree", "later")
    volume.rename("marked", "moved")
    bucket.put("moved/")
    bucket.delete_object(Key="moved/")
    volume.link("linked", "hard")
    volume.copy("copied", "copy", mtime_ns=0)
    volume.symlink("target", "soft")
    volume.delete("deleted")
    volume.undelete("deleted")
    bucket.delete_object(Key="restored", VersionId=newer)
    found = times()
    assert {key for key in found if found[key] <= last} == {"same", "copied", "target"}
    assert found["same"] == same and len(found) == 14
    versions = bucket.list_object_versions(Prefix="later/")["Versions"]
    assert versions[0]["LastModified"] == found["later/a/b"]
    with fails("PreconditionFailed"):
        bucket.delete_object(Key="touched", IfMatchLastModifiedTime=0)
    bucket.delete_object(Key="later/a/b", IfMatchLastModifiedTime=found["later/a/b"])
    volume.rollback("before")
    assert min(times().values()) >= max(found.values())
