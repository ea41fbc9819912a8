"""The methods of `holdfast.v1.Storage`, through a gateway process."""

import random

from holdfast_proto import storage_pb2 as pb
from tests.support.gateways.storage_client import fails, until_status

MIB = 1 << 20
Status = pb.BlocksReply.Status


def pieces(kind, data, **first):
    yield kind(**first)
    yield from (kind(data=data[at : at + MIB + 7]) for at in range(0, len(data), MIB + 7))
    yield kind(last=True)


def test_a_file_is_the_same_through_the_gateway_and_the_library(storage, library):
    attributes = pb.Attributes(metadata={"farbe": "grün"}, mode=0o600, uid=7, mtime_ns=-5)
    entry = storage.Put(path="a/größe.txt", data=b"hello world", attributes=attributes)
    volume = library.volume(storage.volume)
    stored = volume.stat("a/größe.txt")
    assert (stored.metadata, stored.mode, stored.uid) == ({"farbe": "grün"}, 0o600, 7)
    assert (entry.etag, entry.size, entry.kind, entry.mtime_ns) == (stored.etag, 11, "file", -5)
    assert volume.get("a/größe.txt") == b"hello world"
    assert storage.Get(path=entry.path) == pb.GetReply(data=b"hello world", entry=entry)
    assert storage.Get(path=entry.path, offset=6, length=3).data == b"wor"
    assert storage.Get(path=entry.path, length=0).data == b""
    assert storage.Get(path=entry.path, offset=2**64 - 1).data == b""
    cleared = pb.Attributes(clear_metadata=True, uid=0)
    changed = storage.SetAttributes(path=entry.path, attributes=cleared)
    assert (dict(changed.metadata), changed.uid, changed.mode) == ({}, 0, 0o600)


def test_files_are_edited_linked_moved_and_deleted(storage):
    storage.Put(path="d/f", data=b"abcdef")
    storage.Write(path="d/f", offset=1, data=b"XY")
    storage.Truncate(path="d/f", size=4)
    assert storage.Append(path="d/f", data=b"!").size == 5
    assert storage.Link(source="d/f", path="d/hard").links == 2
    storage.Symlink(target="f", path="d/soft")
    storage.Mkdir(path="d/empty")
    storage.Rename(source="d", path="e")
    storage.Copy(source="e/f", path="copy")
    assert {storage.Get(path=each).data for each in ("e/soft", "e/hard", "copy")} == {b"aXYd!"}
    assert storage.Stat(path="e/soft").target == "f"
    paths, token = [], None
    while token != "":
        page = storage.List(recursive=True, page_size=2, page_token=token)
        assert len(page.entries) <= 2
        paths, token = paths + [entry.path for entry in page.entries], page.next_page_token
    assert paths == ["copy", "e/empty/", "e/f", "e/hard", "e/soft"]
    with fails("FAILED_PRECONDITION", "not_empty"):
        storage.Delete(path="e")
    storage.Delete(path="e", recursive=True)
    storage.Delete(path="e", missing_ok=True)
    assert [entry.path for entry in storage.List().entries] == ["copy"]


def test_files_are_listed_once_while_they_are_deleted(storage):
    paths, listed, token = ["a", "b/c", "b/d", "e/f", "g"], [], None
    for path in paths:
        storage.Put(path=path, data=b"x")
    while token != "":
        page = storage.List(recursive=True, page_size=2, page_token=token)
        listed, token = listed + [entry.path for entry in page.entries], page.next_page_token
        storage.Delete(path=listed[-1])
    assert listed == paths


