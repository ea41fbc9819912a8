"""Objects and their versions against a model of S3, beside garbage collection."""

import hashlib
import random

import pytest

import holdfast
from holdfast import CopySource, ObjectDelete, ObjectPut
from holdfast_metanode.state.namespace import listing
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds

LONG = "L" * 447
KEYS = [
    *("a", "a/", "a/b", "a//b", "a-b", "a/b/", "a/b/c", "/", "/a", "//", ".", "../x", "a/./b"),
    *("é", "é/", "b-1", "b-2-3", LONG, LONG + "x", LONG + "x/", LONG + "xy/z"),
]
DAY_MS = 86_400_000


class Bucket:
    """Each key's (version id, data), the newest first. The data of a delete marker is None."""

    def __init__(self):
        self.history = {}
        self.versioning = "off"

    def add(self, key, version, data):
        assert (version != "null") == (self.versioning == "enabled")
        self.remove(key, version)
        self.history.setdefault(key, []).insert(0, (version, data))

    def remove(self, key, version):
        self.history[key] = [each for each in self.history.get(key, []) if each[0] != version]

    def current(self, key):
        return next(iter(self.history.get(key, [])), (None, None))[1]

    def listing(self, prefix, delimiter, versions):
        found = []
        for key in sorted(self.history, key=str.encode):
            shown = [(key, each[0], at == 0) for at, each in enumerate(self.history[key])]
            if not versions:
                shown = shown[: self.current(key) is not None]
            if shown and key.startswith(prefix):
                at = key.find(delimiter, len(prefix)) if delimiter else -1
                common = key[: at + len(delimiter)]
                found += shown if at < 0 else [common] * (common not in found)
        return found


def listed(objects, prefix="", limit=1000, **options):
    found, after, version = [], "", None
    while True:
        page = objects.list_page(prefix, after=after, after_version=version, limit=limit, **options)
        both = [*((o.key, o.version, o.is_latest) for o in page.objects), *page.prefixes]
        found += sorted(both, key=lambda each: (each if type(each) is str else each[0]).encode())
        if not page.more:
            return found
        assert len(both) == limit
        after, version = page.last_key, page.last_version


def step(draw, objects, model):
    key, action = draw.choice(KEYS), draw.randrange(10)
    data = draw.randbytes(draw.choice([0, 5, 3000, 70_000]))
    known = [(name, *each) for name, history in model.history.items() for each in history]
    source, version, stored = draw.choice(known) if known else (key, "null", None)
    if action < 3:
        model.add(key, objects.put(key, data).version, data)
    elif action == 3 and stored is not None:
        model.add(key, objects.copy(CopySource(objects, source, version), key).version, stored)
    elif action == 4 and stored:
        upload, start = objects.uploads.create(key).id, draw.randrange(len(stored))
        with objects.uploads.part_writer(key, upload, 1) as writer:
            writer.write(data)
            first = writer.commit(etag="one")
        copied = CopySource(objects, source, version)
        second = objects.uploads.copy_part(copied, start, len(stored) - start, key, upload, 2)
        info = objects.uploads.complete(key, upload, [(1, first.etag), (2, second.etag)])
        model.add(key, info.version, data + stored[start:])
    elif action in (5, 6):
        marker = objects.delete(key)
        model.remove(key, "null") if marker is None else model.add(key, marker.version, None)
        assert (marker is None) == (model.versioning == "off")
    elif action in (7, 8):
        objects.delete(source, version)
        model.remove(source, version)
    elif action == 9 and draw.random() < 0.4:
        model.versioning = draw.choice(["enabled", "enabled", "suspended"])
        objects.configure(versioning=model.versioning)


def compare(draw, objects, model):
    prefix, delimiter = (
        draw.choice(["", "", "a", "a/", "/", LONG]),
        draw.choice(["", "/", "-", "//"]),
    )
    for versions in (False, True):
        found = listed(
            objects, prefix, draw.choice([1, 3, 1000]), delimiter=delimiter, versions=versions
        )
        assert found == model.listing(prefix, delimiter, versions)
    key = draw.choice(KEYS)
    for version, data in [(None, model.current(key)), *model.history.get(key, [])]:
        if data is None:
            with pytest.raises(holdfast.NotFound):
                objects.stat(key, version)
        else:
            with objects.open(key, version) as file:
                assert (file.read(), file.info.size) == (data, len(data))


@pytest.mark.variations
@pytest.mark.parametrize("round_number", range(rounds(3, 60)))
def test_random_calls_match_a_model_of_s3(in_process, monkeypatch, round_number):
    print("seed", seed := draw_seed() + round_number)
    draw, model = random.Random(seed), Bucket()
    monkeypatch.setattr(listing, "_VISITED_MAX", draw.choice([2, 5000]))
    volume = in_process.volume("bucket", create=True)
    for number in range(150):
        step(draw, volume.objects, model)
        compare(draw, volume.objects, model)
        if number % 25 == 24:
            volume.snapshot(f"s{number}")
            if draw.random() < 0.5:
                volume.delete_snapshot(f"s{number}")
            elif draw.random() < 0.5:
                volume = volume.clone(f"clone{number}")
            in_process.collect()
            in_process.check_references()
    assert volume.check().problems == []
    for key, history in model.history.items():
        volume.objects.delete_many(ObjectDelete(key, version) for version, _ in history)
    assert (list(volume.list()), volume.info().files, volume.info().used_bytes) == ([], 0, 0)


