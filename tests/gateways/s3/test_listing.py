"""Listings are complete and in order, for any keys, markers and page sizes."""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor
from operator import itemgetter

import pytest

from tests.support.rounds import draw_seed, rounds

ODD_KEYS = [
    *("a", "a/", "a/b", "a//b", "a-b", "a.b", "a0", "a/b/", "/", "//", "/a", ".", "..", "../a"),
    *("a/./b", " ", "a b+c", "%2F", "?#&=", "<&>\"'", "\x01\r\n", "é", "\U0010ffff", "k" * 1024),
]


def expected(keys, prefix, delimiter, after):
    found = set()
    for key in keys:
        if key.startswith(prefix):
            head, cut, _ = key[len(prefix) :].partition(delimiter or "\0")
            found.add((prefix + head + cut, bool(cut)))
    return sorted((it for it in found if it[0] > after), key=lambda it: it[0].encode())


def listed(page):
    keys = [(each["Key"], False) for each in page.get("Contents", page.get("Versions", ()))]
    prefixes = [(each["Prefix"], True) for each in page.get("CommonPrefixes", ())]
    assert keys == sorted(keys) and prefixes == sorted(prefixes)
    return sorted(keys + prefixes)


def test_every_key_is_an_object_of_its_own(bucket):
    for key in ODD_KEYS:
        bucket.put(key, key.encode())
    assert bucket.keys() == sorted(ODD_KEYS)
    for key in ODD_KEYS:
        assert bucket.get(key) == key.encode()
        bucket.delete_object(Key=key)
    assert bucket.keys() == [] and "CommonPrefixes" not in bucket.list_objects(Delimiter="/")


def test_random_listings_agree_with_a_model(bucket, library):
    seed = draw_seed()
    print("seed", seed)
    draw = random.Random(seed)
    words = ["".join(it) for n in range(5) for it in itertools.product("a/-b", repeat=n)]
    keys = draw.sample(words[1:], 40)
    for key in keys:
        bucket.put(key)
    operations = {
        "list_objects": "Marker",
        "list_objects_v2": "StartAfter",
        "list_object_versions": "KeyMarker",
    }
    for _ in range(rounds(60, 1000)):
        prefix, after = draw.choice([""] * 6 + words[:21]), draw.choice([""] * 150 + words)
        delimiter, size = draw.choice(["", "/", "/", "-", "a/", "ab"]), draw.choice([3, 7, 1000])
        operation = draw.choice(list(operations))
        options = {"Prefix": prefix, "Delimiter": delimiter, operations[operation]: after}
        pages = [listed(page) for page in bucket.pages(operation, size, **options)]
        wanted = expected(keys, prefix, delimiter, after)
        full_pages = [wanted[at : at + size] for at in range(0, len(wanted), size)]
        assert pages == (full_pages or [[]]), (operation, options, size)


def test_a_page_is_full_even_after_many_deletes(bucket, library):
    volume = library.volume(bucket.name)
    names = [f"{number:04}" for number in range(1300)]
    volume.batch.put(dict.fromkeys(names, b""))
    volume.snapshot("keeps-the-deleted-rows")
    bucket.delete_objects(Delete={"Objects": [{"Key": name} for name in names[1:251]]})
    pages = bucket.pages("list_objects_v2", 5000)
    assert [page["KeyCount"] for page in pages] == [1000, 50]


def test_deleting_a_directorys_last_object_loses_no_concurrent_put(bucket, signer, base):
    def churn(name):
        for _ in range(15):
            assert signer.send("PUT", f"{base}/d/e/{name}", b"1").status == 200
            assert signer.send("GET", f"{base}/d/e/{name}").body == b"1"
            assert signer.send("DELETE", f"{base}/d/e/{name}").status == 204
            assert signer.send("DELETE", f"{base}/d/").status == 204

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(churn, "abc"))
    assert "CommonPrefixes" not in bucket.list_objects_v2(Delimiter="/")


def paged_while_deleting(pages, field, identity, delete):
    """Deletes the last entry of each page before it asks for the next. Returns all that it saw."""
    seen = []
    for page in pages:
        seen += map(identity, page.get(field, ()))
        delete(seen[-1])
    return seen


def pages_of(bucket, operation, **options):
    paginator = bucket.client.get_paginator(operation)
    return paginator.paginate(PaginationConfig={"PageSize": 2}, **options)


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
def test_objects_and_prefixes_are_listed_once_while_they_are_deleted(bucket, operation):
    for field, name, suffix in [("Contents", "Key", ""), ("CommonPrefixes", "Prefix", "/")]:
        keys = [f"{field}{number}{suffix}" for number in range(5)]
        for key in keys:
            bucket.put(key)
        pages = pages_of(bucket, operation, Bucket=bucket.name, Prefix=field, Delimiter="/")
        seen = paged_while_deleting(
            pages, field, itemgetter(name), lambda key: bucket.delete_object(Key=key)
        )
        assert seen == keys


def test_versions_are_listed_once_wherever_the_null_version_is(bucket):
    states = ["Enabled"] * 4
    for place in range(4):
        for state in [*states[:place], "Suspended", *states[place + 1 :]]:
            bucket.versioned(state)
            bucket.put(f"key{place}")
    identity = itemgetter("Key", "VersionId")
    versions = list(map(identity, bucket.list_object_versions()["Versions"]))
    seen = paged_while_deleting(
        pages_of(bucket, "list_object_versions", Bucket=bucket.name),
        "Versions",
        identity,
        lambda it: bucket.delete_object(Key=it[0], VersionId=it[1]),
    )
    assert len(versions) == 16 and seen == versions


def test_uploads_and_parts_are_listed_once_while_they_change(bucket):
    uploads = sorted((key, bucket.create_multipart_upload(Key=key)["UploadId"]) for key in "aaabb")
    upload = {"Key": "a", "UploadId": uploads[0][1]}

    def put_part(number):
        bucket.upload_part(PartNumber=number, Body=b"x", **upload)

    for number in (1, 2, 5, 7, 8):
        put_part(number)
    pages = pages_of(bucket, "list_parts", Bucket=bucket.name, **upload)
    assert paged_while_deleting(pages, "Parts", itemgetter("PartNumber"), put_part) == [
        1,
        2,
        5,
        7,
        8,
    ]
    assert uploads == paged_while_deleting(
        pages_of(bucket, "list_multipart_uploads", Bucket=bucket.name),
        "Uploads",
        itemgetter("Key", "UploadId"),
        lambda it: bucket.abort_multipart_upload(Key=it[0], UploadId=it[1]),
    )


def test_buckets_are_listed_once_while_they_are_deleted(bucket, s3):
    names = [f"{bucket.name}-paged-{number}" for number in range(5)]
    for name in names:
        s3.create_bucket(Bucket=name)
    pages = pages_of(bucket, "list_buckets", Prefix=f"{bucket.name}-paged")
    assert names == paged_while_deleting(
        pages, "Buckets", itemgetter("Name"), lambda name: s3.delete_bucket(Bucket=name)
    )
    for name in names[:4:2]:
        s3.delete_bucket(Bucket=name)
