"""`holdfast cp` and `sync` with buckets. The quick tests take our S3 gateway as the other store."""

import io
import random
from contextlib import closing

import pytest

from holdfast._buckets.bucket import Bucket
from holdfast.errors import Unavailable
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.command_runner import runner
from tests.support.minio import aws_environment, use_environment
from tests.support.s3 import clients

pytestmark = pytest.mark.process
LARGE = random.Random(0).randbytes(17 << 20)
ON_BOTH = pytest.mark.parametrize(
    "bucket", ["gateway", pytest.param("minio", marks=pytest.mark.full)], indirect=True
)


@pytest.fixture
def run(served, tmp_path):
    return runner(served, tmp_path / "context.toml")


@pytest.fixture
def volume(library, volume_name):
    return library.volume(volume_name(), create=True)


@pytest.fixture
def bucket(request, served, library, volume_name, monkeypatch):
    if getattr(request, "param", "gateway") == "minio":
        client = request.getfixturevalue("minio").client()
        name = request.getfixturevalue("minio_bucket")
    else:
        name = library.volume(volume_name(), create=True).name
        key = library.keys.create(volumes=[name], actions=["read", "list", "write", "delete"])
        endpoint = f"http://{served.gateway_address('s3')}"
        use_environment(monkeypatch, aws_environment(endpoint, key.id, key.secret))
        client = clients.boto(endpoint, key)
    with closing(client):
        yield clients.Bucket(client, name)


@pytest.fixture
def urls(bucket, volume):
    return f"s3://{bucket.name}", f"holdfast://{volume.name}"


def files(volume):
    return {it.path: volume.get(it.path) for it in volume.list(recursive=True) if it.is_file}


def keys(bucket):
    return [it["Key"] for it in bucket.list_objects_v2().get("Contents", ())]


@ON_BOTH
def test_a_bucket_comes_in_once_and_goes_out_once(run, bucket, volume, urls):
    remote, own = urls
    objects = {"a-b": b"", "a/50%25 é?#+": b"odd", "a/b/ c ": b"spaces"}
    for key, content in objects.items():
        bucket.put(key, content, ContentType="text/x-odd", Metadata={"team": "vision"})
    bucket.put("a/")
    bucket.put("empty/")
    run("sync", remote, own)
    assert files(volume) == objects
    assert volume.stat("empty").is_dir
    info = volume.objects.stat("a-b")
    assert (info.metadata, info.xattrs) == ({"team": "vision"}, {"s3.content-type": b"text/x-odd"})
    assert run("sync", "-n", remote, own).stdout == run("sync", "-n", own, remote).stdout == ""

    volume.put("a-b", b"new", metadata={"team": "é"}, xattrs={"s3.content-type": b"text/x-new"})
    assert "copied 1 file" in run("sync", own, remote).stdout
    assert bucket.head_object(Key="a-b")["ContentType"] == "text/x-new"
    assert run("sync", "-n", remote, own).stdout == run("sync", "-n", own, remote).stdout == ""
    run("cp", f"{remote}/a-b", f"{own}/back")
    assert volume.stat("back").metadata == {"team": "é"}

    volume.put("a-b", b"old", mtime_ns=10**9)
    volume.delete("a/", recursive=True)
    run("sync", "--delete", own, remote)
    assert (keys(bucket), bucket.get("a-b")) == (["a-b", "back", "empty/"], b"old")


def test_cp_resumes_and_still_replaces_nothing(run, bucket, volume, urls):
    remote, own = urls
    bucket.put("done", b"1")
    run("cp", f"{remote}/done", own)
    run("cp", f"{remote}/done", own)
    assert run("cp", f"{remote}/done", "-").stdout == "1"
    bucket.put("rest", b"2")
    run("cp", "-r", remote, own)
    volume.put("rest", b"mine")
    done = run("cp", "-r", remote, own, expect=None)
    assert "--force" in done.stderr and "done" not in done.stderr
    assert files(volume) == {"done": b"1", "rest": b"mine"}


def test_each_key_that_cannot_be_copied_is_reported(run, bucket, volume, urls):
    for key in ("/lead", "a//b", "a/../c", "a/new\nline", "a/fine", "both", "both/x"):
        bucket.put(key, b"x")
    bucket.put("full/", b"content")
    volume.put("unrelated", b"x")
    done = run("sync", "--delete", *urls, expect=None)
    for name in ("//:", "/a//:", "/a/../:", "/a/new\\nline:", "/full/:", "/both"):
        assert urls[0] + name in done.stderr
    assert files(volume).keys() - {"both", "both/x"} == {"a/fine", "unrelated"}


def test_a_missing_or_partial_listing_deletes_nothing(run, bucket, volume, urls, monkeypatch):
    remote, own = urls
    bucket.put("a/b", b"x")
    run("sync", remote, own)
    run("sync", "--delete", f"{remote}/mistyped", own, expect=ExitCode.NOT_FOUND)
    list_directory = Bucket.list_directory

    def fail_below_the_root(self, directory):
        if directory:
            raise Unavailable("the store cannot be reached")
        return list_directory(self, directory)

    monkeypatch.setattr(Bucket, "list_directory", fail_below_the_root)
    run("sync", "--delete", remote, own, expect=ExitCode.UNAVAILABLE)
    assert files(volume) == {"a/b": b"x"}


