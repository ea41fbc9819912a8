"""Derived keys, and how the catalog hands them out."""

import json

import pytest
from pyiceberg import exceptions as iceberg

import holdfast
from holdfast.errors import PermissionDenied, Unauthenticated
from holdfast_kvstore.objects.access import token_of
from tests.support.iceberg.clients import ROWS, connect, ids, put_rows
from tests.support.patience import PATIENT
from tests.support.sql.serving import rows, running_gateway


def client(served, key):
    return holdfast.connect(served.address, tenant="*", key=key, timeouts=PATIENT)


def vended(table):
    return token_of(table.config["s3.access-key-id"], table.config["s3.secret-access-key"])


def test_a_vended_key_covers_only_the_table_and_ends_with_its_parent(
    served, library, url, catalog, volume
):
    catalog.create_table("db.t", ROWS.schema).append(ROWS)
    parent = library.keys.create(prefixes=["db/"], actions=["read", "list"], expires_in=900)
    with connect(
        url,
        volume.name,
        credential=f"{parent.id}:{parent.secret}",
        **{"oauth2-server-uri": f"{url}/v1/oauth/tokens"},
    ) as reader:
        table = reader.load_table("db.t")
        assert ids(table) == [1, 2, 3]
        with pytest.raises(OSError, match="ACCESS_DENIED"):
            table.append(ROWS)
        with pytest.raises(iceberg.ForbiddenError):
            reader.drop_table("db.t")
        # The key changes at each full half hour, which one of the two steps may cross.
        second, third = (vended(reader.load_table("db.t")) for _ in range(2))
        assert second in (vended(table), third)
    with client(served, vended(table)) as engine:
        (key,) = engine.keys.list()
        directory = table.location().removeprefix(f"s3://{volume.name}/") + "/"
        assert (key.volumes, key.prefixes) == ((volume.name,), (directory,))
        assert (key.actions, key.expires_at_ms) == (("read", "list"), parent.expires_at_ms)
        opened = engine.volume(volume.name)
        with pytest.raises(PermissionDenied):
            opened.get("db/t.iceberg")
        with pytest.raises(PermissionDenied, match="cannot derive"):
            engine.keys.derive(volume.name, directory)
        library.keys.revoke(parent.id)
        with pytest.raises(Unauthenticated):
            opened.list(directory)
    assert key.id not in [one.id for one in library.keys.list()]


def test_a_rewritten_metadata_file_does_not_redirect_keys_or_a_purge(catalog, volume):
    table, other = (catalog.create_table(name, ROWS.schema) for name in ("db.t", "db.other"))
    other.append(ROWS)
    changed = json.loads(other.metadata.model_dump_json())
    with table.io.new_output(table.metadata_location).create(overwrite=True) as file:
        file.write(json.dumps(changed).encode())
    assert catalog.load_table("db.t").location() == table.location()
    catalog.purge_table("db.t")
    assert ids(catalog.load_table("db.other")) == [1, 2, 3]


def test_a_key_cannot_derive_more_than_it_has(served, library, volume):
    parent = library.keys.create(volumes=[volume.name], prefixes=["a/"], actions=["read", "manage"])
    with client(served, parent.token) as cluster:
        key = cluster.keys.derive(volume.name, "a/b/", actions=["read", "write", "manage"])
        assert key.actions == ("read",)
        assert 1_800_000 <= key.expires_at_ms - key.created_at_ms <= 3_600_000
        for name, prefix, actions in [
            (volume.name, "a*", None),
            ("other", "a/", None),
            (volume.name, "a/", ["write"]),
        ]:
            with pytest.raises(PermissionDenied):
                cluster.keys.derive(name, prefix, actions=actions)
        with pytest.raises(holdfast.errors.InvalidArgument):
            cluster.keys.derive(f"{volume.name}*", "a/")


def test_revoked_keys_stay_revoked_and_rotation_ends_those_of_a_tenants_key(served):
    first = served.admin.create_tenant("vending").api_key
    with client(served, first) as cluster:
        revoked = cluster.keys.derive("v", "a/")
        cluster.keys.revoke(revoked.id)
        again = cluster.keys.derive("v", "a/")
        assert [key.id for key in cluster.keys.list()] == [again.id] != [revoked.id]
    second = served.admin.rotate_key("vending").api_key
    served.admin.revoke_old_keys("vending")
    for key in (revoked, again):
        with pytest.raises(Unauthenticated), client(served, key.token) as cluster:
            cluster.keys.list()
    with client(served, second) as cluster:
        assert cluster.keys.list() == []
    served.admin.delete_tenant("vending")


