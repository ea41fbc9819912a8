"""Documents arrive by S3, become vectors and rows, and are used by an agent: all on one copy."""

from __future__ import annotations

import json
import mmap
import signal
import sys
from pathlib import Path
from typing import Any

import boto3
from confluent_kafka import Producer

import holdfast
from bench.demo.stage import Stage, check, say, show, step
from bench.embedding import DIMENSION, MODEL, Embedder

DOCS = Path(__file__).parents[2] / "docs"
PAGES = ["guides/mount.md", "guides/tables.md", "operations/audit.md", "operations/data-nodes.md"]
QUESTION = "Can anyone delete a record from the audit log?"
ANSWER = "answers/audit-log.md"
VIEWS = 10_000


def ingest(stage: Stage, cluster: holdfast.Cluster) -> None:
    """Uploads documents with boto3, while a function indexes them."""
    step("1. Documents arrive by S3, and a function splits and embeds them")
    cluster.volume("docs", create=True, audit="all")
    index = cluster.vector_index("lake", "passages", create=True, dimension=DIMENSION)
    columns = "volume TEXT, path TEXT, sha256 TEXT, bytes BIGINT, passages BIGINT"
    cluster.sql(f"CREATE TABLE documents ({columns})", volume="lake")
    stage.run_function(source="docs")

    key = cluster.keys.create(volumes=["docs"], actions=["write"], description="uploader")
    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://{stage.local.gateway_address('s3')}",
        aws_access_key_id=key.id,
        aws_secret_access_key=key.secret,
        region_name="us-east-1",
    )
    for page in PAGES:
        s3.upload_file(str(DOCS / page), "docs", page)
    stage.wait_for_functions(cluster, index)

    rows = show(cluster, "SELECT path, bytes, passages FROM lake.default.documents ORDER BY path")
    check([row["path"] for row in rows] == PAGES, "the table has one row for each document")
    check(sum(row["passages"] for row in rows) == index.count(), "each passage has its vector")


def search(cluster: holdfast.Cluster, model: Embedder, folder: str) -> dict[str, Any]:
    """Returns where the passage in `folder` is that best answers the question."""
    say(f"{QUESTION!r}, in the folder {folder}/:")
    index = cluster.vector_index("lake", "passages")
    hits = index.query(model.embed([QUESTION])[0], top_k=3, filter={"folder": folder})
    places = [hit.metadata or {} for hit in hits]
    for hit in hits:
        say(f"  {hit.distance:.2f}  {hit.key}")
    check({place["folder"] for place in places} == {folder}, "all results match the filter")
    return places[0]


def agent(directory: Path, place: dict[str, Any]) -> None:
    """Stands in for an agent, which knows nothing of Holdfast: it reads and writes files."""
    content = (directory / place["path"]).read_bytes()
    passage = content[place["start"] : place["end"]].decode(errors="replace")
    (directory / ANSWER).parent.mkdir()
    (directory / ANSWER).write_text(f"# {QUESTION}\n\n{passage}", encoding="utf-8")
    say(passage.strip(), style="italic", soft_wrap=True)


def prove_single_copies(stage: Stage, cluster: holdfast.Cluster) -> None:
    """Searches the data node's flash file for the start of each document."""
    step("6. Each document is stored once")
    listed = "SELECT path, count(*) AS volumes, max(size) AS bytes FROM system.files"
    rows = show(cluster, f"{listed} WHERE path LIKE '%.md' GROUP BY path ORDER BY path")
    volumes = {row["path"]: row["volumes"] for row in rows}
    with (
        (stage.local.directory / "data-1" / "flash").open("rb") as file,
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as flash,
    ):
        for page in PAGES:
            start = (DOCS / page).read_bytes()[:2048]
            first = flash.find(start)
            is_single = first >= 0 and flash.find(start, first + 1) < 0
            check(is_single and volumes[page] == 2, f"{page} is in 2 volumes, and on flash once")