def test_a_listing_of_versions_continues_behind_versions_that_were_deleted(in_process):
    objects = in_process.volume("bucket", create=True).objects
    objects.put("a", b"null")
    objects.configure(versioning="enabled")
    for key in "aaabbb":
        objects.put(key, b"x")
    after, version, more = "", None, True
    while more:
        page = objects.list_page(versions=True, limit=2, after=after, after_version=version)
        objects.delete_many(ObjectDelete(each.key, each.version) for each in page.objects)
        after, version, more = page.last_key, page.last_version, page.more
    assert listed(objects, versions=True) == []


def test_versioning_keeps_what_other_protocols_replace_and_never_changes_a_version(in_process):
    volume = in_process.volume("bucket", create=True)
    volume.objects.configure(versioning="enabled")
    volume.put("f", b"put" * 1000)
    volume.write("f", 0, b"one")
    edited = volume.objects.stat("f").version
    volume.write("f", 3, b"two")
    volume.put("new", b"renamed")
    volume.rename("new", "f")
    volume.delete("f")

    marker, *kept = volume.objects.list_page(versions=True).objects
    assert marker.is_delete_marker
    starts = [volume.objects.open("f", each.version).read(0, 7) for each in kept]
    assert starts == [b"renamed", b"onetwop", b"putputp"]
    with pytest.raises(holdfast.NotFound):
        volume.objects.stat("f", edited)
    with pytest.raises(holdfast.NotFound) as missing:
        volume.objects.stat("f")
    assert missing.value.details["delete_marker"] == marker.version
    with pytest.raises(holdfast.NotEmpty):
        in_process.delete_volume("bucket")
    assert volume.check().problems == []


def test_versions_count_towards_the_quota_and_deleting_works_beyond_it(in_process):
    volume = in_process.volume("bucket", create=True, quota_bytes=25, quota_files=2)
    volume.objects.configure(versioning="enabled")
    first = volume.objects.put("k", bytes(10))
    volume.objects.put("k", bytes(10))
    with pytest.raises(holdfast.QuotaExceeded):
        volume.objects.put("k", bytes(10))
    assert volume.objects.delete("k").is_delete_marker
    with pytest.raises(holdfast.QuotaExceeded):
        volume.objects.delete("never there")
    volume.objects.delete("k", first.version)
    assert (volume.info().used_bytes, volume.info().files) == (10, 2)


def test_each_item_of_a_batch_has_its_own_conditions_and_errors(in_process):
    objects, etag = in_process.volume("bucket", create=True).objects, hashlib.md5(b"1").hexdigest()
    outcomes = objects.put_many(
        [
            ObjectPut("k", b"1", etag, if_absent=True, attributes={"tags": {"a": "b"}}),
            ObjectPut("k", b"2", if_absent=True),
            ObjectPut("nul\0", b""),
            ObjectPut("other", b"", if_match="*"),
            ObjectPut("k", b"", etag='quoted"'),
        ]
    )
    assert (outcomes[0].etag, outcomes[0].tags) == (etag, {"a": "b"})
    assert [type(each).__name__ for each in outcomes[1:]] == [
        *("AlreadyExists", "InvalidArgument", "ConditionFailed", "InvalidArgument")
    ]
    wrong, right = objects.delete_many(
        [ObjectDelete("k", if_size=2), ObjectDelete("k", if_match=etag)]
    )
    assert (type(wrong), right, listed(objects)) == (holdfast.ConditionFailed, None, [])


def test_a_key_with_a_prefix_reaches_nothing_else_as_an_object(flash_cluster, client, volume):
    volume.objects.configure(versioning="enabled")
    secret = volume.objects.put("secret", b"secret" * 1000)
    volume.objects.put("public", b"beside the directory")
    key = client.keys.create(volumes=[volume.name], prefixes=["public/"])
    with holdfast.connect(
        flash_cluster.address, key=key.token, tenant="*", timeouts=PATIENT
    ) as limited:
        objects = limited.volume(volume.name).objects
        objects.put("public/../secret", b"its own")
        upload = objects.uploads.create("public/x").id
        for call in (
            lambda: objects.open("public"),
            lambda: objects.put("public", b""),
            lambda: objects.open("secret", secret.version),
            lambda: objects.delete("secret", secret.version),
            lambda: objects.list_page(versions=True),
            lambda: objects.copy(CopySource(objects, "secret"), "public/x"),
            lambda: objects.uploads.copy_part(
                CopySource(objects, "secret"), 0, 9, "public/x", upload, 1
            ),
            lambda: objects.configure(versioning="suspended"),
        ):
            with pytest.raises(holdfast.PermissionDenied):
                call()
        for versions in (False, True):
            assert [each[0] for each in listed(objects, "public", versions=versions)] == [
                "public/../secret"
            ]
    assert volume.get("secret") == b"secret" * 1000