def test_errors_have_standard_statuses(storage):
    old = storage.Put(path="f", data=b"1", if_absent=True)
    storage.Put(path="f", data=b"2", if_match=old.etag)
    with fails("ALREADY_EXISTS", "already_exists"):
        storage.Put(path="f", if_absent=True)
    for call in (storage.Put, storage.Get, storage.Delete, storage.Append, storage.Truncate):
        with fails("FAILED_PRECONDITION", "condition_failed"):
            call(path="f", if_match=old.etag)
    with fails("INVALID_ARGUMENT", "invalid_argument", "if_match"):
        storage.Put(path="f", if_match="")
    with fails("NOT_FOUND", "not_found"):
        storage.Get(path="missing")
    with fails("NOT_FOUND", "not_found"):
        storage.Get(volume="missing", path="f")
    for fields in ({"path": "../f"}, {"path": "é" * 9000}, {"volume": "é" * 9000}, {"volume": ""}):
        with fails("INVALID_ARGUMENT", "invalid_argument"):
            storage.Put(**{"path": "g"} | fields)
    with fails("INVALID_ARGUMENT", "invalid_argument", "cannot parse"):
        storage.channel.unary_unary("/holdfast.v1.Storage/Put")(b"\xff", metadata=storage.metadata)
    storage.UpdateVolume(quota_bytes=10)
    with fails("RESOURCE_EXHAUSTED", "quota_exceeded"):
        storage.Put(path="g", data=bytes(11))
    assert storage.Get(path="f").data == b"2"


def test_large_bodies_are_streamed_and_a_get_returns_one_version(storage):
    data, where = random.Random(1).randbytes(20 * MIB + 3), {"volume": storage.volume, "path": "f"}
    with fails("INVALID_ARGUMENT", "invalid_argument", "call PutStream"):
        storage.Put(path="f", data=data)
    entry = storage.PutStream(pieces(pb.PutRequest, data, **where))
    with fails("INVALID_ARGUMENT", "invalid_argument", "call GetStream"):
        storage.Get(path="f")
    assert storage.Get(path="f", offset=5, length=4_000_000).data == data[5:4_000_005]
    replies = storage.GetStream(path="f")
    first = next(replies)
    storage.WriteStream(pieces(pb.WriteRequest, b"new", offset=20 * MIB, **where))
    storage.AppendStream(pieces(pb.AppendRequest, b"end", **where))
    assert first.entry == entry
    assert b"".join(reply.data for reply in (first, *replies)) == data
    assert [reply.data for reply in storage.GetStream(path="f", offset=20 * MIB)] == [b"newend"]


def test_a_stream_that_does_not_end_properly_stores_nothing(storage):
    storage.Put(path="f", data=b"old")
    first = pb.PutRequest(volume=storage.volume, path="f", data=b"new")
    last = pb.PutRequest(last=True)
    for requests, text in (
        ([], "no message"),
        ([first], "without a message that sets `last`"),
        ([first, last, last], "after `last`"),
        ([first, pb.PutRequest(if_absent=True, last=True)], "`if_absent` differs"),
    ):
        with fails("INVALID_ARGUMENT", "invalid_argument", text):
            storage.PutStream(requests)
    assert storage.Get(path="f").data == b"old"
    storage.PutStream([first, first, last])
    assert storage.Get(path="f").data == b"newnew"


def test_each_file_of_a_batch_has_its_own_outcome(storage):
    files = [{"path": name, "data": name.encode() * 1_200_000} for name in "abc"]
    storage.Put(path="small", data=b"s")
    put = storage.BatchPut(files=[*files, {"path": "small"}], if_absent=True).results
    assert [result.error.code for result in put] == ["", "", "", "already_exists"]
    got = storage.BatchGet(paths=["a", "none", "b", "c", "small"]).results
    assert [result.data for result in got] == [files[0]["data"], b"", files[1]["data"], b"", b"s"]
    assert (got[1].error.status, got[3].error.code) == (5, "invalid_argument")
    assert storage.BatchStat(paths=["c"]).results[0].entry == put[2].entry
    deleted = storage.BatchDelete(paths=["a", "a"]).results
    assert [result.HasField("error") for result in deleted] == [False, True]
    with fails("INVALID_ARGUMENT", "invalid_argument", "limit is 1000"):
        storage.BatchStat(paths=["a"] * 1001)


