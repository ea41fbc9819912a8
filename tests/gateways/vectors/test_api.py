"""The S3 Vectors API, through boto3."""

import math
from types import SimpleNamespace

import pytest

from holdfast_gateways.runtime.checks import GatewayTarget
from holdfast_gateways.vectors.check import check as exercise_vectors
from tests.chaos.certificate import write_self_signed
from tests.support.s3.clients import fails, send
from tests.support.vectors.clients import Index, boto, own_gateway

INVALID, DENIED, MISSING = "ValidationException", "AccessDeniedException", "NotFoundException"


def pages(api, operation, field, size, **options):
    found = api.get_paginator(operation).paginate(PaginationConfig={"PageSize": size}, **options)
    return [item for page in found for item in page[field]]


def test_buckets_and_indexes(api, library):
    arns = [
        api.create_vector_bucket(vectorBucketName=f"shelf-{n}")["vectorBucketArn"] for n in "ab"
    ]
    library.volume("shelf-plain", create=True)
    with fails("ConflictException"):
        api.create_vector_bucket(vectorBucketName="shelf-a")
    listed = pages(api, "list_vector_buckets", "vectorBuckets", 1, prefix="shelf-")
    assert [bucket["vectorBucketArn"] for bucket in listed] == arns
    assert (
        api.get_vector_bucket(vectorBucketArn=arns[0])["vectorBucket"]["creationTime"].year > 2020
    )

    indexes = [Index(api, "shelf-a", name).create(3, "cosine") for name in ("one", "one-b", "two")]
    with fails("ConflictException"):
        indexes[0].create()
    listed = pages(api, "list_indexes", "indexes", 1, vectorBucketArn=arns[0], prefix="one")
    assert [index["indexName"] for index in listed] == ["one", "one-b"]
    described = api.get_index(indexArn=listed[0]["indexArn"])["index"]
    assert (described["dimension"], described["distanceMetric"]) == (3, "cosine")
    with fails("ConflictException", "has indexes"):
        api.delete_vector_bucket(vectorBucketName="shelf-a")
    for index in indexes:
        index.delete_index()
    for call in (indexes[0].delete_index, indexes[0].get_index, Index(api, "absent").create):
        with fails(MISSING):
            call()

    library.volume("shelf-b").put("file", b"stays")
    for arn in arns:
        api.delete_vector_bucket(vectorBucketArn=arn)
        with fails(MISSING):
            api.get_vector_bucket(vectorBucketArn=arn)
    assert "shelf-a" not in library.volumes()
    assert library.volume("shelf-b").get("file") == b"stays"


@pytest.mark.parametrize("cached_bytes", [0, 1 << 20])
@pytest.mark.usefixtures("in_process")
def test_put_get_query_and_delete(index, library, monkeypatch, cached_bytes):
    monkeypatch.setattr("holdfast._vectors.version._CACHED_METADATA_BYTES_MAX", cached_bytes)
    assert index.keys() == [] == index.list_vectors()["vectors"]
    odd = "'); DROP TABLE x; -- \"\\\0 é😀"
    index.put(odd, (3, 4), {odd: odd, "text": "long " * 2000, "year": 1999})
    index.put("near", (9, 9))
    index.put("near", (0, 1), {"tags": ["a", 1, True]})
    assert index.query(returnDistance=True) == [
        {"key": "near", "distance": 1},
        {"key": odd, "distance": 5},
    ]
    assert index.query(filter={odd: odd}, returnMetadata=True)[0]["metadata"]["year"] == 1999
    got = index.get_vectors(keys=["absent", "near"], returnData=True, returnMetadata=True)
    assert got["vectors"] == [
        {"key": "near", "data": {"float32": [0, 1]}, "metadata": {"tags": ["a", 1, True]}}
    ]
    index.delete_vectors(keys=[odd, "absent"])
    assert [each.key for each in library.vector_index(index.bucket, index.name).list()] == ["near"]


def test_segments_and_pages_list_every_key_once(api, index):
    keys = [f"key-{number}" for number in range(40)]
    for part in (keys[::2], keys[1::2], keys[:5]):
        index.put_vectors(vectors=[{"key": key, "data": {"float32": [1, 2]}} for key in part])
    names = {"vectorBucketName": index.bucket, "indexName": index.name, "segmentCount": 3}
    segments = [pages(api, "list_vectors", "vectors", 6, segmentIndex=n, **names) for n in range(3)]
    assert all(segments)
    assert sorted(vector["key"] for part in segments for vector in part) == sorted(keys)


