"""The aws CLI, rclone, s5cmd and mc against the gateway."""

import json
import os
import urllib.request

import pytest

from holdfast_gateways.runtime.config import Listener
from ops.programs import find
from tests.chaos.certificate import write_self_signed
from tests.support.rounds import full_only
from tests.support.s3.clients import own_gateway

pytestmark = [pytest.mark.programs]


def stored(volume, prefix):
    entries = volume.list(prefix, recursive=True)
    return {entry.path.removeprefix(prefix): volume.get(entry.path) for entry in entries}


def downloaded(folder):
    paths = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in paths}


@pytest.fixture(params=["http", full_only("https")])
def url(request, served, environment, tmp_path):
    """Over TLS, clients send other forms of payload."""
    if request.param == "http":
        yield environment["AWS_ENDPOINT_URL"]
        return
    certificate, private_key = tmp_path / "s3.pem", tmp_path / "s3.key"
    write_self_signed(["127.0.0.1"], certificate, private_key)
    with own_gateway(served, Listener("127.0.0.1:0", certificate, private_key)) as address:
        environment.update(AWS_ENDPOINT_URL=f"https://{address}", SSL_CERT_FILE=str(certificate))
        yield environment["AWS_ENDPOINT_URL"]


@pytest.fixture
def aws(run, environment):
    def call(*arguments, **options):
        certificate = environment.get("SSL_CERT_FILE")
        trust = ["--ca-bundle", certificate] if certificate else []
        return run(find("aws"), *trust, *arguments, **options)

    return call


@pytest.fixture
def rclone(run, url):
    settings = ("provider=Other", "env_auth=true", f"endpoint={url}")
    run(find("rclone"), "config", "create", "holdfast", "s3", *settings)
    return lambda *arguments: run(find("rclone"), "--retries=1", *arguments)


@pytest.fixture
def s5cmd(run, environment, url):
    environment["S3_ENDPOINT_URL"] = url
    return lambda *arguments: run(find("s5cmd"), "--retry-count=0", *arguments)


@pytest.fixture
def mc(run, environment, url, key):
    environment["MC_UPDATE"] = "off"
    run(find("mc"), "alias", "set", "store", url, key.id, key.secret)
    return lambda *arguments: run(find("mc"), "--quiet", *arguments)


def test_the_aws_cli_uploads_copies_and_downloads_a_tree(url, aws, volume, files, tmp_path):
    aws("s3", "sync", "source", f"s3://{volume.name}/tree")
    assert stored(volume, "tree/") == files
    volume.put("tree/from-python", b"no checksum")
    aws("s3", "sync", f"s3://{volume.name}/tree", f"s3://{volume.name}/copy")
    aws("s3", "sync", f"s3://{volume.name}/copy", "back")
    assert downloaded(tmp_path / "back") == files | {"from-python": b"no checksum"}


@pytest.mark.full
def test_the_aws_cli_moves_presigns_and_removes(aws, library, files, tmp_path):
    aws("s3", "mb", "s3://aws-cli")
    volume = library.volume("aws-cli")
    aws("s3", "cp", "--recursive", "source", "s3://aws-cli/tree")
    assert aws("s3", "sync", "source", "s3://aws-cli/tree") == ""
    aws("s3", "mv", "--recursive", "s3://aws-cli/tree", "s3://aws-cli/moved")
    assert (stored(volume, "tree/"), stored(volume, "moved/")) == ({}, files)

    aws("s3", "cp", "-", "s3://aws-cli/piped", text="from a pipe")
    url = aws("s3", "presign", "s3://aws-cli/piped").strip()
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as got:
        assert got.read() == b"from a pipe"

    again = ("s3api", "put-object", "--bucket", "aws-cli", "--key", "piped", "--if-none-match", "*")
    assert "PreconditionFailed" in aws(*again, fails=True)
    assert "BucketNotEmpty" in aws("s3", "rb", "s3://aws-cli", fails=True)
    aws("s3", "rb", "--force", "s3://aws-cli")
    assert "aws-cli" not in library.volumes()


@pytest.mark.full
def test_the_aws_cli_copies_all_properties(aws, bucket, files):
    for name in ("small.txt", "large.bin"):
        properties = {"Metadata": {"by": "us"}, "ContentType": "text/x-ours", "Tagging": "a=b"}
        bucket.put(name, files[name], **properties)
        source, copy = (f"s3://{bucket.name}/{it}{name}" for it in ("", "copy/"))
        aws("s3", "cp", "--copy-props", "all", source, copy)
        got = bucket.get_object(Key=f"copy/{name}")
        assert (got["Metadata"], got["ContentType"]) == ({"by": "us"}, "text/x-ours")
        assert got["Body"].read() == files[name]
        assert bucket.get_object_tagging(Key=f"copy/{name}")["TagSet"] == [
            {"Key": "a", "Value": "b"}
        ]


