"""Text and hybrid search through the S3 Vectors API, with boto3 and LangChain."""

import pytest

from tests.support.s3.clients import fails
from tests.support.vectors.clients import Index

INVALID = "ValidationException"


def configurations(*entries):
    return {"textSearchConfigurations": list(entries)}


def test_configurations_and_scores(api, volume):
    text, title = {"metadataKey": "text", "language": "en"}, {"metadataKey": "title"}
    index = Index(api, volume.name).create(metadataConfiguration=configurations(text))
    index.put("near", (0, 1), {"text": "a cat"})
    index.put("far", (3, 4), {"text": "barking dogs", "title": "Dog"})
    updated = index.update_metadata_configuration(add=configurations(title))
    described = index.get_index()["index"]
    assert updated["indexArn"] == described["indexArn"]
    active = [it | {"status": "ACTIVE"} for it in (text, title)]
    assert described["metadataConfiguration"] == configurations(*active)

    texts = [{"metadataKey": key, "text": "dog"} for key in ("text", "title")]
    assert index.query_vectors(topK=5, queryTexts=texts)["vectors"] == [{"key": "far"}]
    bm25 = [
        {"metadataKey": "text", "score": pytest.approx(0.693147)},  # ln(2)
        {"metadataKey": "title", "score": pytest.approx(0.287682)},  # ln(4/3)
    ]
    options = {"queryTexts": texts, "returnScores": True, "returnDistance": True}
    found = index.query_vectors(topK=5, **options)["vectors"]
    assert found == [{"key": "far", "scores": {"bm25Scores": bm25}}]
    far = {"fused": pytest.approx(1 / 61 + 1 / 62), "bm25Scores": bm25, "vectorDistance": 5}
    near = {"fused": pytest.approx(1 / 61), "vectorDistance": 1}
    assert index.query(**options) == [
        {"key": "far", "distance": 5, "scores": far},
        {"key": "near", "distance": 1, "scores": near},
    ]
    assert index.query(returnScores=True) == [{"key": "near"}, {"key": "far"}]

    update, klingon = index.update_metadata_configuration, {"metadataKey": "a", "language": "tlh"}
    update(delete=configurations(title))
    for call, arguments, message in (
        (index.query, {"queryTexts": texts}, "'title' has no text search"),
        (index.query, {"queryTexts": [texts[0]] * 2}, "twice"),
        (index.query, {"queryTexts": [{"metadataKey": "text"}]}, "text must be a string"),
        (index.query_vectors, {"topK": 1}, "queryVector, queryTexts, or both"),
        (update, {}, "either add or delete"),
        (update, {"add": configurations(text), "delete": configurations(title)}, "either"),
        (update, {"add": configurations(klingon)}, "language"),
    ):
        with fails(INVALID, message):
            call(**arguments)
    with fails("ConflictException"):
        update(add=configurations(text | {"language": "de"}))


def test_langchain(api, volume, monkeypatch):
    for prefix in ("LANGSMITH", "LANGCHAIN"):
        monkeypatch.setenv(f"{prefix}_TRACING_V2", "false")
    # The import takes a while, so only this test pays for it.
    from langchain_aws.vectorstores.s3_vectors import AmazonS3Vectors
    from langchain_core.embeddings import Embeddings

    class Topics(Embeddings):
        def embed_query(self, text):
            return [float("disk" in text or "drive" in text), 1.0]

        def embed_documents(self, texts):
            return list(map(self.embed_query, texts))

    texts = {"similar": "the drive is broken", "code": "see errors E1234", "other": "a recipe"}
    store = AmazonS3Vectors.from_texts(
        list(texts.values()),
        Topics(),
        [{"team": "a"}, {"team": "a"}, {"team": "b"}],
        ids=list(texts),
        vector_bucket_name=volume.name,
        index_name="books",
        client=api,
        non_filterable_metadata_keys=["_page_content"],
        text_search_configurations=[{"metadataKey": "_page_content", "language": "en"}],
    )
    query = "disk error E1234"
    assert [it.id for it in store.similarity_search(query, k=1)] == ["similar"]
    ((found, score),) = store.full_text_search_with_score(query)
    assert (found.page_content, found.metadata) == (texts["code"], {"team": "a"}) and score > 1
    assert [it.id for it in store.hybrid_search(query)] == ["code", "similar", "other"]
    ((found, score),) = store.hybrid_search_with_score(query, filter={"team": "b"})
    assert (found.id, score) == ("other", pytest.approx(1 / 61))
    store.delete(["code"])
    retriever = store.as_retriever(search_type="hybrid")
    assert [it.id for it in retriever.invoke(query)] == ["similar", "other"]