def test_vectors_are_listed_once_while_they_are_deleted(api, index):
    keys, listed = [f"key-{number}" for number in range(7)], []
    index.put_vectors(vectors=[{"key": key, "data": {"float32": [1, 2]}} for key in keys])
    names = {"vectorBucketName": index.bucket, "indexName": index.name}
    for page in api.get_paginator("list_vectors").paginate(
        PaginationConfig={"PageSize": 2}, **names
    ):
        listed += [vector["key"] for vector in page["vectors"]]
        index.delete_vectors(keys=listed[-1:])
    assert listed == keys


def test_filters(index):
    values = {"a": "a", "ab": ["ab", "b"], "one": 1, "text": "1", "true": True, "mixed": [2.5, "a"]}
    metadata = {key: {"v": value} for key, value in {**values, "empty": []}.items()}
    metadata |= {"none": {"w": -0.0}}
    data = {"float32": [1, 2]}
    index.put_vectors(
        vectors=[{"key": k, "data": data, "metadata": v} for k, v in metadata.items()]
    )
    for condition, expected in (
        ("a", "a mixed"),
        ({"$eq": 1.0}, "one"),
        ({"$eq": True}, "true"),
        ({"$ne": "a"}, "ab one text true empty none"),
        ({"$gt": 1}, "mixed"),
        ({"$gte": 1, "$lt": 2.5}, "one"),
        ({"$lte": 2.5}, "one mixed"),
        ({"$in": ["b", 1, False]}, "ab one"),
        ({"$nin": ["a", "b", True]}, "one text empty none"),
        ({"$exists": True}, "a ab one text true mixed empty"),
        ({"$exists": False}, "none"),
        ({"$startsWith": "a"}, "a ab mixed"),
        ({"$startsWith": "%"}, ""),
    ):
        assert set(index.keys(filter={"v": condition})) == set(expected.split()), condition
    either = {"$or": [{"w": {"$in": [0, 7]}}, {"$and": [{"v": "a"}, {"v": 2.5}]}]}
    assert set(index.keys(filter=either)) == {"none", "mixed"}


def test_bad_requests_are_refused_and_store_nothing(api, index, volume):
    index.put("kept")
    cosine = Index(api, volume.name, "cosine").create(metric="cosine")
    position, good = volume.info().position, {"key": "good", "data": {"float32": [1, 2]}}
    for change, text in (
        *(({"data": {"float32": data}}, "dimension") for data in ([1], [1, 2, 3], [])),
        *(({"data": {"float32": [1, bad]}}, "NaN") for bad in (math.nan, math.inf, 1e39, True)),
        ({"key": "good"}, "duplicate"),
        ({"key": ""}, "length"),
        ({"key": "k" * 1025}, "length"),
        ({"key": "\ud800"}, "surrogate"),
        *(({"metadata": {"a": bad}}, "finite") for bad in (None, {"b": 1}, [[1]], 10**400)),
        ({"metadata": {"a": "x" * 2048}}, "filterable"),
        ({"metadata": {"text": "x" * 41_000}}, "limit"),
        ({"metadata": dict.fromkeys(map(str, range(51)), 1)}, "50 keys"),
        ({"metadata": [1]}, "object"),
    ):
        with fails(INVALID, text):
            index.put_vectors(vectors=[good, {**good, "key": "bad", **change}])
    for document, text in (
        ({"a": {"$regex": "x"}}, "$regex"),
        ({"$not": [{"a": 1}]}, "$not"),
        ({"text": "x"}, "non-filterable"),
        ({"a": {"$gt": "x"}}, "number"),
        ({"a": {"$exists": 1}}, "true or false"),
        ({"a": {"$in": []}}, "list"),
        ({"a": [1]}, "string"),
        ({"$or": [{}]}, "object"),
        ({"$or": [{"a": 1}] * 101}, "100 conditions"),
    ):
        with fails(INVALID, text):
            index.query(filter=document)
    for call in (
        lambda: cosine.put("zero", (0, 0)),
        lambda: cosine.query((0, 0)),
        lambda: index.query((1, 2, 3)),
        lambda: index.query(topK=0),
        lambda: index.query(queryTexts=[{"text": "a", "metadataKey": "b"}]),
        lambda: index.put_vectors(vectors=[{**good, "key": str(n)} for n in range(501)]),
        lambda: index.get_vectors(keys=["a"] * 101),
        lambda: index.list_vectors(segmentCount=2),
        lambda: index.list_vectors(segmentCount=2, segmentIndex=2),
        lambda: index.get_index(indexArn="arn:wrong"),
        lambda: Index(api, volume.name, "../up").create(),
        lambda: Index(api, volume.name, "wide").create(4097),
        lambda: Index(api, volume.name, "dot").create(metric="dot"),
        lambda: api.get_vector_bucket_policy(vectorBucketName=volume.name),
        lambda: api.list_tags_for_resource(resourceArn="arn:aws:s3vectors:a:0:bucket/b"),
    ):
        with fails(INVALID):
            call()
    assert volume.info().position == position


