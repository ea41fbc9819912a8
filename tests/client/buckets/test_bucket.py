"""One conformance suite for a local directory and for MinIO."""

import random

import pytest

from holdfast import errors
from holdfast._buckets.bucket import PART_BYTES, open_bucket

LARGE = random.Random(0).randbytes(2 * PART_BYTES + 5)


@pytest.fixture(params=["file", pytest.param("s3", marks=[pytest.mark.full, pytest.mark.process])])
def bucket(request, tmp_path):
    if request.param == "file":
        return open_bucket(f"file://{tmp_path}/new %41/place")
    return open_bucket(f"s3://{request.getfixturevalue('minio_bucket')}/new %41/place")


def test_objects_are_stored_listed_read_and_deleted(bucket):
    objects = {"empty": b"", "a/50% é?#+": b"0123456789", "a/%2F": b"x"}
    assert list(bucket.list()) == []
    for key, content in objects.items():
        bucket.put(key, content, if_absent=True)
    assert {it.key: bucket.read(it.key) for it in bucket.list()} == objects
    assert sorted(it.size for it in bucket.list("a/")) == [1, 10]
    assert bucket.read("a/50% é?#+", 2, 5) == b"234"
    assert bucket.read("a/50% é?#+", 8, 50) == bucket.read("a/50% é?#+", 8) == b"89"
    with pytest.raises(errors.AlreadyExists):
        bucket.put("empty", b"other", if_absent=True)
    bucket.delete(["missing", *objects])
    assert list(bucket.list()) == []
    with pytest.raises(errors.NotFound, match="empty: the object does not exist"):
        bucket.head("empty")


def test_a_large_object_is_streamed_and_never_mixed_with_its_successor(bucket):
    bucket.put("large", LARGE)
    bucket.put("copy", bucket.get("large").chunks)
    assert bucket.read("copy") == LARGE
    with pytest.raises(errors.AlreadyExists):
        bucket.put("copy", LARGE, if_absent=True)
    download = bucket.get("large")
    bucket.put("large", LARGE[::-1])
    with pytest.raises(errors.ConditionFailed, match="has changed"):
        list(download.chunks)


def test_an_upload_whose_source_fails_stores_nothing(bucket):
    def chunks():
        yield LARGE
        raise OSError("the source failed")

    with pytest.raises(OSError, match="the source failed"):
        bucket.put("large", chunks())
    assert list(bucket.list()) == []


def test_a_key_that_would_be_altered_is_refused(bucket):
    for key in ("", "/a", "a/", "a//b", "a/../b", ".", "a\nb", "\udcff"):
        with pytest.raises(errors.InvalidArgument, match="cannot address"):
            bucket.put(key, b"")