def review_and_merge(cluster: holdfast.Cluster) -> None:
    """Shows what the agent has changed, and takes exactly that into the original volume."""
    step("7. A diff shows the agent's work, and a merge takes it back")
    clone = cluster.volume("agent-1")
    diff = clone.diff()
    changes = list(diff)
    say(b"".join(map(diff.patch, changes)).decode(errors="replace").rstrip(), soft_wrap=True)
    added = [("added", "answers/"), ("added", ANSWER)]
    check([(it.kind, it.path) for it in changes] == added, "it added a directory and a file")
    clone.merge(reviewed=diff.state)
    check(cluster.volume("docs").get(ANSWER) == clone.get(ANSWER), "the original has the answer")
    check(not list(clone.diff()), "nothing is left to merge")


def query_events(stage: Stage, cluster: holdfast.Cluster) -> None:
    """Sends JSON with a Kafka client, to a topic that has a table."""
    step("8. Events arrive by Kafka, and are queried as a table")
    topic = cluster.topic(
        "views", create=True, partitions=3, table="lake.default.views", table_interval_ms=1000
    )
    key = cluster.keys.create(topics=["views"], actions=["write"], description="web site")
    login = {"sasl.mechanism": "PLAIN", "sasl.username": key.id, "sasl.password": key.secret}
    address = {"bootstrap.servers": stage.local.gateway_address("kafka")}
    producer = Producer(address | login | {"security.protocol": "SASL_PLAINTEXT"})
    for number in range(VIEWS):
        event = {"path": PAGES[number % len(PAGES)], "seconds": number % 90}
        producer.produce("views", json.dumps(event))
    check(not producer.flush(60), f"{VIEWS} events are acknowledged")
    stage.wait_for_table(topic)
    rows = show(
        cluster,
        "SELECT path, passages, count(*) AS views, max(seconds) AS longest "
        "FROM lake.default.views JOIN lake.default.documents USING (path) "
        "GROUP BY path, passages ORDER BY path",
    )
    check(sum(row["views"] for row in rows) == VIEWS, "the table has each event once")


def main(stage: Stage, cluster: holdfast.Cluster, model: Embedder) -> None:
    """The whole loop."""
    ingest(stage, cluster)

    step("2. A filtered vector search answers a question")
    place = search(cluster, model, "operations")

    step("3. An agent writes its result into a cloned, mounted working directory")
    cluster.volume("docs").clone("agent-1")
    key = cluster.keys.create(volumes=["agent-1"], expires_in=3600, description="agent")
    stage.run_function(source="agent-1")
    with stage.mounted("agent-1", key.token) as directory:
        agent(directory, place)
    check(not cluster.volume("docs").exists(ANSWER), "the original volume is unchanged")

    step("4. That write triggers the function again")
    stage.wait_for_functions(cluster, cluster.vector_index("lake", "passages"))
    check(search(cluster, model, "answers")["path"] == ANSWER, "the agent's answer is found")

    step("5. SQL over the audit log shows what the agent touched")
    touched = show(
        cluster,
        "SELECT volume, path, string_agg(DISTINCT action, ', ') AS actions FROM system.audit "
        "WHERE key = ? AND path LIKE '%.md' GROUP BY volume, path ORDER BY min(position)",
        key.id,
    )
    expected = [("agent-1", place["path"]), ("agent-1", ANSWER)]
    check([(row["volume"], row["path"]) for row in touched] == expected, "it touched two files")

    prove_single_copies(stage, cluster)
    review_and_merge(cluster)
    query_events(stage, cluster)


if __name__ == "__main__":
    for stop in (signal.SIGINT, signal.SIGTERM):  # The cluster is stopped on the way out.
        signal.signal(stop, lambda number, _: sys.exit(128 + number))
    step(f"Loading the model {MODEL}, and starting a cluster")
    try:
        embedder = Embedder()
    except OSError as error:
        sys.exit(f"cannot download {MODEL} from Hugging Face: {error}")
    with Stage() as running, running.local.connect() as client:
        main(running, client, embedder)
    step("Done. The cluster has been stopped, and its data deleted.")