def test_content_that_contradicts_its_etag_is_not_stored(run, library, bucket, volume, urls):
    for key, content in {"small": b"x", "large": LARGE[: 2 << 20]}.items():
        library.volume(bucket.name).objects.put(key, content, etag="0" * 32)
    assert run("sync", *urls, expect=None).stderr.count("does not match its ETag") == 2
    assert files(volume) == {}
    run("sync", "--ignore-checksum", *urls)
    assert files(volume).keys() == {"small", "large"}


def test_a_file_url_is_a_local_path(run, volume, tmp_path):
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree/a#1").write_bytes(b"x")
    run("sync", f"file://{tmp_path}/tree", f"holdfast://{volume.name}")
    assert files(volume) == {"a#1": b"x"}


@pytest.mark.full
@pytest.mark.parametrize("bucket", ["minio"], indirect=True)
def test_multipart_objects_are_verified_whatever_their_parts(
    run, bucket, volume, urls, monkeypatch
):
    remote, own = urls
    bucket.client.upload_fileobj(io.BytesIO(LARGE), bucket.name, "equal")
    upload = {
        "Key": "unequal",
        "UploadId": bucket.create_multipart_upload(Key="unequal")["UploadId"],
    }
    contents = (LARGE[: 6 << 20], LARGE[6 << 20 : 13 << 20], LARGE[13 << 20 :])
    parts = [
        {"PartNumber": at, "ETag": bucket.upload_part(PartNumber=at, Body=it, **upload)["ETag"]}
        for at, it in enumerate(contents, 1)
    ]
    bucket.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)
    run("sync", remote, own)
    assert files(volume) == {"equal": LARGE, "unequal": LARGE}
    run("cp", f"{own}/equal", f"{remote}/up")
    run("cp", f"{remote}/up", f"{remote}/across")
    assert bucket.get("across") == LARGE

    chunks = Bucket._chunks
    monkeypatch.setattr(Bucket, "_chunks", lambda *given: (it[::-1] for it in chunks(*given)))
    assert "does not match" in run("cp", f"{remote}/equal", f"{own}/bad", expect=None).stderr
    assert "bad" not in files(volume)


@pytest.mark.full
@pytest.mark.parametrize("bucket", ["minio"], indirect=True)
def test_a_profile_is_used_and_errors_name_their_cause(run, minio, urls, tmp_path, monkeypatch):
    def fails(*arguments):
        done = run("sync", *arguments, expect=None)
        assert "hidden" not in done.stderr
        return done.stderr

    assert "bucket does not exist" in fails("s3://missing", urls[1])
    assert "bucket does not exist" in fails(urls[1], "s3://missing/path")
    assert "without credentials" in fails("s3://key:hidden@bucket", urls[1])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hidden")
    assert "rejects the credentials" in fails(*urls)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hidden\n")
    assert "line break" in fails(*urls)
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    assert "no AWS credentials" in fails(*urls)
    (tmp_path / "aws").write_text(
        f"[profile other]\nendpoint_url = {minio.endpoint}\n"
        f"aws_access_key_id = {minio.key_id}\naws_secret_access_key = {minio.secret}\n"
    )
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "aws"))
    monkeypatch.setenv("AWS_PROFILE", "other")
    run("sync", *urls)


def test_an_empty_bucket_deletes_nothing(run, volume, urls):
    volume.put("file", b"x")
    run("sync", *urls)
    run("sync", "--delete", *urls, expect=ExitCode.NOT_FOUND)
    assert files(volume) == {"file": b"x"}


def test_an_object_that_was_rewritten_with_its_metadata_comes_in(run, bucket, volume, urls):
    remote, own = urls
    volume.put("file", b"old")
    run("sync", own, remote)
    bucket.put("file", b"new", Metadata=bucket.head_object(Key="file")["Metadata"])
    run("sync", remote, own)
    assert files(volume) == {"file": b"new"}


def test_our_own_gateway_is_recognized(run, library, bucket, volume, urls):
    remote, same = urls[0], f"holdfast://{bucket.name}"
    bucket.put("d/file", b"x")
    for ends in ((f"{same}/d", remote), (f"{remote}/d", same)):
        assert "overlap" in run("sync", "--delete", *ends, expect=ExitCode.USAGE).stderr
    assert "same file" in run("cp", "-f", f"{same}/d/file", f"{remote}/d/", expect=None).stderr
    assert "itself" in run("cp", "-r", f"{same}/d", f"{remote}/d/", expect=None).stderr
    told = run("volume", "export", volume.name, f"{remote}/export", expect=ExitCode.FAILED)
    assert "in this cluster" in told.stderr
    assert files(library.volume(bucket.name)) == {"d/file": b"x"}
