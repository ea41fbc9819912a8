"""Indexes the Markdown files of a volume: `SOURCE=docs holdfast function run pipeline.py`.

The vector index and the table hold where each passage is, and no copy of its text.
"""

import hashlib
import os

import holdfast
from bench.embedding import Embedder

SOURCE = os.environ["SOURCE"]
UPSERT = """
MERGE INTO documents AS old
USING (VALUES (?, ?, ?, ?, ?)) AS new (volume, path, sha256, bytes, passages)
ON old.volume = new.volume AND old.path = new.path
WHEN MATCHED AND new.passages = 0 THEN DELETE
WHEN MATCHED AND old.sha256 <> new.sha256 THEN UPDATE SET *
WHEN NOT MATCHED AND new.passages > 0 THEN INSERT *
"""
PASSAGE_BYTES = 800
ATTEMPTS_MAX = 5
model = Embedder()  # It is loaded once, not for each event.


def passages(content: bytes) -> list[tuple[int, int]]:
    """Returns the start and end of passages that consist of whole paragraphs."""
    found, start = [], 0
    while start < len(content):
        end = content.find(b"\n\n", start + PASSAGE_BYTES // 2, start + 2 * PASSAGE_BYTES)
        end = min(start + PASSAGE_BYTES, len(content)) if end < 0 else end + 2
        found.append((start, end))
        start = end
    return found


@holdfast.function(
    name=f"index-{SOURCE}",
    volume=SOURCE,
    suffix=".md",
    kinds=["put", "write", "delete", "rollback"],
    timeout=300,
)
def index(event: holdfast.Event, context: holdfast.FunctionContext) -> None:
    """An event can be late or arrive twice, so each call starts from the files as they are now."""
    cluster = context.cluster
    if event.path and not event.path.endswith("/"):
        update(cluster, event.path)
        return
    below = "SELECT DISTINCT path FROM documents WHERE volume = ? AND starts_with(path, ?)"
    for path in cluster.sql(below, [SOURCE, event.path], volume="lake")["path"].to_pylist():
        if not read(cluster, path):
            update(cluster, path)


def read(cluster: holdfast.Cluster, path: str) -> bytes:
    """Returns the content of a document, which is empty if the path no longer names a file."""
    try:
        return cluster.volume(SOURCE).get(path)
    except (holdfast.NotFound, holdfast.IsADirectory, holdfast.NotADirectory):
        return b""


def update(cluster: holdfast.Cluster, path: str) -> None:
    """Indexes a document until it is unchanged: another worker may handle its folder meanwhile."""
    content = read(cluster, path)
    for _ in range(ATTEMPTS_MAX):
        store(cluster, path, content)
        stored, content = content, read(cluster, path)
        if content == stored:
            return
    raise holdfast.Busy(f"{path} keeps changing while it is indexed: retry")


def store(cluster: holdfast.Cluster, path: str, content: bytes) -> None:
    """Makes the vectors and the row of a document match it. An empty document has neither."""
    spans, vectors = passages(content), cluster.vector_index("lake", "passages")
    where = {"volume": SOURCE, "path": path, "folder": path.partition("/")[0]}
    vectors.put(
        [f"{SOURCE}/{path}#{number}" for number in range(len(spans))],
        model.embed([content[start:end].decode(errors="replace") for start, end in spans]),
        [
            where | {"passage": number, "start": start, "end": end}
            for number, (start, end) in enumerate(spans)
        ],
    )
    vectors.delete_matching(where | {"passage": {"$gte": len(spans)}})

    row = [SOURCE, path, hashlib.sha256(content).hexdigest(), len(content), len(spans)]
    cluster.sql(UPSERT, row, volume="lake")