def test_a_snapshot_is_a_read_only_warehouse(served, url, catalog, volume):
    table = catalog.create_table("db.t", ROWS.schema)
    table.append(ROWS)
    volume.snapshot("before")
    table.append(ROWS)
    with connect(url, f"{volume.name}@before", token=served.key) as old:
        assert ids(old.load_table("db.t")) == [1, 2, 3]
        with pytest.raises(OSError, match="ACCESS_DENIED"):
            old.load_table("db.t").append(ROWS)


def test_added_files_are_read_by_the_keys_that_may_read_them(served, library, url, catalog, volume):
    location, secret = put_rows(volume, "raw/a.parquet"), put_rows(volume, "secret/a.parquet")
    writer, reader, outsider = (
        library.keys.create(prefixes=prefixes, actions=["read", "list", *more]).token
        for prefixes, more in [
            (["db/", "raw/"], ["write", "delete"]),
            (["db/", "raw/"], []),
            (["db/"], []),
        ]
    )
    with connect(url, volume.name, token=writer) as own:
        sources = {"holdfast.source-folders": "raw/,secret/"}
        table = own.create_table("db.t", ROWS.schema, properties=sources)
        table.add_files([location])
        with pytest.raises(OSError, match="ACCESS_DENIED"):
            table.add_files([secret])
    with client(served, vended(table)) as engine:
        opened = engine.volume(volume.name)
        for refused in (
            lambda: opened.put("raw/a.parquet", b""),
            lambda: opened.delete("raw/a.parquet"),
            lambda: opened.put("db/t.iceberg", b""),
            lambda: list(opened.list("raw/")),
        ):
            with pytest.raises(PermissionDenied):
                refused()
    with running_gateway(served):
        with connect(url, volume.name, token=reader) as own, client(served, reader) as cluster:
            assert ids(own.load_table("db.t")) == [1, 2, 3]
            assert rows(cluster.sql("SELECT sum(id) FROM db.t", volume=volume.name)) == [(6,)]
        with connect(url, volume.name, token=outsider) as own, client(served, outsider) as cluster:
            with pytest.raises(OSError, match="ACCESS_DENIED"):
                ids(own.load_table("db.t"))
            with pytest.raises(PermissionDenied):
                cluster.sql("SELECT sum(id) FROM db.t", volume=volume.name)
    catalog.purge_table("db.t")
    assert volume.exists("raw/a.parquet")


def test_a_vended_key_reads_outside_the_table_only_the_files_that_it_names(served, catalog, volume):
    location = put_rows(volume, "raw/a.parquet")
    others = ["raw/a.parquet.old", "raw/b.parquet", "staff/contracts.csv"]
    for path in others:
        volume.put(path, b"private")

    def readable(table):
        with client(served, vended(table)) as engine:
            found = engine.volume(volume.name).batch.get(
                ["raw/a.parquet", *others], return_exceptions=True
            )
        assert all(isinstance(it, bytes | PermissionDenied) for it in found)
        return [isinstance(it, bytes) for it in found]

    table = catalog.create_table("db.t", ROWS.schema)
    assert readable(table) == [False] * 4
    with pytest.raises(iceberg.BadRequestError, match="32 paths"):
        table.transaction().set_properties({"holdfast.source-folders": "/raw"}).commit_transaction()
    table.transaction().set_properties({"holdfast.source-folders": "raw/"}).commit_transaction()
    table = catalog.load_table("db.t")
    assert readable(table) == [True, True, True, False]
    table.add_files([location])
    table.transaction().remove_properties("holdfast.source-folders").commit_transaction()
    table = catalog.load_table("db.t")
    assert readable(table) == [True, False, False, False] and ids(table) == [1, 2, 3]


def test_inherited_reads_end_at_the_volume_and_need_the_action(served, library, volume):
    volume.put("raw/a", b"a")
    other = library.volume(f"{volume.name}-other", create=True)
    reading = library.keys.derive(volume.name, "t/", inherit_reads=True)
    listing = library.keys.derive(volume.name, "t/", actions=["list"], inherit_reads=True)
    with client(served, reading.token) as cluster:
        assert cluster.volume(volume.name).get("raw/a") == b"a"
        with pytest.raises(PermissionDenied):
            cluster.volume(other.name)
    with client(served, listing.token) as cluster, pytest.raises(PermissionDenied):
        cluster.volume(volume.name).get("raw/a")