def test_a_key_can_do_only_what_it_permits_whatever_is_cached(gateway, index, library):
    index.put("secret")
    assert index.keys() == ["secret"]
    calls = {
        "query": lambda it: it.keys(),
        "put": lambda it: it.put("new"),
        "delete": lambda it: it.delete_vectors(keys=["new"]),
    }
    for scope, permitted in (
        ({"actions": ["list"]}, ""),
        ({"actions": ["read", "list"], "prefixes": [".vectors/other/"]}, ""),
        ({"actions": ["read", "list"]}, "query"),
        ({"actions": ["read", "list", "write"], "prefixes": [".vectors/books/"]}, "query put"),
    ):
        key = library.keys.create(volumes=[index.bucket], **scope)
        with boto(gateway.url, key) as client:
            limited = Index(client, index.bucket)
            for name, call in calls.items():
                if name in permitted:
                    call(limited)
                    continue
                with fails(DENIED):
                    call(limited)
            library.keys.revoke(key.id)
            with fails(DENIED):
                limited.keys()
    assert set(index.keys()) == {"secret", "new"}


def test_requests_must_be_signed(gateway, key):
    assert send("GET", f"{gateway.url}/-/healthy").status == 200
    assert send("POST", f"{gateway.url}/ListVectorBuckets", b"{}").status == 403
    with boto(gateway.url, SimpleNamespace(id=key.id, secret="wrong")) as client:
        with fails(DENIED, "does not match"):
            client.list_vector_buckets()
    with boto(gateway.url, key) as client:
        change = lambda request, **_: setattr(request, "body", b"[]")  # noqa: E731
        client.meta.events.register("before-send", change)
        with fails(DENIED, "does not match"):
            client.list_vector_buckets()


def test_the_check_of_holdfast_validate(gateway, library, volume):
    address, tenant = gateway.url.removeprefix("http://"), SimpleNamespace(deadline_s=60)
    assert "query" in exercise_vectors(GatewayTarget(address, "", tenant, library, volume, None, 0))
    assert library.vector_indexes(volume.name) == {}


def test_a_quota_refuses_a_put(index, volume):
    index.put("first")
    volume.update(quota_bytes=volume.info().used_bytes + 100)
    with fails("ServiceQuotaExceededException"):
        index.put("second")
    assert index.keys() == ["first"]


def test_a_second_gateway_with_tls_sees_each_put_and_audits_its_own(
    served, key, index, volume, library, tmp_path
):
    volume.update(audit="writes")
    certificate, private_key = tmp_path / "cert.pem", tmp_path / "key.pem"
    write_self_signed(["127.0.0.1"], certificate, private_key)
    with own_gateway(served, certificate=certificate, private_key=private_key) as second:
        with boto(second.url, key, verify=str(certificate)) as client:
            other = Index(client, index.bucket)
            for number, (writer, reader) in enumerate([(index, other), (other, index)] * 2):
                writer.put(f"key-{number}", (number, 0))
                assert reader.keys(data=(number, 0))[0] == f"key-{number}"
    counts = {
        sample.labels["operation"]: sample.value
        for family in second.metrics.collect()
        for sample in family.samples
        if sample.name == "holdfast_gateway_requests_total"
    }
    assert counts == {"PutVectors": 2, "QueryVectors": 2}
    records = [it for it in library.audit.records(volume=volume.name) if it.protocol == "vectors"]
    assert {(record.key, record.address) for record in records} == {(key.id, "127.0.0.1")}
