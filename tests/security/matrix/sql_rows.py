"""The methods, commands and kinds of statement of Flight SQL, which run in worker processes."""

from typing import get_args

import pyarrow as pa
from google.protobuf.message_factory import GetMessageClass
from pyiceberg.types import IntegerType

from holdfast_gateways.sql.syntax.statements import Kind
from holdfast_gateways.sql.worker.flight import COMMANDS
from holdfast_gateways.tables import Warehouse
from holdfast_kvstore.sql import flight
from holdfast_proto import flight_pb2 as pb
from tests.security.matrix.framework import Protocol, Row
from tests.security.matrix.tenant import ROWS

_METHODS = pb.DESCRIPTOR.services_by_name["FlightService"].methods_by_name
FILE = "SELECT * FROM 'holdfast://lake/in/file?format=csv'"
_TABLE = 'lake."in"."table"'
_NEW = 'lake."in".new'
_READ = "read in/"
_WRITE = f"{_READ}; write in/"
_DROP = f"{_READ}; delete-current in/"
_COMMITTED = ("Put in/table.iceberg", "in/table.iceberg")
_INSERT = f"INSERT INTO {_TABLE} VALUES ('new', 2)"


def send(cell, name, *requests, metadata=()):
    key = cell.key
    metadata = [
        ("authorization", f"Bearer {key.token}"),
        ("holdfast-tenant", key.tenant),
        *metadata,
    ]
    bodies = cell.caller.rpc("sql", f"/{flight.SERVICE}/{name}", requests, metadata)
    return list(map(GetMessageClass(_METHODS[name].output_type).FromString, bodies))


def _descriptor(command, message):
    return pb.FlightDescriptor(type=2, cmd=flight.pack(command, message))


def _text(sql, command="CommandStatementQuery"):
    return _descriptor(command, pb.CommandStatementQuery(query=sql))


def ticket(cell, descriptor, metadata=()):
    return send(cell, "GetFlightInfo", descriptor, metadata=metadata)[0].endpoint[0].ticket


def _rows(cell, of, metadata=()):
    return flight.decode(send(cell, "DoGet", of, metadata=metadata)).read_all().to_pylist()


def _get(descriptor, metadata=()):
    return lambda cell: _rows(cell, ticket(cell, descriptor, metadata), metadata)


def _bound(sql, value):
    row = pa.record_batch({"$1": [value]})
    stream = b"".join([row.schema.serialize(), row.serialize()])
    return _descriptor(
        flight.BOUND_STATEMENT, pb.CommandBoundStatement(query=sql, parameters=stream)
    )


def statement(sql, metadata=()):
    return _get(_text(sql), metadata)


def _put(cell, descriptor, table=None):
    data = list(flight.encode(table.schema, table.to_batches())) if table else [pb.FlightData()]
    data[0].flight_descriptor.CopyFrom(descriptor)
    return send(cell, "DoPut", *data)


def _prepare(cell, sql=FILE):
    body = _text(sql, "ActionCreatePreparedStatementRequest").cmd
    (reply,) = send(cell, "DoAction", pb.Action(type="CreatePreparedStatement", body=body))
    return pb.ActionCreatePreparedStatementResult.FromString(flight.unpack(reply.body)[1])


def _handle(prepared, command="CommandPreparedStatementQuery"):
    handle = prepared.prepared_statement_handle
    return _descriptor(command, pb.CommandPreparedStatementQuery(prepared_statement_handle=handle))


def _prepared_update(cell):
    return _put(cell, _handle(_prepare(cell, _INSERT), "CommandPreparedStatementUpdate"))


def _ingest(cell):
    options = {"if_not_exist": 2, "if_exists": 2}
    names = {"catalog": "lake", "schema": "in", "table": "table"}
    command = pb.CommandStatementIngest(table_definition_options=options, **names)
    return _put(cell, _descriptor("CommandStatementIngest", command), ROWS)


def _browse(command, shows="", record="", **fields):
    call = _get(_descriptor(command, pb.CommandGetTables(**fields)))
    return {command: Row(call, "", record, shows=shows)}


def _small_files(cell):
    table = Warehouse(cell.tenant.lake).load_table("in.table")
    for _ in range(4):
        table.append(ROWS)


def _narrow_column(cell):
    table = Warehouse(cell.tenant.lake).load_table("in.table")
    table.update_schema().add_column("narrow", IntegerType()).commit()


def _emptied_after_a_tag(cell):
    table = Warehouse(cell.tenant.lake).load_table("in.table")
    table.manage_snapshots().create_tag(table.metadata.current_snapshot_id, "full").commit()
    table.delete()


