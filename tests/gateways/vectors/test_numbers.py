"""Filters compare numbers exactly, whatever their size."""

import operator

import pytest

from holdfast._vectors import filters

ID = 1_800_000_000_000_000_001
MAGNITUDES = [1, 2**53 - 1, 2**53, 2**53 + 1, ID, ID + 1, 1.8e18, 10**19 - 1, 10**19, 2**127 + 1]
NUMBERS = [0, 0.5, 2**127, *MAGNITUDES, *(-it for it in MAGNITUDES)]
ORDERS = {"$gt": "gt", "$gte": "ge", "$lt": "lt", "$lte": "le", "$eq": "eq", "$ne": "ne"}


@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_filters_agree_with_python(library, volume, monkeypatch, is_of_earlier_release):
    def found(condition):
        return {it.key for it in index.query([1, 0], 100, filter={"n": condition})}

    def rounded(value):
        return {"text": value} if isinstance(value, str) else {"number": float(value)}

    index = library.vector_index(volume.name, "ids", create=True, dimension=2)
    stored = {str(at): [it] for at, it in enumerate(NUMBERS)} | {"list": [3, ID + 2]}
    metadata = [{"n": it[0] if len(it) == 1 else it} for it in stored.values()]
    with monkeypatch.context() as patch:
        if is_of_earlier_release:
            patch.setattr(filters, "_stored", rounded)
        rows = [{"n": ID}, *metadata, {"n": "+text"}, {}]
        index.put(["gone", *stored, "text", "none"], [[1, 0]] * len(rows), rows)
    index.delete(["gone"])
    for operand in NUMBERS:
        for name, function in ORDERS.items():
            compare = getattr(operator, function)
            expected = {
                key for key, its in stored.items() if any(compare(it, operand) for it in its)
            }
            assert found({name: operand}) - {"text", "none"} == expected, (name, operand)
    assert found({"$in": [ID + 2, ID + 3, 0.5]}) == {"list", "1"}
    assert found({"$startsWith": "+"}) == {"text"}
    assert index.delete_matching({"n": ID}) == 1


def test_the_gateway_tells_ids_apart(api, volume, index):
    names = {"vectorBucketName": volume.name, "indexName": "ids"}
    api.create_index(**names, dataType="float32", dimension=2, distanceMetric="cosine")
    data = {"float32": [1, 0]}
    vectors = [{"key": str(it), "data": data, "metadata": {"n": ID + it}} for it in range(3)]
    api.put_vectors(**names, vectors=vectors)
    found = api.query_vectors(**names, topK=3, queryVector=data, filter={"n": ID + 1})
    assert [it["key"] for it in found["vectors"]] == ["1"]
