"""The REST catalog, with pyiceberg as its client."""

import contextlib
import gzip
import json
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pytest
from pyiceberg import exceptions as iceberg
from pyiceberg.types import StringType

from tests.support.client.command_runner import runner
from tests.support.iceberg.clients import ROWS, connect, ids, own_catalog
from tests.support.s3.clients import send


def test_namespaces(catalog, volume):
    volume.put("plain/file", b"")
    catalog.create_namespace(("db", "ü b+c"), {"owner": "a", "old": "b"})
    assert catalog.list_namespaces() == [("db",)]
    assert catalog.list_namespaces("db") == [("db", "ü b+c")]
    summary = catalog.update_namespace_properties(("db", "ü b+c"), {"old", "no"}, {"new": "c"})
    assert (summary.removed, summary.missing, summary.updated) == (["old"], ["no"], ["new"])
    assert catalog.load_namespace_properties(("db", "ü b+c")) == {"owner": "a", "new": "c"}
    with pytest.raises(iceberg.NamespaceAlreadyExistsError):
        catalog.create_namespace("db")
    with pytest.raises(iceberg.NamespaceNotEmptyError):
        catalog.drop_namespace("db")
    with pytest.raises(iceberg.BadRequestError, match="cannot name a namespace"):
        catalog.create_namespace(("..",))
    catalog.drop_namespace(("db", "ü b+c"))
    catalog.drop_namespace("db")
    assert not catalog.namespace_exists("db")


def test_a_table_evolves_and_keeps_its_history(catalog, volume):
    table = catalog.create_table("db.t", ROWS.schema)
    table.append(ROWS)
    first = table.current_snapshot().snapshot_id
    with table.update_schema() as schema:
        schema.add_column("city", StringType())
    with table.update_spec() as spec:
        spec.add_identity("city")
    table.append(pa.table({"id": [4], "city": ["São Paulo/SP"]}))
    table.delete("id = 2")
    table = catalog.rename_table("db.t", "db.u")
    assert catalog.list_tables("db") == [("db", "u")]
    assert (ids(table), ids(table, snapshot_id=first)) == ([1, 3, 4], [1, 2, 3])
    assert ids(table, row_filter="city is not null") == [4]
    with pytest.raises(iceberg.TableAlreadyExistsError):
        catalog.create_table("db.u", ROWS.schema)
    catalog.drop_table("db.u")
    with pytest.raises(iceberg.NoSuchTableError):
        catalog.load_table("db.u")
    assert ids(catalog.register_table("db.v", table.metadata_location)) == [1, 3, 4]
    catalog.purge_table("db.v")
    assert [entry.path for entry in volume.list(recursive=True)] == ["db/.namespace.json"]


def test_a_table_with_a_truncated_manifest_list_can_be_purged(catalog, volume):
    table = catalog.create_table("db.t", ROWS.schema, f"s3://{volume.name}/t")
    table.append(ROWS)
    path = table.current_snapshot().manifest_list.removeprefix(f"s3://{volume.name}/")
    volume.truncate(path, 100)
    catalog.purge_table("db.t")
    assert not catalog.table_exists("db.t") and not volume.exists(path)


def test_of_two_staged_tables_one_is_created(catalog):
    first, second = (catalog.create_table_transaction("db.t", ROWS.schema) for _ in range(2))
    first.append(ROWS)
    assert not catalog.table_exists("db.t")
    first.commit_transaction()
    with pytest.raises(iceberg.CommitFailedException, match="already exists"):
        second.commit_transaction()
    assert ids(catalog.load_table("db.t")) == [1, 2, 3]


def test_concurrent_writers_on_two_gateways_lose_nothing(served, url, catalog, volume):
    catalog.create_table("db.t", ROWS.schema, properties={"commit.retry.num-retries": "0"})

    def write(address, number):
        with connect(address, volume.name, token=served.key) as own:
            own.load_table("db.t").transaction().set_properties(
                {f"writer-{number}": "done"}
            ).commit_transaction()
            for _ in range(20):
                with contextlib.suppress(iceberg.CommitFailedException):
                    own.load_table("db.t").append(pa.table({"id": [number]}))
                    break

    with own_catalog(served) as other, ThreadPoolExecutor(4) as threads:
        list(threads.map(write, [url, other] * 2, range(4)))
    table = catalog.load_table("db.t")
    assert ids(table) == list(range(4))
    assert {f"writer-{number}" for number in range(4)} <= set(table.properties)
    stored = [one for one in volume.list(recursive=True) if one.path.endswith(".metadata.json")]
    assert len(stored) == 9  # Those of lost races were deleted.