_OPENED = ("read in/file", "Open in/file")
_ROWS = {
    "Handshake": Row(lambda cell: send(cell, "Handshake", pb.Empty())),
    "GetFlightInfo": Row(lambda cell: send(cell, "GetFlightInfo", _text(FILE)), *_OPENED),
    "GetSchema": Row(
        lambda cell: send(cell, "GetSchema", _text(f"SELECT * FROM {_TABLE}")),
        _READ,
        "Open in/table.iceberg",
        shows="marked-column",
    ),
    "DoGet: the ticket of the tenant's own key": Row(
        lambda cell: _rows(cell, cell.given),
        "tenant",
        "Open in/file",
        shows="marked-bytes",
        given=lambda cell: ticket(cell, _text(FILE)),
    ),
    "DoPut: the handle of the tenant's own key": Row(
        lambda cell: _put(cell, _handle(cell.given), pa.table({"a": [1]})),
        "tenant",
        given=_prepare,
    ),
    "DoAction: close": Row(
        lambda cell: send(cell, "DoAction", pb.Action(type="ClosePreparedStatement"))
    ),
    "DoAction: begin": Row(lambda cell: send(cell, "DoAction", pb.Action(type="BeginTransaction"))),
    "DoAction: end": Row(lambda cell: send(cell, "DoAction", pb.Action(type="EndTransaction"))),
    "ActionCreatePreparedStatementRequest": Row(_prepare, *_OPENED),
    "CommandStatementQuery": Row(statement("SELECT 1"), "", "Query SELECT 1"),
    "CommandBoundStatement": Row(_get(_bound("SELECT ?", 1)), "", "Query SELECT ?"),
    "CommandStatementUpdate": Row(
        lambda cell: _put(cell, _text(_INSERT, "CommandStatementUpdate")), _WRITE, *_COMMITTED
    ),
    "CommandPreparedStatementQuery": Row(
        lambda cell: _get(_handle(_prepare(cell)))(cell), *_OPENED, shows="marked-bytes"
    ),
    "CommandPreparedStatementUpdate": Row(_prepared_update, _WRITE, *_COMMITTED),
    "CommandStatementIngest": Row(_ingest, _WRITE, *_COMMITTED),
    **_browse("CommandGetCatalogs", "hidden-volume"),
    **_browse("CommandGetDbSchemas", record="*", catalog="lake"),
    **_browse("CommandGetTables", record="*", catalog="lake", include_schema=True),
    **_browse("CommandGetTableTypes"),
    **_browse("CommandGetSqlInfo"),
    **_browse("CommandGetPrimaryKeys"),
    **_browse("CommandGetExportedKeys"),
    **_browse("CommandGetImportedKeys"),
    **_browse("CommandGetCrossReference"),
    "query": Row(
        statement(f"SELECT * FROM {_TABLE}"), _READ, "Open in/table-*/data/*", shows="marked-row"
    ),
    "query: a file": Row(statement(FILE), *_OPENED, shows="marked-bytes"),
    "query: a topic": Row(
        statement("SELECT value FROM topics.lake"),
        "read topic",
        "Fetch lake",
        shows="marked-record",
    ),
    "query: vectors": Row(
        statement("SELECT * FROM vector_search('lake', 'inside', [1, 0])"),
        "read .vectors/inside/; list .vectors/inside/",
        "List .vectors/inside/*",
        shows="marked-vector",
    ),
    "query: system.files": Row(
        statement("SELECT path, metadata FROM system.files WHERE volume = 'lake'"),
        record="Query",
        shows="marked-name hidden-name",
        reaches="list in/ or list out/",
    ),
    "query: system.audit": Row(
        statement("SELECT volume FROM system.audit WHERE volume = 'hidden-volume'"),
        "audit",
        "Query",
        shows="hidden-volume",
    ),
    "insert": Row(statement(_INSERT), _WRITE, *_COMMITTED),
    "overwrite": Row(statement(_INSERT.replace("INTO", "OVERWRITE")), _WRITE, *_COMMITTED),
    "delete": Row(statement(f"DELETE FROM {_TABLE} WHERE id = 1"), _WRITE, *_COMMITTED),
    "update": Row(statement(f"UPDATE {_TABLE} SET id = 2"), _WRITE, *_COMMITTED),
    "merge": Row(
        statement(f"MERGE INTO {_TABLE} USING (VALUES (2)) ON true WHEN MATCHED THEN DELETE"),
        _WRITE,
        *_COMMITTED,
    ),
    "copy": Row(
        statement(f"COPY ({FILE}) TO 'holdfast://lake/out/new.csv'"),
        "read in/file; create out/",
        "Put out/new.csv",
        "out/new.csv",
    ),
    "create": Row(
        statement(f"CREATE TABLE {_NEW} (a INT)"), _WRITE, "Put in/new.iceberg", "in/new"
    ),
    "create_as": Row(
        statement(f"CREATE TABLE lake.out.new AS {FILE}"),
        "read in/file; read out/; write out/",
        "Put out/new.iceberg",
        "out/new",
    ),
    "drop": Row(statement(f"DROP TABLE {_TABLE}"), _DROP, "Delete in/table.iceberg", "in/table"),
    "set_properties": Row(
        statement(f"ALTER TABLE {_TABLE} SET TBLPROPERTIES ('a' = 'b')"), _WRITE, *_COMMITTED
    ),
    "add_columns": Row(statement(f"ALTER TABLE {_TABLE} ADD COLUMN n INT"), _WRITE, *_COMMITTED),
    "drop_columns": Row(statement(f"ALTER TABLE {_TABLE} DROP COLUMN id"), _WRITE, *_COMMITTED),
    "rename_column": Row(statement(f"ALTER TABLE {_TABLE} RENAME id TO n"), _WRITE, *_COMMITTED),
    "widen_column": Row(
        statement(f"ALTER TABLE {_TABLE} ALTER narrow TYPE BIGINT"),
        _WRITE,
        *_COMMITTED,
        given=_narrow_column,
    ),
    "restore": Row(
        statement(f"RESTORE TABLE {_TABLE} TO VERSION AS OF 'full'"),
        _WRITE,
        *_COMMITTED,
        given=_emptied_after_a_tag,
    ),
    "optimize": Row(statement(f"OPTIMIZE {_TABLE}"), _WRITE, *_COMMITTED, given=_small_files),
    "create_schema": Row(
        statement('CREATE SCHEMA lake."in.new"'), f"{_READ}; create in/", "Put in/new/*", "in/new/"
    ),
    "drop_schema": Row(
        statement('DROP SCHEMA lake."in.empty"'),
        f"{_DROP}; list in/",
        "Delete in/empty/*",
        "in/empty/",
    ),
}

SQL = Protocol("sql", [*_METHODS, *COMMANDS, *get_args(Kind)], _ROWS)
