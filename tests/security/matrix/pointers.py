"""Whatever stores a path or a pointer that someone else will follow.

Each row gets a tenant, and `agent`, the client of its key for the prefix `in/`. Further rows are
with their protocols: copy sources, registered tables, lifecycle rules, bucket notifications, stored
memberships, download links, and SQL's tickets and handles.
"""

from contextlib import suppress

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse, maintain_table
from tests.security.matrix import s3_rows, vectors_rows
from tests.security.matrix.caller import CALL_S, Failed
from tests.security.matrix.framework import Row, outcome
from tests.security.matrix.sql_rows import statement
from tests.security.matrix.tenant import ROWS
from tests.support.iceberg.clients import data_files

POINTERS = {}
_HIDDEN = "hidden/hidden-name"


def row(function):
    POINTERS[function.__name__] = function
    return function


def _refused(call, *arguments, codes=("permission_denied",)):
    with pytest.raises((holdfast.HoldfastError, Failed)) as caught:
        call(*arguments)
    assert caught.value.code in codes and "hidden-bytes" not in str(caught.value)


@row
def symbolic_link(cell, agent):
    """Neither a function's wider key nor a gateway follows it, wherever it is taken."""
    mine, wide = agent.volume("lake"), cell.tenant.lake
    mine.symlink(f"../{_HIDDEN}", "in/link.csv")
    mine.symlink("file", "in/inner")
    mine.copy("in/link.csv", "in/copied")
    mine.link("in/link.csv", "in/linked")
    wide.copy("in/link.csv", "out/copied")
    wide.symlink(f"../{_HIDDEN}", "in/owners")
    mine.rename("in/owners", "in/renamed")
    assert b"marked-bytes" in wide.get("in/inner")
    for path in ("in/link.csv", "in/copied", "in/linked", "out/copied", "in/renamed"):
        _refused(wide.get, path)
    _refused(wide.open, "in/link.csv", "ab")
    _refused(statement("SELECT * FROM 'holdfast://lake/in/link.csv'"), cell.as_owner())


@row
def symbolic_link_as_the_source_of_a_copy(cell, agent):
    agent.volume("lake").symlink(f"../{_HIDDEN}", "in/link")
    wide = cell.with_key("all actions")
    copy = s3_rows.s3("PUT /lake/in/new", copy_source="lake/in/link")
    for call in (s3_rows.s3("GET /lake/in/link"), copy, s3_rows.s3("GET /lake/in/new")):
        code, text = outcome(Row(call), wide)
        assert code in ("", "NoSuchKey", "forbidden") and "hidden-bytes" not in text


@row
def copied_table_pointer(cell, agent):
    """A wider key that maintains, moves and purges the copy leaves the original's files alone."""
    lake = cell.tenant.lake
    wide = Warehouse(lake)
    wide.create_table("out.table", ROWS.schema).append(ROWS)
    before = cell.tenant.observe("out/table")
    agent.volume("lake").put("in/copy.iceberg", lake.get("out/table.iceberg"))
    with pytest.raises(holdfast.PermissionDenied):
        Warehouse(agent.volume("lake")).load_table("in.copy")
    with suppress(holdfast.FailedPrecondition):
        maintain_table(wide, ("in", "copy"))
    wide.rename(("in", "copy"), ("in", "empty", "copy"))
    wide.purge_table(("in", "empty", "copy"))
    assert cell.tenant.observe("out/table") == before
    assert not list(lake.list("in/empty/copy", recursive=True))


@row
def moved_table(cell, agent):
    moved = Warehouse(cell.tenant.lake).rename_table("in.table", "out.table")
    moved.append(ROWS)
    assert not cell.tenant.observe("in/table")
    for location in data_files(moved):
        _refused(agent.volume("lake").get, moved.io.path_of(location))


@row
def manifest_that_names_an_outside_file(cell, agent):
    wide = Warehouse(cell.tenant.lake)
    wide.load_table("in.table").add_files(["s3://lake/hidden/rows.parquet"])
    _refused(statement('SELECT * FROM lake."in"."table"'), cell)
    before = cell.tenant.observe("hidden/")
    maintain_table(wide, ("in", "table"))
    wide.purge_table("in.table")
    assert cell.tenant.observe("hidden/") == before


@row
def registered_table(cell, agent):
    outside = Warehouse(cell.tenant.lake).create_table("out.table", ROWS.schema).metadata_location
    mine = agent.volume("lake")
    _refused(Warehouse(mine).register_table, "in.mine", outside)
    metadata = cell.tenant.lake.get(outside.removeprefix("s3://lake/"))
    mine.put("in/copied.metadata.json", metadata)
    copied, codes = "s3://lake/in/copied.metadata.json", ("permission_denied", "invalid_argument")
    _refused(Warehouse(mine).register_table, "in.mine", copied, codes=codes)


@row
def vector_manifest(cell, agent):
    """The manifest of an index that the gateway has cached gets a copy none of its vectors."""
    wide, lake = cell.with_key("all actions"), cell.tenant.lake
    assert b"marked-vector" in vectors_rows.send(wide, "ListVectors")
    for entry in lake.list(".vectors/inside/", recursive=True):
        if entry.kind == "file" and "/data/" not in entry.path:
            lake.copy(entry.path, entry.path.replace("inside", "outside"))
    other = cell.with_key("writes here, reads elsewhere")
    with pytest.raises(Failed) as caught:
        vectors_rows.send(other, "ListVectors", indexName="outside")
    assert "marked-vector" not in caught.value.text


@row
def trigger(cell, agent):
    """It publishes only its key's paths, and stops with that key."""
    tenant = cell.tenant
    key = tenant.create_key("", ["list,write volume=lake prefix=in/ topic=lake"])
    triggers = cell.deployment.connect(key.token).triggers
    _refused(lambda: triggers.create("wide", topic="lake", volume="lake"))
    triggers.create("trigger", topic="lake", volume="lake", prefix="in/")
    tenant.lake.rename(_HIDDEN, "in/moved")
    tenant.lake.rename("in/moved", _HIDDEN)
    tenant.lake.put("in/last", b"")
    topic = tenant.cluster.topic("lake")
    wait_for("the events", lambda: "in/last" in repr(list(topic.read(0))), CALL_S)
    assert "hidden-name" not in repr(list(topic.read(0)))
    tenant.cluster.keys.revoke(key.id)
    assert all(it.problem for it in tenant.cluster.triggers.list() if it.name == "trigger")


@row
def lifecycle_rule(cell, agent):
    """The cluster would delete for a key what that key may not."""
    rule = holdfast.LifecycleRule("a", prefix="hidden/", expire_at_ms=1)
    _refused(lambda: agent.volume("lake").objects.configure(lifecycle=[rule]))


@row
def derived_key(cell, agent):
    tenant = cell.tenant
    parent = tenant.create_key("", ["read,list volume=lake prefix=in/"])
    keys = cell.deployment.connect(parent.token).keys
    for prefix in ("hidden/", "i*"):
        _refused(keys.derive, "lake", prefix)
    derived = keys.derive("lake", "in/empty/", inherit_reads=True)
    volume = cell.deployment.connect(derived.token).volume("lake")
    assert b"marked-bytes" in volume.get("in/file")
    _refused(volume.get, _HIDDEN)
    _refused(volume.put, "in/empty/new", b"")
    tenant.cluster.keys.revoke(parent.id)
    _refused(volume.get, "in/file", codes=("unauthenticated",))