@pytest.mark.parametrize("form", ["file://{path}", "{path}", "{url}/x", "s3://other/x", "{v}/../x"])
def test_a_location_outside_the_warehouse_is_refused(catalog, url, volume, tmp_path, form):
    table = catalog.create_table("db.t", ROWS.schema)
    (tmp_path / "m.json").write_text(table.metadata.model_dump_json())
    location = form.format(path=tmp_path / "m.json", url=url, v=f"s3://{volume.name}")
    with pytest.raises(iceberg.BadRequestError, match="not a path in the warehouse"):
        catalog.register_table("db.u", location)
    with pytest.raises(iceberg.BadRequestError, match="not a path in the warehouse"):
        catalog.create_table("db.u", ROWS.schema, location)
    assert catalog.list_tables("db") == [("db", "t")]


@pytest.mark.parametrize("saved", [gzip.compress, lambda text: b"\xef\xbb\xbf" + text + b"\r\n"])
def test_metadata_is_registered_as_it_was_saved(catalog, volume, saved):
    table = catalog.create_table("db.t", ROWS.schema, f"s3://{volume.name}/t")
    volume.put("t/saved.json", saved(table.metadata.model_dump_json().encode()))
    registered = catalog.register_table("db.u", f"s3://{volume.name}/t/saved.json")
    assert registered.metadata.table_uuid == table.metadata.table_uuid


@pytest.mark.parametrize(
    ("path", "body", "status", "cause"),
    [
        ("", "{", 400, "Invalid JSON"),
        ("", {"name": "u"}, 400, "schema: Field required"),
        ("", {"name": "u", "schema": {"fields": [{"id": 1, "type": "x"}]}}, 400, "invalid"),
        ("/t", {"action": "fly"}, 400, "updates.0"),
        ("/t", {"action": "set-current-schema", "schema-id": 9}, 400, "id 9 does not exist"),
        ("/t", {"action": "set-location", "location": "/x"}, 400, "not a path"),
        ("/t", {"action": "upgrade-format-version", "format-version": 3}, 400, "version"),
        ("/t", {"action": "remove-properties", "removals": ["absent"]}, 200, "metadata"),
        ("/no", {"action": "remove-properties", "removals": []}, 404, "Table does not exist"),
    ],
)
def test_a_bad_request_names_its_cause(served, url, catalog, volume, path, body, status, cause):
    before = catalog.create_table("db.t", ROWS.schema).metadata_location
    text = json.dumps({"requirements": [], "updates": [body]} if path else body)
    reply = send(
        "POST",
        f"{url}/v1/{volume.name}/namespaces/db/tables{path}",
        headers={"authorization": f"Bearer {served.key}"},
        body=(body if isinstance(body, str) else text).encode(),
    )
    assert (reply.status, cause in reply.body.decode()) == (status, True), reply.body
    assert catalog.load_table("db.t").metadata_location == before


def test_a_missing_key_or_warehouse_is_explained(served, url, volume):
    assert b"`token`" in send("GET", f"{url}/v1/config").body
    with pytest.raises(iceberg.UnauthorizedError, match="not known"):
        connect(url, volume.name, token="wrong")
    with pytest.raises(iceberg.RESTError, match="absent"):
        connect(url, "absent", token=served.key)
    with pytest.raises(iceberg.BadRequestError, match="name of a volume"):
        connect(url, "", token=served.key)


@pytest.mark.full
def test_validate_exercises_the_catalog(served, url, tmp_path):
    gateway = f"--gateway=iceberg={url.removeprefix('http://')}"
    run = runner(served, tmp_path / "context.toml")
    shown = run("validate", "--deadline", "30s", "--duration", "0", gateway).stdout
    assert "vending a key and purging work" in shown
