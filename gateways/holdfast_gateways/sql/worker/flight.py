"""The calls of Flight SQL, with their tickets and handles of prepared statements.

Tickets and handles are signed with the caller's key. They grant no access of their own, because
files are read with that key too.
"""

from __future__ import annotations

import base64
import hmac
import json
import re
import time
import zlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cache, partial
from itertools import chain, islice
from typing import Any

import duckdb
import pyarrow as pa
from google.protobuf.message import Message

from holdfast.errors import Expired, InvalidArgument, Unsupported
from holdfast_gateways.sql.engine.types import client_schema
from holdfast_gateways.sql.sources.catalog import DEFAULT, Name, table_name
from holdfast_gateways.sql.sources.scope import Scope, refusal
from holdfast_gateways.sql.sources.source import Share
from holdfast_gateways.sql.syntax.statements import ROW_CHANGES, Statement, parse
from holdfast_gateways.sql.syntax.tokens import quoted
from holdfast_gateways.sql.worker.browsing import BROWSING
from holdfast_gateways.sql.worker.changes import ingest, run_change
from holdfast_gateways.sql.worker.inserts import insert_query
from holdfast_gateways.sql.worker.query import Query
from holdfast_gateways.sql.worker.row_changes import Target
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_kvstore.settings.addresses import is_loopback
from holdfast_kvstore.sql import flight
from holdfast_proto import flight_pb2 as pb

_SIGNATURE_BYTES = 32
_BYTES_MAX = 3 << 20
Request = dict[str, Any]
"""The content of a ticket or handle: "sql", "volume", "namespace" and "parameters", and
"transaction" if the statement was sent in one."""
_WITH_TEXT = (
    "CommandStatementQuery",
    "CommandStatementUpdate",
    "ActionCreatePreparedStatementRequest",
    flight.BOUND_STATEMENT,
)
_WITH_HANDLE = ("CommandPreparedStatementQuery", "CommandPreparedStatementUpdate")
_INGEST = "CommandStatementIngest"
COMMANDS = (*_WITH_TEXT, *_WITH_HANDLE, _INGEST, *BROWSING)
_COUNT = pa.schema([("count", pa.int64())])
_HANDLE = "prepared statement"
_SPREAD_FILES_MAX = 10_000
"""The most files of a scan that is spread over gateways. More would not fit into one message."""


def seal(key: str, purpose: str, content: dict[str, Any], life_s: float | None = None) -> bytes:
    """Returns `content` compressed and signed with `key`. It expires after `life_s`, if given."""
    expires_s = None if life_s is None else time.time() + life_s
    body = zlib.compress(json.dumps([expires_s, content]).encode(), 1)
    if len(body) > _BYTES_MAX:
        raise InvalidArgument("the statement's parameters are larger than 3 MiB: use bulk ingest")
    return _signature(key, purpose, body) + body


def unseal(key: str, purpose: str, sealed: bytes) -> dict[str, Any]:
    """Returns the content that `seal` has signed. Raises PermissionDenied or Expired."""
    signature, body = sealed[:_SIGNATURE_BYTES], sealed[_SIGNATURE_BYTES:]
    if not hmac.compare_digest(signature, _signature(key, purpose, body)):
        raise refusal("UseTicket", f"the {purpose} was changed, or was issued for another key")
    expires_s, content = json.loads(zlib.decompress(body))
    if expires_s is not None and expires_s < time.time():
        raise Expired(f"the {purpose} has expired: run the query again")
    return dict(content)


def _signature(key: str, purpose: str, body: bytes) -> bytes:
    return hmac.digest(key.encode(), f"holdfast sql {purpose} 1\0".encode() + body, "sha256")