def test_multipart_uploads(storage):
    upload, dropped = storage.CreateUpload(path="f"), storage.CreateUpload(path="g")
    where = {"volume": storage.volume, "path": "f", "upload_id": upload.upload_id}
    second = storage.PutPartStream(pieces(pb.PutPartRequest, b"two", number=2, **where))
    first = storage.PutPart(number=1, data=b"one", **where)
    assert list(storage.ListParts(**where).parts) == [first, second]
    storage.AbortUpload(path="g", upload_id=dropped.upload_id)
    assert list(storage.ListUploads()) == [upload]
    storage.CompleteUpload(parts=[first, pb.Part(number=2)], **where)
    assert storage.Get(path="f").data == b"onetwo"


def test_changes_are_resumed_and_followed(storage):
    storage.Put(path="a")
    storage.Rename(source="a", path="b")
    put, rename = storage.Changes()
    assert (put.kind, rename.kind, rename.source, rename.path) == ("put", "rename", "a", "b")
    followed = storage.Changes(after=put.position, follow=True)
    assert next(followed) == rename
    storage.Delete(path="b")
    assert next(followed).kind == "delete"
    storage.DeleteVolume()
    with fails("NOT_FOUND", "not_found"):
        next(followed)


def test_a_clone_has_an_expiry_and_a_limit_on_its_growth(storage):
    name = f"{storage.volume}-task"
    storage.Put(path="f", data=b"old")
    clone = storage.CloneVolume(clone=name, expires_in_ms=7_200_000, added_bytes=5)
    assert (clone.expires_at_ms - clone.last_used_at_ms, clone.quota_bytes) == (7_200_000, 8)
    storage.Put(volume=name, path="f", data=b"new")
    assert storage.DescribeVolume(volume=name).has_unmerged_work
    assert storage.UpdateVolume(volume=name, quota_files=5).expires_at_ms == clone.expires_at_ms
    assert storage.UpdateVolume(volume=name, expires_in_ms=0).expires_at_ms == 0


def test_snapshots_clones_rollback_and_check(storage):
    snapshot, clone = f"{storage.volume}@monday", f"{storage.volume}-clone"
    storage.Put(path="f", data=b"old" * 1000)
    assert storage.CreateSnapshot(snapshot="monday").name == snapshot
    storage.Put(path="f", data=b"new")
    with fails("FAILED_PRECONDITION", "failed_precondition"):
        storage.Put(volume=snapshot, path="f")
    storage.Copy(source_volume=snapshot, source="f", path="g")
    assert storage.Get(path="g").data == storage.Get(volume=snapshot, path="f").data
    assert storage.CloneVolume(clone=clone, quota_files=5).quota_files == 5
    storage.RollbackVolume(snapshot="monday")
    assert storage.Get(path="f").data == b"old" * 1000
    assert storage.Get(volume=clone, path="f").data == b"new"
    assert storage.CheckVolume() == pb.CheckVolumeReply(files=1, checked_bytes=3000)
    assert [each.name for each in storage.ListSnapshots()] == [snapshot]
    assert clone in [each.name for each in storage.ListVolumes()]
    storage.DeleteVolume(volume=snapshot)
    assert storage.DescribeVolume().snapshots == 0
    with fails("ALREADY_EXISTS", "already_exists"):
        storage.CreateVolume()
    assert storage.CreateVolume(exist_ok=True).files == 1


def test_a_name_that_is_deleted_and_created_again_means_the_new_volume(storage, library):
    for call in (
        lambda: storage.Put(path="g", data=bytes(5000)).size == 5000,
        lambda: storage.Get(path="f").data == b"new",
        lambda: storage.DescribeVolume().used_bytes == 3,
        lambda: storage.BatchGet(paths=["f"]).results[0].data == b"new",
    ):
        storage.Put(path="f", data=b"older")
        library.delete_volume(storage.volume, force=True)
        library.volume(storage.volume, create=True).put("f", b"new")
        assert call()