def test_rclone_syncs_checks_and_moves(rclone, volume, files, tmp_path):
    remote = f"holdfast:{volume.name}"
    rclone("sync", "--s3-upload-cutoff=8M", "source", f"{remote}/tree")
    assert stored(volume, "tree/") == files
    rclone("move", "--s3-copy-cutoff=8M", f"{remote}/tree", f"{remote}/moved")
    assert stored(volume, "tree/") == {}

    # rclone takes an ETag that looks like an MD5 for one, and rejects a download that differs.
    volume.put("moved/from-python", bytes(5_000))
    rclone("copy", f"{remote}/moved", "back")
    assert downloaded(tmp_path / "back") == files | {"from-python": bytes(5_000)}
    times = {(tmp_path / it / "small.txt").stat().st_mtime_ns for it in ("source", "back")}
    assert len(times) == 1
    rclone("check", "back", f"{remote}/moved")


def test_s5cmd_copies_lists_and_removes_by_wildcard(s5cmd, volume, files, tmp_path):
    tree = f"s3://{volume.name}/tree/"
    s5cmd("cp", "--part-size=5", "source/", tree)
    assert stored(volume, "tree/") == files
    listed = map(json.loads, s5cmd("--json", "ls", f"{tree}*").splitlines())
    sizes = {it["key"].removeprefix(tree): it.get("size", 0) for it in listed}
    assert sizes == {name: len(content) for name, content in files.items()}
    s5cmd("cp", "--part-size=5", f"{tree}*", "back/")
    assert downloaded(tmp_path / "back") == files
    s5cmd("rm", f"{tree}*")
    assert list(volume.list()) == []


@pytest.mark.heavy
def test_mc_mirrors_copies_and_finds_with_attributes(mc, volume, files, tmp_path):
    remote = f"store/{volume.name}"
    (tmp_path / "source/small.txt").chmod(0o640)
    for name in files:  # `diff` reports a file that is newer than Last-Modified, in whole seconds.
        os.utime(tmp_path / "source" / name, (10**9, 10**9))
    mc("mirror", "-a", "source", f"{remote}/tree")
    assert stored(volume, "tree/") == files
    assert mc("diff", "source", f"{remote}/tree") == ""
    mc("cp", "-a", "--recursive", f"{remote}/tree/", f"{remote}/copy/")
    mc("mv", "--recursive", f"{remote}/copy/", f"{remote}/moved/")
    assert (stored(volume, "copy/"), stored(volume, "moved/")) == ({}, files)
    mc("mirror", "-a", f"{remote}/tree", "back")
    assert downloaded(tmp_path / "back") == files
    mc("cp", "-a", f"{remote}/tree/small.txt", "one.txt")
    assert (tmp_path / "one.txt").stat().st_mode & 0o777 == 0o640
    assert mc("find", f"{remote}/tree", "--larger", "1MB").split() == [f"{remote}/tree/large.bin"]
    volume.set_attributes("tree/small.txt", tags={"team": "a b"}, metadata={"run": "7"})
    for option, wanted in (("--tags", "team=a b"), ("--metadata", "run=7")):
        assert mc("find", f"{remote}/tree", option, wanted).split() == [f"{remote}/tree/small.txt"]
    assert json.loads(mc("--json", "du", f"{remote}/tree"))["objects"] == len(files)
    mc("rm", "--recursive", "--force", remote)
    assert list(volume.list()) == []


@pytest.mark.heavy
def test_mc_manages_buckets_versions_tags_and_lifecycle_rules(mc, library, files):
    mc("mb", "--with-versioning", remote := "store/by-mc")
    objects = library.volume("by-mc").objects
    mc("ilm", "rule", "add", "--expire-days", "30", "--prefix", "tmp/", remote)
    mc("ilm", "rule", "add", "--noncurrent-expire-days", "7", remote)
    assert "tmp/" in mc("ilm", "rule", "ls", remote)
    assert [it.prefix for it in objects.settings().lifecycle] == ["tmp/", ""]
    for name in ("small.txt", "deep/er/file"):
        mc("cp", f"source/{name}", f"{remote}/key")
    mc("undo", f"{remote}/key")
    mc("tag", "set", f"{remote}/key", "a=b")
    info = objects.stat("key")
    assert (info.size, info.tags) == (len(files["small.txt"]), {"a": "b"})
    assert json.loads(mc("--json", "stat", f"{remote}/key"))["etag"] == info.etag
    assert json.loads(mc("--json", "stat", remote))["status"] == "success"
    mc("rm", f"{remote}/key")
    mc("rb", "--force", remote)
    assert "by-mc" not in library.volumes()