def encode_parameters(table: pa.Table) -> str:
    """Returns rows of parameters as an Arrow stream in Base64."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return base64.b64encode(sink.getvalue()).decode()


def decode_parameters(text: str) -> list[list[pa.Scalar]]:
    """Returns the rows of parameters. Without parameters, there is one empty row."""
    if not text:
        return [[]]
    table = pa.ipc.open_stream(base64.b64decode(text)).read_all()
    table.validate(full=True)
    return [list(row) for row in zip(*table.columns, strict=True)] or [[]]


class FlightCall:
    """One Flight call. Its iterator of requests ends normally only if the upload is complete."""

    def __init__(self, scope: Scope) -> None:
        self._scope, self._key = scope, scope.job.key
        self._unrecorded = ""
        """The text of the call's statement, until it has been recorded in the audit log."""

    def run(self, requests: Iterator[bytes]) -> Iterator[Message]:
        try:
            yield from self._run(requests)
        except Exception:
            if self._unrecorded:  # Audit it, because even an error can reveal facts about a table.
                self._record("Plan", self._unrecorded)
            raise

    def _record(self, action: str, text: str) -> None:
        """Audits a statement before it runs. A statement in a ticket is audited too, because
        callers can sign tickets themselves."""
        self._unrecorded, job = "", self._scope.job
        audit = self._scope.cluster.audit
        audit.record_statement(action, text, volume=job.volume, namespace=job.namespace)

    def _run(self, requests: Iterator[bytes]) -> Iterator[Message]:
        match self._scope.job.method:
            case "GetFlightInfo":
                yield self._info(pb.FlightDescriptor.FromString(next(requests)))
            case "GetSchema":
                yield self._schema(pb.FlightDescriptor.FromString(next(requests)))
            case "DoGet":
                yield from self._get(pb.Ticket.FromString(next(requests)).ticket)
            case "DoPut":
                result = self._put(map(pb.FlightData.FromString, requests))
                yield pb.PutResult(app_metadata=result.SerializeToString())
            case _:
                yield self._prepare(pb.Action.FromString(next(requests)))

    def _request(self, name: str, body: bytes) -> Request:
        if name in _WITH_HANDLE:
            handle = pb.CommandPreparedStatementQuery.FromString(body).prepared_statement_handle
            return self._adopt(unseal(self._key, _HANDLE, handle))
        if name not in _WITH_TEXT:
            raise Unsupported(f"the command {name[:80]!r} is not supported")
        job, command = self._scope.job, pb.CommandBoundStatement.FromString(body)
        self._unrecorded = command.query
        values = base64.b64encode(command.parameters).decode()
        defaults: Request = {"volume": job.volume, "namespace": job.namespace}
        if pb.CommandStatementQuery.FromString(body).transaction_id:
            defaults["transaction"] = True
        return {"sql": command.query, **defaults, "parameters": values}

    def _adopt(self, request: Request) -> Request:
        """Restores the default volume and namespace under which the statement was first sent."""
        job = self._scope.job
        self._scope.job = replace(job, volume=request["volume"], namespace=request["namespace"])
        self._unrecorded = request["sql"]
        return request

    def _query(self, request: Request) -> Query:
        values, *more = decode_parameters(request["parameters"])
        if more:
            raise InvalidArgument("a query takes one row of parameters")
        share = Share(*request["share"]) if "share" in request else None
        return Query(self._scope, parse(request["sql"]), values, share)

    def _change(self, request: Request) -> tuple[int, dict[str, str]]:
        """Returns the number of rows, and the metadata that tells how to undo the change."""
        if (statement := parse(request["sql"])).kind == "query":
            raise InvalidArgument("the statement is a query, and was sent as an update")
        self._require_autocommit("transaction" in request)
        self._record("Update", request["sql"])
        rows = decode_parameters(request["parameters"])
        count, previous = run_change(self._scope, statement, rows)
        if previous is None:
            return count, {}
        parts = table_name(self._scope, statement.target)
        name = ".".join(it if re.fullmatch("[a-z_][a-z0-9_]*", it) else quoted(it) for it in parts)
        return count, {
            flight.PREVIOUS_SNAPSHOT_KEY: str(previous),
            flight.UNDO_KEY: f"RESTORE TABLE {name} TO VERSION AS OF {previous}",
        }

    def _warnings(self) -> dict[str, str]:
        """Returns the metadata with the call's warnings."""
        text = "\n".join(self._scope.warnings)
        return {flight.WARNINGS_KEY: text} if text else {}

    def _require_autocommit(self, names_transaction: bool) -> None:
        if names_transaction or self._scope.job.in_transaction:
            raise Unsupported(
                "a transaction can only read, because a rollback could not undo a change. Nothing "
                "was changed: connect with autocommit=True, so that each statement commits itself"
            )

    def _endpoint(self, content: Request, *locations: str) -> pb.FlightEndpoint:
        ticket = seal(self._key, "ticket", content, self._scope.limits.ticket_life_s)
        uris = [pb.Location(uri=uri) for uri in locations]
        return pb.FlightEndpoint(ticket=pb.Ticket(ticket=ticket), location=uris)

    def _info(self, descriptor: pb.FlightDescriptor) -> pb.FlightInfo:
        name, body = flight.unpack(descriptor.cmd)
        if name in BROWSING:
            schema = BROWSING[name](self._scope, body).schema
            endpoints = [self._endpoint({"browse": name, "body": body.hex()})]
        elif parse((request := self._request(name, body))["sql"]).kind == "query":
            query = cache(partial(self._query, request))
            schema = client_schema(query().described() if self._scope.job.wants_schema else [])
            endpoints = self._spread(request, query)
        else:  # Run a change now instead of in DoGet, which a client may call twice or not at all.
            count, undo = self._change(request)
            undo |= self._warnings()
            schema = _COUNT.with_metadata(undo)
            endpoints = [self._endpoint({"count": count, "undo": undo})]
        return pb.FlightInfo(
            schema=_serialized(schema),
            flight_descriptor=descriptor,
            endpoint=endpoints,
            total_records=-1,
            total_bytes=-1,
        )

    def _spread(self, request: Request, query: Callable[[], Query]) -> list[pb.FlightEndpoint]:
        """Divides a scan's files among the gateways. Each endpoint lists up to two fallbacks."""
        # A gateway without TLS listens on loopback, so only a local client can reach it.
        is_local = is_loopback(self._scope.job.host)
        gateways = [it for it in self._scope.cluster.gateways("sql") if it.tls or is_local]
        version, sizes = (len(gateways) > 1 and query().divisible()) or ("", {})
        if not 1 < len(sizes) <= _SPREAD_FILES_MAX:
            return [self._endpoint(request)]
        uris = [flight.url_of(it.address, it.tls) for it in gateways]
        RANDOM.shuffle(uris)
        files, count = sorted(sizes, key=sizes.__getitem__), min(len(uris), len(sizes))
        return [
            self._endpoint(
                request | {"share": (version, files[number::count]), "warnings": self._warnings()},
                *(uris[number:] + uris[:number])[:3],
            )
            for number in range(count)
        ]

    def _schema(self, descriptor: pb.FlightDescriptor) -> pb.SchemaResult:
        name, body = flight.unpack(descriptor.cmd)
        if name in BROWSING:
            schema = BROWSING[name](self._scope, body).schema
        else:
            statement = parse(self._request(name, body)["sql"])
            schema = self._prepared_schemas(statement)[0] or _COUNT
        return pb.SchemaResult(schema=_serialized(schema))

    def _get(self, ticket: bytes) -> Iterator[pb.FlightData]:
        content = unseal(self._key, "ticket", ticket)
        if "sql" in content:
            self._record("Query", self._adopt(content)["sql"])
            query = self._query(content)
            schema = client_schema(query.schema())
            batches = query.batches(schema)
            if warnings := content.get("warnings") or self._warnings():
                schema = schema.with_metadata(warnings)
            # Compute the first batch before sending the schema. Clients report an error more
            # clearly if it arrives before the schema.
            return flight.encode(schema, chain(list(islice(batches, 1)), batches))
        if "count" in content:
            table = pa.table([[content["count"]]], _COUNT.with_metadata(content.get("undo", {})))
        else:
            table = BROWSING[content["browse"]](self._scope, bytes.fromhex(content["body"]))
        return flight.encode(table.schema, table.to_batches())

    def _prepare(self, action: pb.Action) -> pb.Result:
        if action.type != "CreatePreparedStatement":
            raise Unsupported(f"the action {action.type[:80]!r} is not supported")
        request = self._request(*flight.unpack(action.body))
        statement, columns, parameters = parse(request["sql"]), None, pa.schema([])
        if self._scope.job.wants_schema:  # Otherwise, planning is left until the statement runs.
            columns, parameters = self._prepared_schemas(statement)
        if self._scope.job.is_java:
            parameters = pa.schema(it.with_type(_in_milliseconds(it.type)) for it in parameters)
        result = pb.ActionCreatePreparedStatementResult(
            prepared_statement_handle=seal(self._key, _HANDLE, request),
            # JDBC treats a statement without result columns as an update.
            dataset_schema=b"" if columns is None else _serialized(columns),
            parameter_schema=_serialized(parameters),
        )
        return pb.Result(body=flight.pack("ActionCreatePreparedStatementResult", result))

    def _prepared_schemas(self, statement: Statement) -> tuple[pa.Schema | None, pa.Schema]:
        """Returns the schemas of the result and the parameters. Untyped parameters are text."""
        scope, columns = self._scope, None
        if statement.kind in ROW_CHANGES:
            name = table_name(scope, statement.target)
            query = Target(scope, scope.table(name.volume, name.identifier)).query(statement, None)
        elif statement.kind in ("insert", "overwrite"):
            query = Query(scope, insert_query(scope, statement)[0], None)
        elif statement.kind == "query" or statement.parameter_count:
            query = Query(scope, statement, None)
        else:
            return None, pa.schema([])
        types = enumerate(query.parameter_types, 1)
        parameters = pa.schema([(f"${number}", kind or pa.string()) for number, kind in types])
        try:
            columns = client_schema(query.described()) if statement.kind == "query" else None
        except duckdb.Error:  # Some statements can be planned only with their values.
            if not parameters:
                raise
            columns = pa.schema({"unknown": pa.null()})
        return columns, parameters

    def _put(self, messages: Iterator[pb.FlightData]) -> Message:
        first = next(messages, pb.FlightData())
        name, body = flight.unpack(first.flight_descriptor.cmd)
        schema, batches = _uploaded(chain([first], messages))
        if name == _INGEST:
            count = self._ingest(pb.CommandStatementIngest.FromString(body), schema, batches)
            return pb.DoPutUpdateResult(record_count=count)
        request, rows = self._request(name, body), pa.Table.from_batches(batches, schema)
        request["parameters"] = encode_parameters(rows) if len(schema) else ""
        if name == "CommandPreparedStatementQuery":
            handle = seal(self._key, _HANDLE, request)
            return pb.CommandPreparedStatementQuery(prepared_statement_handle=handle)
        is_empty = len(schema) and not rows.num_rows
        return pb.DoPutUpdateResult(record_count=0 if is_empty else self._change(request)[0])

    def _ingest(
        self, command: pb.CommandStatementIngest, schema: pa.Schema, batches: Iterator[Any]
    ) -> int:
        options = command.table_definition_options
        self._require_autocommit(bool(command.transaction_id))
        if command.temporary:
            raise Unsupported("bulk ingest does not support temporary tables")
        if not len(schema):
            raise InvalidArgument("the data to ingest has no columns")
        written = Name(command.catalog or DEFAULT, command.schema or DEFAULT, command.table)
        existing = {2: "append", 3: "replace"}.get(options.if_exists, "fail")
        name, create = table_name(self._scope, written), options.if_not_exist == 1
        self._record("Ingest", f"table={'.'.join(name)} create={create} if_exists={existing}")
        rows = pa.RecordBatchReader.from_batches(schema, batches)
        return ingest(self._scope, name, rows, create, existing)


def _uploaded(messages: Iterator[pb.FlightData]) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
    filled = (message for message in messages if message.data_header)
    if (first := next(filled, None)) is None:
        return pa.schema([]), iter(())

    def checked() -> Iterator[pa.RecordBatch]:
        for batch in reader:
            batch.validate(full=True)  # Arrow trusts the offsets in a message.
            yield batch

    reader = flight.decode(chain([first], filled))
    return reader.schema, checked()


def _in_milliseconds(kind: pa.DataType) -> pa.DataType:
    """Returns a time type with its unit changed to milliseconds. Arrow's JDBC driver sends
    milliseconds whatever unit a parameter declares."""
    if pa.types.is_timestamp(kind):
        return pa.timestamp("ms", kind.tz)
    return pa.time32("ms") if pa.types.is_time(kind) else kind


def _serialized(schema: pa.Schema) -> bytes:
    return bytes(schema.serialize())
