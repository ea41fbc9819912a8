"""Text and hybrid search in SQL, and the demo's function, which keeps vectors and rows."""

import runpy
import sys
from types import SimpleNamespace

import numpy as np
import pytest

import holdfast
from tests.support.source_files import ROOT


def test_text_and_hybrid_search(sql, library, volume):
    languages = {"text": "en", "title": None}
    index = library.vector_index(
        volume.name, "docs", create=True, dimension=2, text_search=languages
    )
    metadata = [{"text": "red foxes", "n": 1}, {"title": "fox", "text": "42", "n": 2}, {"n": 3}]
    index.put(["a", "b", "c"], [[1, 0], [1, 1], [0, 1]], metadata)
    where = f"'{volume.name}', 'docs'"
    found = sql(f"SELECT key, score FROM text_search({where}, ?)", "fox's \"den")
    assert found == [(it.key, it.score) for it in index.query(text="fox")] and len(found) == 2
    assert sql(f"SELECT key FROM text_search({where}, 'fox', 5, NULL, 'title')") == [("b",)]
    assert sql(f"SELECT key FROM text_search({where}, '42')") == [("b",)]
    found = sql(
        f"SELECT key, score, distance FROM hybrid_search({where}, ?, ?, 5, ?)",
        *([0.0, 1.0], "red", '{"n": {"$ne": 2}}'),
    )
    assert found == [("a", 1 / 61 + 1 / 62, 1), ("c", 1 / 61, 0)]
    for call in (
        f"TEXT_SEARCH({where}, 'fox', NULL, NULL, 'title')",
        f"Vector_Search({where}, '[1, 1]', 1)",
        f"HYBRID_SEARCH({where}, '[1, 1]', '42', 1)",
    ):
        assert sql(f"SELECT key FROM {call}") == [("b",)]
    for call, message in (
        (f"text_search({where})", "VOLUME, INDEX, TEXT"),
        (f"hybrid_search({where}, [1, 0], NULL)", "not NULL"),
        (f"hybrid_search({where}, 'null', 'fox')", "not NULL"),
        (f"text_search({where}, 7)", "strings"),
        (f"text_search({where}, 'a', 5, NULL, 'n')", "'n' has no text search"),
    ):
        with pytest.raises(holdfast.InvalidArgument, match=message):
            sql(f"SELECT * FROM {call}")


def test_a_table_may_have_the_name_of_a_search(sql):
    sql("CREATE TABLE text_search (n BIGINT)")
    sql("INSERT INTO text_search (n) VALUES (7)")
    assert sql("SELECT n FROM text_search") == [(7,)]


@pytest.mark.full
def test_the_demo_forgets_deleted_and_shortened_documents(gateway, library, volume, monkeypatch):
    model = SimpleNamespace(embed=lambda texts: np.ones((len(texts), 2)))
    monkeypatch.setitem(sys.modules, "bench.embedding", SimpleNamespace(Embedder=lambda: model))
    monkeypatch.setenv("SOURCE", volume.name)
    function = runpy.run_path(str(ROOT / "bench/demo/pipeline.py"))["index"]
    index = library.vector_index("lake", "passages", create=True, dimension=2)
    columns = "volume TEXT, path TEXT, sha256 TEXT, bytes BIGINT, passages BIGINT"
    library.sql(f"CREATE TABLE documents ({columns})", volume="lake")

    def after(kind, path):
        function(holdfast.Event(kind, volume.name, path), SimpleNamespace(cluster=library))
        rows = library.sql("SELECT * FROM documents ORDER BY path", volume="lake").to_pylist()
        keys = [f"{it['path']}#{number}" for it in rows for number in range(it["passages"])]
        assert [it.key for it in index.list()] == [f"{volume.name}/{key}" for key in keys]
        return {it["path"]: it["passages"] for it in rows}

    try:
        for path in ("a.md", "old/b.md", "old/c.md"):
            volume.put(path, b"x" * 2000)
            after("put", path)
        volume.put("a.md", b"short")
        assert after("put", "a.md") == {"a.md": 1, "old/b.md": 3, "old/c.md": 3}
        volume.delete("old/", recursive=True)
        volume.put("old/c.md", b"x" * 2000)
        assert after("delete", "old/") == {"a.md": 1, "old/c.md": 3}
        volume.delete("a.md")
        assert after("delete", "a.md") == after("put", "a.md") == {"old/c.md": 3}

        for event_path in ("a.md", ""):  # A folder replaces a file.
            volume.put("a.md", b"short")
            after("put", "a.md")
            volume.delete("a.md")
            volume.put("a.md/x.txt", b"x")
            assert after("delete", event_path) == {"old/c.md": 3}
            volume.delete("a.md/", recursive=True)
        volume.delete("old/", recursive=True)
        volume.put("old", b"A file replaces a folder.")
        assert after("delete", "old/") == {}

        def embed_while_the_folder_is_deleted(texts):
            model.embed = embed
            volume.delete("new/", recursive=True)
            after("delete", "new/")
            return embed(texts)

        embed, model.embed = model.embed, embed_while_the_folder_is_deleted
        volume.put("new/d.md", b"short")
        assert after("put", "new/d.md") == {}
    finally:
        library.delete_volume("lake", force=True)