def test_kv_blocks(storage, library):
    name, keys = storage.volume, [b"k1", b"key2", b"k3"]
    with fails("NOT_FOUND", "not_found"):
        storage.MatchBlocks(space=name, keys=keys)
    assert storage.OpenSpace(space=name, create=True, block_bytes=4096).storage_class == "cache"
    blocks = [b"1" * 4096, b"2" * 4096]

    def put():
        return storage.PutBlocks(space=name, keys=keys[:2], blocks=blocks).statuses

    assert (put(), put()) == ([Status.STORED] * 2, [Status.PRESENT] * 2)
    assert storage.MatchBlocks(space=name, keys=keys).count == library.space(name).match(keys) == 2
    assert storage.GetBlocks(space=name, keys=keys) == pb.BlocksReply(
        statuses=[Status.HIT, Status.HIT, Status.MISS], blocks=[*blocks, b""]
    )
    with fails("INVALID_ARGUMENT", "invalid_argument", "block 0 has 1 bytes"):
        storage.PutBlocks(space=name, keys=[b"k"], blocks=[b"x"])
    with fails("INVALID_ARGUMENT", "invalid_argument", "fewer keys"):
        storage.GetBlocks(space=name, keys=[b"k"] * 4097)
    with fails("FAILED_PRECONDITION", "space_mismatch"):
        storage.OpenSpace(space=name, block_bytes=8192)
    library.delete_space(name)
    library.space(name, block_bytes=8192, create=True)
    again = storage.PutBlocks(space=name, keys=[b"k"], blocks=[bytes(8192)])
    assert again.statuses == [Status.STORED]


def test_a_key_has_several_rules(storage):
    rules = [f"read volume={storage.volume}", f"create volume={storage.volume} prefix=out/"]
    limited = storage.with_key(storage.CreateKey(rules=rules).token)
    limited.Put(path="out/f", data=b"1")
    for path in ("out/f", "elsewhere"):
        with fails("PERMISSION_DENIED", "permission_denied"):
            limited.Put(path=path)
    assert [list(each.rules) for each in limited.ListKeys()] == [rules]


def test_an_access_key_has_its_limits_until_it_is_revoked(storage, served):
    name = storage.volume
    storage.OpenSpace(space=name, create=True, block_bytes=4096)
    storage.Put(path="public/f", data=b"1")
    key = storage.CreateKey(volumes=[name], prefixes=["public/"], spaces=[name], actions=["read"])
    limited = storage.with_key(key.token)
    assert limited.Get(path="public/f").data == b"1"
    assert limited.MatchBlocks(space=name, keys=[b"k"]).count == 0
    assert [(each.id, each.token) for each in limited.ListKeys()] == [(key.id, "")]
    for call in (lambda: limited.Put(path="public/f"), lambda: limited.Get(path="private")):
        with fails("PERMISSION_DENIED", "permission_denied"):
            call()
    storage.RevokeKey(id=key.id)
    until_status("UNAUTHENTICATED", lambda: limited.MatchBlocks(space=name, keys=[b"k"]))
    with fails("UNAUTHENTICATED", "unauthenticated"):
        limited.Get(path="public/f")
    log = served.gateways["grpc"].log_path.read_text()
    assert '"denied"' in log
    assert key.secret not in log and served.key not in log


def test_the_gateway_has_no_credential_of_its_own(storage, served):
    with fails("UNAUTHENTICATED", "unauthenticated", "authorization: Bearer"):
        storage.stub.Stat(pb.StatRequest(volume=storage.volume))
    for key in ("hf_wrong", f"file:{served.directory / 'tenant.key'}", "env:PATH"):
        with fails("UNAUTHENTICATED", "unauthenticated"):
            storage.with_key(key).DescribeVolume()
    assert storage.with_key(served.key, served.tenant).DescribeVolume().name == storage.volume
    other = served.admin.create_tenant("other").api_key
    with fails("UNAUTHENTICATED", "unauthenticated"):
        storage.with_key(other, served.tenant).DescribeVolume()
    with fails("NOT_FOUND", "not_found"):
        storage.with_key(other).DescribeVolume()
